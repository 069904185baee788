"""Users listed only in `readers` get read-only access through corosync's libraries, and see no secrets."""

import errno
from collections.abc import Sequence

import pytest

from totemd.config.model import AccessSettings, CmapEntry, CmapType
from totemd.errors import Code
from totemd.ipc.libqb import cfg, cmap, cpg, quorum, votequorum
from totemd.ipc.libqb.api import QbService
from totemd.ipc.libqb.codec import REQUEST_HEADER, RESPONSE_HEADER
from totemd.ipc.libqb.services import QB_SERVICES
from totemd.ipc.libqb.sessions import QbSessions
from totemd.ipc.native.ports import Credentials
from totemd.limits import READER_SUBSCRIPTIONS_MAX, READERS_MAX
from worlds.ipc_world import ROOT, World

READER = Credentials(7, 1234, 1234)
LOOKING = {
    "cmap": {2, 4, 5, 6, 7, 8, 9},
    "cfg": {0, 5, 6, 9},
    "cpg": set[int](),
    "quorum": {0, 1, 2, 3, 4},
    "votequorum": {0, 3, 4},
}
"""The ids of the read-only requests (protocol/, chapter "Library messages")."""

GET, BEGIN, NEXT, TRACK = 2, 4, 5, 7

PUBLIC = (
    "totem.cluster_name",
    "totem.interface.0.mcastport",
    "nodelist.node.0.ring0_addr",
    "logging.logger_subsys.CPG.debug",
    "quorum.device.votes",
    "runtime.members.1.status",
)
SECRET = (
    "totem.key",
    "totem.keys",
    "quorum.device.heuristics.exec_check",
    "quorum.device.net.host",
    "my.password",
    "uidgid.uid.5",
)


class Served:
    """A fake node that is ready to serve requests."""

    synchronizing = queue_critical = False
    served = queue_ready = True
    now = 0.0


class Client:
    """A client that reads every message immediately."""

    message_max = 1 << 20

    def __init__(self, sessions: QbSessions, service: QbService, credentials: Credentials = READER) -> None:
        self.responses: list[bytes] = []
        self.events: list[bytes] = []
        self.session = sessions.open(service, credentials, self)

    def put_response(self, message: bytes) -> bool:
        self.responses.append(message)
        return True

    def put_event(self, message: bytes) -> bool:
        self.events.append(message)
        return True

    def put_events(self, messages: Sequence[bytes]) -> int:
        self.events += messages
        return len(messages)

    def set_flow(self, word: int) -> None:
        """Ignore flow control."""

    def ask(self, ident: int, body: bytes = bytes(600)) -> tuple[Code | None, bytes]:
        """Send a request, and return the response's result code (None without a response) and body."""
        self.responses.clear()
        self.session.receive_all([REQUEST_HEADER.pack(ident, REQUEST_HEADER.size + len(body)) + body])
        if not self.responses:
            return None, b""
        (response,) = self.responses
        return Code(RESPONSE_HEADER.unpack_from(response)[2]), response[RESPONSE_HEADER.size :]


@pytest.fixture
def world() -> World:
    world = World(access=AccessSettings(reader_uids=(READER.uid,)))
    world.form(1)
    for key in (*PUBLIC, *SECRET):
        # As if loaded from the configuration file or set by another client.
        world.cmap.publish(key, CmapEntry(CmapType.STRING, "x"))
    return world


@pytest.fixture
def sessions(world: World) -> QbSessions:
    return QbSessions(world.services, Served())


@pytest.mark.parametrize("service", QB_SERVICES.values(), ids=QB_SERVICES)
def test_only_read_only_requests_are_served(world: World, sessions: QbSessions, service: QbService) -> None:
    allowed = set()
    for ident in range(service.functions):
        code, _ = Client(sessions, service).ask(ident, name(PUBLIC[0]) + bytes(600))
        if code is not Code.ACCESS and ident not in service.unanswered:
            allowed.add(ident)
    assert allowed == LOOKING[service.name]
    assert world.host.queue == []


def test_a_reader_gets_the_same_replies_as_others(world: World, sessions: QbSessions) -> None:
    for service, ident in ((quorum.SERVICE, 0), (votequorum.SERVICE, 0), (cfg.SERVICE, 0), (cfg.SERVICE, 6)):
        answers = [Client(sessions, service, credentials).ask(ident) for credentials in (READER, ROOT)]
        assert answers[0] == answers[1]
        assert answers[0][0] is Code.OK


def name(key: str) -> bytes:
    return len(key).to_bytes(8, "little") + key.encode().ljust(256, b"\0")


def test_keys_of_other_clients_are_hidden(world: World, sessions: QbSessions) -> None:
    client = Client(sessions, cmap.SERVICE)
    for key in PUBLIC:
        assert client.ask(GET, name(key) + bytes(8))[0] is Code.OK, key
    for key in (*SECRET, "my.other"):
        assert client.ask(GET, name(key) + bytes(8))[0] is Code.ACCESS, key
    _, handle = client.ask(BEGIN, name(""))
    seen = set()
    while (answer := client.ask(NEXT, handle))[0] is Code.OK:
        seen.add(answer[1][8:264].rstrip(b"\0").decode())
    assert seen >= set(PUBLIC)
    assert seen.isdisjoint(SECRET)


def test_keys_of_other_clients_are_not_tracked(world: World, sessions: QbSessions) -> None:
    client = Client(sessions, cmap.SERVICE)
    every_change_of_all = (15).to_bytes(8, "little") + bytes(8)
    assert client.ask(TRACK, name("") + every_change_of_all)[0] is Code.OK
    for key in SECRET:
        world.cmap.publish(key, CmapEntry(CmapType.STRING, "changed"))
    assert client.events == []
    world.cmap.publish(PUBLIC[0], CmapEntry(CmapType.STRING, "changed"))
    assert len(client.events) == 1
    for _ in range(1, READER_SUBSCRIPTIONS_MAX):
        assert client.ask(TRACK, name("") + every_change_of_all)[0] is Code.OK
    assert client.ask(TRACK, name("") + every_change_of_all)[0] is Code.NO_RESOURCES


def test_readers_cannot_exhaust_connections(world: World, sessions: QbSessions) -> None:
    assert sessions.refusal(Credentials(7, 4321, 4321)) == errno.EACCES
    clients = [Client(sessions, cpg.SERVICE) for _ in range(READERS_MAX)]
    assert sessions.refusal(READER) == errno.EMFILE
    assert sessions.refusal(ROOT) == 0
    sessions.close(clients[0].session)
    assert sessions.refusal(READER) == 0
