"""The blocking client with `reconnect`, and on several subscriptions at once, against a scripted daemon."""

import selectors
import threading
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch

import anyio
import pytest

from fake_daemon import SILENCE, FakeConnection, FakeDaemon, FakeRefusal, Frame, echo_group
from totemd.client import (
    DaemonRestarted,
    Delivered,
    MembersChanged,
    QuorumStatus,
    _reconnecting,
    blocking,
    open_client,
    requests,
)
from totemd.client.blocking import BlockingClient
from totemd.client.errors import CannotConnect, ConnectionLost, CutOff, Refused

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

RING = {"rep": 1, "seq": 9, "id": "1.9"}
QUORUM = {"quorate": True, "ring": RING, "expected_votes": 3, "total_votes": 3, "quorum": 2, "nodes": []}


@pytest.fixture(autouse=True)
def hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_reconnecting, "DELAY_MIN_S", 0.001)
    monkeypatch.setattr(_reconnecting.ReconnectingConnection, "_delay_s", 0.001)
    monkeypatch.setattr(_reconnecting, "DELAY_MAX_S", 0.01)


def a_daemon(path: Path, incarnation: str) -> FakeDaemon:
    daemon = FakeDaemon(path, incarnation=incarnation)
    echo_group(daemon)
    daemon.on("track", {"membership": None, "quorum": QUORUM})
    daemon.on("untrack", {})
    daemon.on("ping", {"time": 1.0})
    return daemon


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "socket"


@pytest.fixture
def first(path: Path) -> Iterator[FakeDaemon]:
    with a_daemon(path, "a1") as daemon:
        yield daemon


@pytest.fixture
def client(first: FakeDaemon, path: Path) -> Iterator[BlockingClient]:
    with blocking.connect(path, timeout_s=5.0, reconnect=True) as client:
        yield client


def restart(first: FakeDaemon, reason: str = "the daemon ends") -> FakeDaemon:
    """Stop the daemon and return its successor, a context manager."""
    for connection in first.connections:
        with suppress(OSError):
            connection.event(0, "closing", {"reason": reason})
    first.stop()
    return a_daemon(first.path, "b2")


def test_the_gap_is_an_event_and_groups_are_joined_again(client: BlockingClient, first: FakeDaemon) -> None:
    group, other, tracker = client.join("g"), client.join("h"), client.track()
    group.multicast(b"before")
    with restart(first) as second:
        gap = DaemonRestarted("b2", "a1", "the daemon ends")
        assert [type(group.next_event(5.0)) for _ in range(2)] == [MembersChanged, Delivered]
        assert group.next_event(5.0) == gap
        assert client.welcome.incarnation == "b2"
        assert isinstance(group.next_event(5.0), MembersChanged)
        other.multicast(b"after")
        found = [other.next_event(5.0) for _ in range(4)]
        assert [type(event) for event in found] == [MembersChanged, DaemonRestarted, MembersChanged, Delivered]
        before, lost, restarted, after = (tracker.next_event(5.0) for _ in range(4))
        assert (before.quorate, lost.quorate, restarted, after.quorate) == (True, False, gap, True)
        assert [do for do, _ in second.seen] == ["cpg_join", "cpg_join", "track", "cpg_multicast"]
        other.close()
        assert second.seen[-1] == ("cpg_leave", {"group": b"h"})


def test_connection_loss_while_idle_fails_no_request(client: BlockingClient, first: FakeDaemon) -> None:
    with restart(first) as second:
        assert client.status().quorate
        assert [do for do, _ in second.seen] == ["status"]


def test_an_in_flight_request_fails_and_is_not_resent(client: BlockingClient, first: FakeDaemon) -> None:
    def end(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        connection.close()
        return SILENCE

    first.handlers["cpg_multicast"] = end
    group = client.join("g")
    with pytest.raises(ConnectionLost):
        group.multicast(b"x")
    with restart(first) as second:
        client.status()
        assert [do for do, _ in second.seen] == ["cpg_join", "status"]


def test_calls_time_out_without_a_daemon_and_recover_later(client: BlockingClient, first: FakeDaemon) -> None:
    group = client.join("g")
    assert isinstance(group.next_event(5.0), MembersChanged)
    first.stop()
    assert group.next_event(0.02) is None
    client._timeout_s = 0.02
    with pytest.raises(CannotConnect, match="no such socket"):
        client.status()
    client._timeout_s = 5.0
    with a_daemon(first.path, "b2"):
        events = []
        while len(events) < 2:
            # No call blocks; each one advances the reconnection.
            event = group.next_event(0)
            events += [] if event is None else [type(event)]
        assert events == [DaemonRestarted, MembersChanged]


@pytest.mark.slow
def test_groups_are_joined_once_the_members_have_synchronized(client: BlockingClient, first: FakeDaemon) -> None:
    group, closed = client.join("g"), client.join("h")
    with restart(first) as second:
        join = second.handlers["cpg_join"]
        second.on("cpg_join", FakeRefusal("try_again", "synchronizing"))
        assert [type(group.next_event(5.0)) for _ in range(2)] == [MembersChanged, DaemonRestarted]
        assert group.next_event(0.01) is None
        # Shorten only the wait for the reconnection. A short timeout for replies would drop the connection under load.
        with patch.object(client, "call", partial(client.call, timeout_s=0.01)):
            closed.close()
        second.handlers["cpg_join"] = join
        second.connections[-1].event(0, "ready", {})
        assert isinstance(group.next_event(5.0), MembersChanged)
        assert second.seen[-1] == ("cpg_join", {"group": b"g"})


def test_a_late_hello_reply_is_awaited_across_calls(client: BlockingClient, first: FakeDaemon) -> None:
    group = client.join("g")
    assert isinstance(group.next_event(5.0), MembersChanged)
    with restart(first) as second:
        answer, greeting = threading.Event(), second.greeting({"hello": {"protocol": 1}})
        second.greet = lambda _: greeting if answer.wait(30) else {}
        assert [group.next_event(0.02) for _ in range(3)] == [None] * 3
        answer.set()
        assert isinstance(group.next_event(5.0), DaemonRestarted)
        assert len(second.connections) == 1


def test_a_daemon_that_is_lost_again_before_all_is_restored(client: BlockingClient, first: FakeDaemon) -> None:
    group, other = client.join("g"), client.join("h")

    def end(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        if arguments["group"] == b"h":
            connection.close("ended again")
        return {}

    with restart(first) as second:
        join = second.handlers["cpg_join"]
        second.handlers["cpg_join"] = end
        gaps = []
        while len(gaps) < 2:
            event = group.next_event(0.05)
            gaps += [event] if isinstance(event, DaemonRestarted) else []
        assert [gap.reason for gap in gaps] == ["the daemon ends", "ended again"]
        second.handlers["cpg_join"] = join
        other.multicast(b"x")
        events = iter(lambda: other.next_event(5.0), None)
        assert next(event for event in events if isinstance(event, Delivered)).data == b"x"
        assert other.next_event(0.05) is None


def test_a_group_that_cannot_be_joined_again_fails_alone(client: BlockingClient, first: FakeDaemon) -> None:
    group, tracker = client.join("g"), client.track()
    with restart(first) as second:
        second.on("cpg_join", FakeRefusal("no_resources", "too many groups"))
        assert client.status().quorate
        events = [client.next_event(timeout_s=5.0) for _ in range(6)]
        assert {type(found[1]) for found in events if found} == {MembersChanged, QuorumStatus, DaemonRestarted}
        for _ in range(2):
            with pytest.raises(Refused, match="too many groups"):
                group.next_event(5.0)
        assert client.next_event(timeout_s=0.01) is None
        second.connections[-1].event(tracker._id, "expected_votes", {"expected_votes": 4})
        found = client.next_event(timeout_s=5.0)
        assert found is not None
        assert found[0] is tracker


def test_possibly_lost_posts_are_reported_once(first: FakeDaemon, path: Path) -> None:
    hello = {"protocol": 1, "server": "totemd", "version": "1", "nodeid": 1, "cluster_name": "lab"}
    first.greet = lambda _: {"hello": {**hello, "incarnation": "a1", "features": ["quiet"]}}
    first.handlers["cpg_multicast"] = lambda connection, ident, arguments: SILENCE
    with blocking.connect(path, timeout_s=5.0, reconnect=True) as client:
        group = client.join("g")
        group.post(b"x")
        client.settle()
        group.post(b"y")
        with restart(first):
            client.status()
            with pytest.raises(ConnectionLost, match="some messages may not have been sent"):
                client.settle()
            client.settle()
            group.post(b"z")


def test_a_closed_client_does_not_reconnect(client: BlockingClient, first: FakeDaemon) -> None:
    group = client.join("g")
    client.close()
    assert isinstance(group.next_event(), MembersChanged)
    with pytest.raises(ConnectionLost, match="this client was closed"):
        group.next_event()
    with pytest.raises(ConnectionLost, match="this client was closed"):
        client.status()
    assert len(first.connections) == 1


def test_reconnecting_is_off_by_default(first: FakeDaemon, path: Path) -> None:
    with blocking.connect(path, timeout_s=5.0) as client, restart(first):
        with pytest.raises(CutOff, match="the daemon ends"):
            client.status()
        with pytest.raises(CutOff, match="the daemon ends"):
            client.next_event(timeout_s=5.0)


def test_events_of_several_subscriptions_keep_their_order(client: BlockingClient) -> None:
    one, two, three = (client.join(name) for name in ("1", "2", "3"))
    for group, text in ((two, b"a"), (one, b"b"), (three, b"c"), (two, b"d")):
        group.multicast(text)
    found = [client.next_event(one, two, timeout_s=5.0) for _ in range(5)]
    delivered = [(each[0], each[1].data) for each in found if each and isinstance(each[1], Delivered)]
    assert delivered == [(two, b"a"), (one, b"b"), (two, b"d")]
    assert client.next_event(one, two, timeout_s=0.01) is None
    (_, first), (source, event) = (found for _, found in zip(range(2), client, strict=False))
    assert isinstance(first, MembersChanged)
    assert (source, event.data) == (three, b"c")


def test_a_selector_wakes_for_events(client: BlockingClient, first: FakeDaemon) -> None:
    group = client.join("g")
    with selectors.DefaultSelector() as selector:
        selector.register(client, selectors.EVENT_READ)

        def woken() -> list[object]:
            """Wait for the selector, then return all pending events."""
            assert selector.select(5.0)
            return [found[1] for found in iter(lambda: client.next_event(timeout_s=0), None)]

        while client.next_event(timeout_s=0) is not None:
            pass
        assert not selector.select(0)
        first.connections[0].event(group._id, "deliver", {"group": b"g", "nodeid": 2, "pid": 2, "data": b"x"})
        assert woken() == [Delivered(b"g", 2, 2, b"x")]
        with restart(first) as second:
            assert isinstance(woken(), list)
            client.status()
            while client.next_event(timeout_s=0) is not None:
                pass
            second.connections[0].event(group._id, "deliver", {"group": b"g", "nodeid": 2, "pid": 2, "data": b"y"})
            assert woken() == [Delivered(b"g", 2, 2, b"y")]


@pytest.mark.parametrize("noticed_by_request", [False, True])
def test_quorum_is_lost_with_the_daemon(client: BlockingClient, first: FakeDaemon, noticed_by_request: bool) -> None:
    tracker = client.track()
    assert tracker.next_event(5.0).quorate
    first.stop()
    for incarnation in ("b2", "c3", "d4"):
        if noticed_by_request:
            with pytest.raises((CannotConnect, ConnectionLost)):
                client.call(requests.ping(), timeout_s=0.02)
        assert not tracker.next_event(5.0).quorate
        assert tracker.next_event(0.02) is None
        with a_daemon(first.path, incarnation):
            assert isinstance(tracker.next_event(5.0), DaemonRestarted)
            assert tracker.next_event(5.0).quorate


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_the_async_client_loses_quorum_with_the_daemon(first: FakeDaemon, backend: str) -> None:
    async def main() -> None:
        async with open_client(first.path, reconnect=True) as client, client.join("g") as group:
            with anyio.fail_after(5.0):
                assert isinstance(await group.next_event(), MembersChanged)
                async with client.track() as tracker, group.track():
                    first.stop()
                    for events in (tracker, group):
                        assert [(await events.next_event()).quorate for _ in range(2)] == [True, False]
                    with a_daemon(first.path, "b2"):
                        assert isinstance(await tracker.next_event(), DaemonRestarted)
                        assert (await tracker.next_event()).quorate
                    assert not (await tracker.next_event()).quorate

    anyio.run(main, backend=backend)
