"""Cluster membership requests: authorization, forwarding and deferred replies."""

import pytest

from totemd.config.model import AccessSettings
from totemd.errors import Code, ServiceError
from totemd.ipc.native.cluster_requests import Answer, Done
from totemd.ipc.native.ports import Credentials
from totemd.limits import TICKET_TTL_MAX_S, VOTES_MAX
from worlds.ipc_world import DAEMON_UID, Client, World

ALLOWED_UID = 1000
REQUESTS: list[tuple[str, dict[str, object]]] = [
    ("cluster_invite", {}),
    ("cluster_tickets", {}),
    ("cluster_revoke", {"ticket": "all"}),
    ("cluster_remove", {"node": "pike"}),
    ("cluster_leave", {}),
]


class RecordingBackend:
    """A fake cluster backend that records requests."""

    def __init__(self) -> None:
        self.asked: list[tuple[object, ...]] = []
        self.waiting: list[Done] = []

    def invite(
        self, ttl_s: int, node_name: str | None, votes: int, done: Done, uses: int = 1, parent: bytes = b""
    ) -> None:
        self._ask(done, "invite", ttl_s, node_name, votes)

    def tickets(self, done: Done) -> None:
        self._ask(done, "tickets")

    def revoke(self, ticket: str, done: Done) -> None:
        self._ask(done, "revoke", ticket)

    def remove(self, node: str, force: bool, who: str, done: Done) -> None:
        self._ask(done, "remove", node, force, who)

    def leave(self, who: str, done: Done) -> None:
        self._ask(done, "leave", who)

    def _ask(self, done: Done, *words: object) -> None:
        self.asked.append(words)
        self.waiting.append(done)


@pytest.fixture
def world() -> World:
    world = World(access=AccessSettings(uids=(ALLOWED_UID,)))
    world.form(1)
    return world


@pytest.fixture
def cluster(world: World) -> RecordingBackend:
    cluster = RecordingBackend()
    world.services.cluster = cluster
    return cluster


@pytest.mark.parametrize(("do", "given"), REQUESTS)
def test_an_unmanaged_cluster_replies_not_supported(world: World, do: str, given: dict[str, object]) -> None:
    error = world.client().reply(do, **given)["error"]
    assert error["code"] == "not_supported"
    assert "kept by hand" in error["message"]


@pytest.mark.parametrize(("do", "given"), REQUESTS)
@pytest.mark.parametrize(("uid", "may"), [(0, True), (DAEMON_UID, True), (ALLOWED_UID, False)])
def test_only_administrators_may_make_cluster_requests(
    world: World, cluster: RecordingBackend, do: str, given: dict[str, object], uid: int, may: bool
) -> None:
    """Socket access alone must not allow membership changes: a ticket is as sensitive as the key."""
    client = Client(world, Credentials(1, uid, uid))
    client.send({"hello": {"protocol": 1, "client": "test"}})
    client.take()
    client.ask(do, **given)
    answers = client.take()
    assert (answers == []) == may
    assert bool(cluster.asked) == may
    assert may or answers[0]["error"]["code"] == "access"


def test_requests_are_forwarded_with_their_arguments(world: World, cluster: RecordingBackend) -> None:
    client = world.client()
    client.ask("cluster_invite", ttl_s=60, node_name="ling", votes=2)
    client.ask("cluster_invite")
    client.ask("cluster_tickets")
    client.ask("cluster_revoke", ticket="3f9a0c21")
    client.ask("cluster_remove", node="3")
    client.ask("cluster_remove", node="pike", force=True)
    client.ask("cluster_leave")
    who = "uid 0 on node 1"
    assert cluster.asked == [
        ("invite", 60, "ling", 2),
        ("invite", 600, None, 1),
        ("tickets",),
        ("revoke", "3f9a0c21"),
        ("remove", "3", False, who),
        ("remove", "pike", True, who),
        ("leave", who),
    ]


def test_replies_are_sent_when_ready(world: World, cluster: RecordingBackend) -> None:
    client = world.client()
    first, second = client.ask("cluster_invite"), client.ask("cluster_leave")
    assert client.take() == []
    cluster.waiting[1](ServiceError(Code.NO_RESOURCES, "there is no quorum"))
    cluster.waiting[0]({"ticket": "totemd1-"})
    assert client.take() == [
        {"id": second, "error": {"code": "no_resources", "message": "there is no quorum"}},
        {"id": first, "ok": {"ticket": "totemd1-"}},
    ]


def test_a_reply_to_a_disconnected_client_is_dropped(world: World, cluster: RecordingBackend) -> None:
    client = world.client()
    client.ask("cluster_leave")
    client.session.closed()
    cluster.waiting[0]({"version": 2})
    assert client.take() == []


def test_the_worker_is_notified_when_its_client_disconnects(world: World, cluster: RecordingBackend) -> None:
    client, ended = world.client(), []
    client.ask("cluster_remove", node="3")
    client.ask("cluster_leave")
    remove, leave = cluster.waiting
    assert isinstance(remove, Answer)
    assert isinstance(leave, Answer)
    remove.when_gone(lambda: ended.append("remove"))
    leave.when_gone(lambda: ended.append("leave"))
    remove({"version": 2})
    client.session.closed()
    assert ended == ["leave"]
    leave.when_gone(lambda: ended.append("late"))
    assert ended == ["leave", "late"]


@pytest.mark.parametrize(
    ("do", "given"),
    [
        ("cluster_invite", {"ttl_s": 0}),
        ("cluster_invite", {"ttl_s": TICKET_TTL_MAX_S + 1}),
        ("cluster_invite", {"ttl_s": 1.5}),
        ("cluster_invite", {"node_name": ""}),
        ("cluster_invite", {"votes": -1}),
        ("cluster_invite", {"votes": VOTES_MAX + 1}),
        ("cluster_revoke", {}),
        ("cluster_revoke", {"ticket": ""}),
        ("cluster_remove", {}),
        ("cluster_remove", {"node": "x" * 300}),
        ("cluster_remove", {"node": 3}),
        ("cluster_remove", {"node": "pike", "force": "yes"}),
        ("cluster_leave", {"now": True}),
    ],
)
def test_malformed_requests_are_rejected(
    world: World, cluster: RecordingBackend, do: str, given: dict[str, object]
) -> None:
    assert world.client().reply(do, **given)["error"]["code"] == "bad_request"
    assert cluster.asked == []
