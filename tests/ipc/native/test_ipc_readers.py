"""A user who is listed only in the `readers` section has read-only access to the native socket."""

import pytest

from totemd.config.model import AccessSettings
from totemd.ipc.native.access import ALERTS, AccessPolicy, Level
from totemd.ipc.native.arguments import Argument
from totemd.ipc.native.frames import encode_frame
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.requests import REQUESTS
from totemd.ipc.native.session import READERS_FRAMES_PER_TURN_MAX
from totemd.limits import READER_SUBSCRIPTIONS_MAX, READERS_MAX
from worlds.ipc_world import DAEMON_UID, ROOT, World

READER = Credentials(7, 1234, 1234)
BY_GROUP = Credentials(8, 1235, 77)
READING = {"ping", "status", "nodes", "member_records", "stats", "metrics", "track", "untrack"}
READING |= {
    "history",
    "history_track",
    "flight_record",
    "link_matrix",
    "member_records",
    "hosts",
    "config_show",
    "config_history",
}
"""Whoever adds to these says that it changes nothing and tells no secret."""

JOINING = {"cpg_join", "authenticate"}
"""These also need the alert service's user, or an API token."""


@pytest.fixture
def world() -> World:
    world = World(access=AccessSettings(uids=(1,), reader_uids=(READER.uid, 1), reader_gids=(BY_GROUP.gid,)))
    world.form(1)
    return world


def test_few_requests_are_for_readers() -> None:
    assert {request.name for request in REQUESTS.values() if request.for_readers} == READING | JOINING


@pytest.mark.parametrize("reader", [READER, BY_GROUP])
def test_a_reader_can_query_and_track(world: World, reader: Credentials) -> None:
    client = world.client(reader)
    for do in ("status", "nodes", "stats"):
        assert client.ok(do) == world.client().ok(do)
    assert client.ok("track")["quorum"] is not None
    ident = client.last_ident
    world.form(1, 2)
    assert {frame["event"] for frame in client.take()} >= {"membership", "quorum", "synchronized"}
    client.ok("untrack", id=ident)
    world.form(1)
    assert client.take() == []


@pytest.mark.parametrize("do", sorted(REQUESTS))
def test_a_reader_may_do_nothing_else(world: World, do: str) -> None:
    request = REQUESTS[do]
    if do in (*READING, "authenticate"):
        return
    client = world.client(READER)
    assert client.refused(do, **{argument.name: fitting(argument) for argument in request.arguments})[0] == "access"
    assert world.host.queue == []
    assert client.session.subscriptions == {}


def fitting(argument: Argument) -> object:
    """Return a valid value for a request argument."""
    if not argument.required:
        return argument.default
    words = "viewer", "settled", "stop", "file_rescued", "unit_log", "done", "all"
    for value in (1, True, "a", b"abc", bytes(32), *words, {"hake": "192.0.2.1"}):
        try:
            argument.kind.convert(value)
        except ValueError:
            continue
        return value
    raise AssertionError(f"no value fits {argument.name}, which must be {argument.kind.allowed}")


def test_an_alerter_sees_the_other_alerters_but_cannot_send(world: World) -> None:
    teller = Credentials(9, 1236, 1236)
    assert world.client(teller).welcome[0]["error"]["code"] == "access"
    world.policy.settings = AccessSettings(reader_uids=(READER.uid, teller.uid), alerts_uid=teller.uid)
    client = world.client(teller)
    client.ok("status")
    client.ok("cpg_join", group=ALERTS)
    world.settle()
    assert [frame["data"]["members"] for frame in client.take()] == [[{"nodeid": 1, "pid": teller.pid}]]
    given = {"group": ALERTS, "data": b"x", "guarantee": "agreed"}
    for more in ({}, {"quiet": True}):
        assert client.refused("cpg_multicast", **given, **more)[0] == "access"
    assert client.refused("cpg_join", group=b"totemd.files")[0] == "access"
    assert client.refused("cpg_join", group=b"chat")[0] == "access"
    assert world.client(READER).refused("cpg_join", group=ALERTS)[0] == "access"


def test_quiet_multicasts_of_a_reader_are_refused_one_by_one(world: World) -> None:
    client = world.client(READER)
    given = {"group": b"chat", "data": b"x", "guarantee": "agreed", "quiet": True}
    client.send(*[{"id": 0, "do": "cpg_multicast", "with": given}] * 3)
    assert [frame["error"]["code"] for frame in client.take()] == ["access"] * 3
    assert world.host.queue == []


def test_full_access_overrides_read_only_access(world: World) -> None:
    for credentials in (ROOT, Credentials(8, DAEMON_UID, BY_GROUP.gid), Credentials(9, 1, BY_GROUP.gid)):
        world.client(credentials).joined(b"chat")
    let_in = AccessPolicy(DAEMON_UID, world.policy.settings, lambda key: key == f"uidgid.gid.{BY_GROUP.gid}")
    assert [let_in.level(reader) for reader in (READER, BY_GROUP)] == [Level.READER, Level.FULL]


def test_a_reload_does_not_change_rights_of_open_connections(world: World) -> None:
    reader, listed = world.client(READER), world.client(Credentials(9, 1, 1))
    world.policy.settings = AccessSettings(uids=(READER.uid,))
    assert reader.refused("cpg_groups")[0] == "access"
    assert listed.ok("cpg_groups") == {"groups": []}
    world.client(READER).joined(b"chat")


def test_readers_cannot_exhaust_connections(world: World) -> None:
    clients = [world.client(READER) for _ in range(READERS_MAX)]
    (answer,) = world.client(BY_GROUP).welcome
    assert answer["error"]["code"] == "no_resources"
    assert world.client().ok("ping") == {"time": 0.0}
    clients[0].session.closed()
    assert world.client(BY_GROUP).ok("ping") == {"time": 0.0}


def test_a_reader_has_few_subscriptions_and_short_turns(world: World) -> None:
    client = world.client(READER)
    for _ in range(READER_SUBSCRIPTIONS_MAX):
        client.ok("track")
    assert client.refused("track")[0] == "no_resources"
    count = READERS_FRAMES_PER_TURN_MAX
    client.session.receive(b"".join(encode_frame({"id": n, "do": "status"}) for n in range(count + 1)))
    assert len(client.take()) == count
    assert client.session.has_pending_input
