"""One node with real services, an in-memory total order, and native clients that need no socket."""

from collections.abc import Mapping, Sequence
from typing import Any

from totemd.config.model import AccessSettings, QuorumSettings
from totemd.ids import NO_RING, NodeId, RingId
from totemd.ipc.native.access import AccessPolicy
from totemd.ipc.native.frames import REPLY_BOUNDS, Frame, FrameDecoder, encode_frame
from totemd.ipc.native.ports import Credentials, Synchronized
from totemd.ipc.native.services import Services
from totemd.ipc.native.session import Session
from totemd.services.base import Listener, Service
from totemd.services.cfg import Cfg
from totemd.services.cmap import Cmap
from totemd.services.cpg import Cpg
from totemd.services.pauses import Pauses
from totemd.services.questions.service import Questions
from totemd.services.quorum import Quorum
from totemd.services.votequorum.service import VoteQuorum
from totemd.sync.api import Synchronizable
from totemd.totem.api import MembershipKind, RingMembership
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.records import MemberRecords
from totemd.wire.service import decode_service_header
from worlds.service_cluster import FakeHost

DAEMON_UID = 900
ROOT = Credentials(4711, 0, 0)
HELLO: Frame = {"hello": {"protocol": 1, "client": "test"}}


class FakeNode:
    """Answers the requests that the node itself would handle."""

    def __init__(self, host: FakeHost) -> None:
        self._host = host
        self.cluster_name = "lab"
        self.version = "0.1.0"
        self.incarnation = "a1b2"
        self.membership: RingMembership | None = None
        self.listeners: list[Listener] = []
        self.extra: dict[str, object] = {}

    @property
    def nodeid(self) -> NodeId:
        return self._host.nodeid

    @property
    def now(self) -> float:
        return self._host.now

    def log(self, level: str, subsystem: str, text: str) -> None:
        self._host.log(level, text)

    def status(self) -> Mapping[str, object]:
        return {"cluster_name": self.cluster_name, "nodeid": self.nodeid, **self.extra}

    def nodes(self) -> Sequence[Mapping[str, object]]:
        return [{"nodeid": self.nodeid, "local": True}]

    def stats(self) -> Mapping[str, object]:
        return {"ring": {"tokens": 7}}

    def metrics(self) -> Sequence[Mapping[str, object]]:
        return [{"name": "ring.tokens", "value": 7}]

    def hosts(self, *, routine: bool = False) -> Sequence[Mapping[str, object]]:
        return []

    def link_matrix(self) -> Sequence[Mapping[str, object]]:
        return []

    def flight_record(self) -> Sequence[Mapping[str, object]]:
        return []

    def current_membership(self) -> RingMembership | None:
        return self.membership

    def subscribe_membership(self, listener: Listener) -> None:
        self.listeners.append(listener)

    def unsubscribe_membership(self, listener: Listener) -> None:
        self.listeners = [known for known in self.listeners if known is not listener]

    def push(self, event: object) -> None:
        for listener in list(self.listeners):
            listener.push(event)


class PatientRing:
    """A fake ring that accepts any announced pause."""

    notices_silence = True

    def expect_silence(self, nodeid: NodeId, seconds: float, now: float, *, hold: bool = True) -> None:
        pass


class World:
    """Node 1. `settle` delivers its queued messages; `deliver` injects messages from node 2."""

    def __init__(self, *, provider: bool = True, access: AccessSettings | None = None, managed: bool = False) -> None:
        self.host = FakeHost(1)
        self.node = FakeNode(self.host)
        self.cmap = Cmap(self.host, lambda nodeid: (f"192.0.2.{nodeid}",))
        self.questions = Questions(self.host, MemberRecords())
        self.cfg = Cfg(self.host, self.cmap, self.questions)
        self.cpg = Cpg(self.host)
        self.quorum = Quorum(self.host, has_provider=provider)
        self.votequorum: VoteQuorum | None = None
        if provider:
            settings = QuorumSettings(provider="corosync_votequorum", expected_votes=3)
            self.votequorum = VoteQuorum(self.host, settings, quorum_changed=self.quorum.provider_changed)
        self.policy = AccessPolicy(DAEMON_UID, access or AccessSettings(), managed=managed)
        self.services = Services(
            node=self.node,
            access=self.policy,
            cpg=self.cpg,
            cmap=self.cmap,
            cfg=self.cfg,
            quorum=self.quorum,
            votequorum=self.votequorum,
            pauses=Pauses(self.host, PatientRing()),
        )
        hosted: list[Service] = [self.cmap, self.cfg, self.cpg, self.quorum]
        if self.votequorum is not None:
            hosted.append(self.votequorum)
        self._hosted = {service.service_id: service for service in hosted}
        self._synchronizable = [service for service in hosted if isinstance(service, Synchronizable)]
        self._rings = 0
        self._ring = NO_RING
        self._members: tuple[NodeId, ...] = ()

    def begin_ring(self, *members: NodeId) -> RingId:
        """Install a new configuration and start synchronization."""
        old, self._members = self._members, members
        self._rings += 1
        self._ring = RingId(min(members), self._rings)
        self.host.syncing = True
        stay = tuple(nodeid for nodeid in members if nodeid in old) or (1,)
        left = tuple(nodeid for nodeid in old if nodeid not in members)
        joined = tuple(nodeid for nodeid in members if nodeid not in stay)
        for change in (
            RingMembership(MembershipKind.TRANSITIONAL, self._ring, stay, (), left, "test", Cause(CauseKind.STARTED)),
            RingMembership(MembershipKind.REGULAR, self._ring, members, joined, (), "test", Cause(CauseKind.STARTED)),
        ):
            for service in self._hosted.values():
                service.membership_changed(change)
            self.node.membership = change
            self.node.push(change)
        for service in self._synchronizable:
            service.sync_init(stay, members, self._ring)
        return self._ring

    def finish_ring(self, *others: tuple[NodeId, bytes]) -> None:
        """Finish synchronization, with `others` as the other nodes' messages, and signal "ready" as Node does."""
        for service in self._synchronizable:
            while not service.sync_process():
                pass
        self._deliver_all(self.host.sync_queue)
        for sender, message in others:
            self.deliver(sender, message)
        for service in self._synchronizable:
            service.sync_activate()
        self.host.syncing = False
        self.node.push(Synchronized(self._ring))
        self.cpg.retry_pending()
        self.services.queue_became_ready()

    def form(self, *members: NodeId) -> RingId:
        """Perform a complete ring change. The other nodes have no client processes."""
        ring = self.begin_ring(*members)
        self.finish_ring()
        return ring

    def deliver(self, sender: NodeId, message: bytes) -> None:
        """Deliver a message as the next in the total order."""
        header = decode_service_header(message)
        self._hosted[header.service].receive(header.function, sender, message)

    def settle(self) -> None:
        """Simulate token rotations until nothing is queued."""
        while self.host.queue:
            self._deliver_all(self.host.queue)
            self.cpg.retry_pending()
            self.services.queue_became_ready()

    def _deliver_all(self, queue: list[bytes]) -> None:
        while queue:
            self.deliver(1, queue.pop(0))

    def client(self, credentials: Credentials = ROOT) -> Client:
        """Return a client that has completed the handshake."""
        client = Client(self, credentials)
        client.send(HELLO)
        client.welcome = client.take()
        return client


class Client:
    """The client side of a session."""

    def __init__(self, world: World, credentials: Credentials = ROOT) -> None:
        self.world = world
        self.session = Session(credentials, world.services)
        self.welcome: list[Frame] = []
        self._decoder = FrameDecoder(REPLY_BOUNDS)
        self._ident = 0

    def send(self, *frames: Frame) -> None:
        """Send the frames in one write, and let the session process all of them."""
        self.send_bytes(b"".join(map(encode_frame, frames)))

    def send_bytes(self, data: bytes) -> None:
        self.session.receive(data)
        while self.session.has_pending_input:
            self.session.resume()

    def take(self) -> list[Frame]:
        """Return everything that the daemon has written since the last call."""
        chunks = self.session.take_output()
        self.session.written(sum(map(len, chunks)))
        return self._decoder.feed(b"".join(chunks))

    def ask(self, do: str, /, **given: object) -> int:
        """Send a request and return its id."""
        self._ident += 1
        self.send({"id": self._ident, "do": do, "with": given})
        return self._ident

    def reply(self, do: str, /, **given: object) -> Frame:
        """Send a request and return its reply, which must be the next frame."""
        before = self.take()
        assert before == [], "events were not looked at"
        ident = self.ask(do, **given)
        frames = self.take()
        assert len(frames) == 1, frames
        assert frames[0].pop("id") == ident
        return frames[0]

    def ok(self, do: str, /, **given: object) -> Any:
        """The value of a request that must succeed."""
        reply = self.reply(do, **given)
        assert list(reply) == ["ok"], reply
        return reply["ok"]

    def refused(self, do: str, /, **given: object) -> tuple[str, str]:
        """Code and message of a request that must fail."""
        reply = self.reply(do, **given)
        assert list(reply) == ["error"], reply
        assert set(reply["error"]) - {"detail"} == {"code", "message"}
        return reply["error"]["code"], reply["error"]["message"]

    def joined(self, group: bytes) -> int:
        """Join a group, consume the resulting events, and return the subscription id."""
        self.ok("cpg_join", group=group)
        ident = self._ident
        self.world.settle()
        events = self.take()
        assert events[0]["event"] == "members"
        assert events[0]["of"] == ident
        return ident

    @property
    def last_ident(self) -> int:
        return self._ident
