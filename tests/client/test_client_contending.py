"""The polls and file requests of a runner or candidate, against scripted servers in virtual time."""

from contextlib import nullcontext
from types import SimpleNamespace as Stub
from unittest.mock import AsyncMock, Mock, call

import pytest
import trio

from totemd.client import _contending
from totemd.client._contending import Follower, poll_lease
from totemd.client.errors import ConnectionLost, Refused
from totemd.client.files import FileChange
from totemd.files.trust import root_only
from totemd.ownership.rules import RETRY_S, LeaseState
from totemd.ownership.runners import RUNNER_ENTRY
from totemd.releases import PREVIOUS

pytestmark = pytest.mark.trio

QUORATE = LeaseState("term", True, present={}, marks=())
MISSING = Refused("not_found", "")
LOST = ConnectionLost("lost")


@pytest.fixture(autouse=True)
def virtual_time(monkeypatch):
    monkeypatch.setattr(_contending, "clock", trio.current_time)


class Daemon:
    """Answers polls with `replies` and then with quorum, and refuses the entry b"large"."""

    def __init__(self, monkeypatch, *replies, version=f"{PREVIOUS}.0"):
        self.welcome = Stub(version=version)
        self.replies = iter(replies)
        self.entries = []
        self.marks = []
        self.polls = []
        self.errors = []
        monkeypatch.setattr(_contending, "open_client", lambda *_, name: nullcontext(self))

    async def call(self, request):
        if request.arguments["name"] == RUNNER_ENTRY:
            self.entries.append((trio.current_time(), request.arguments["value"]))
        if request.arguments["value"] == b"large":
            raise Refused("no_space", "")

    async def _persist(self, request):
        assert self.entries, "a runner without its entries counts as too old"
        if request.do != "lease_poll":
            return None
        self.marks.append(request.arguments.get("marks"))
        reply = next(self.replies, QUORATE)
        if reply is LOST:
            raise reply
        return reply

    async def serve(self, seconds, entry=lambda: b"a"):
        def polled(lease, sent_at, now):
            self.polls.append((now, lease.quorate))

        with trio.move_on_after(seconds):
            await poll_lease(None, b"runners", "me", lambda: 2.0, 9.0, polled, self.errors.append, entry, lambda: 4)


async def test_a_lost_connection_ends_the_lease_and_polls_hurry_until_quorum_is_back(autojump_clock, monkeypatch):
    daemon = Daemon(monkeypatch, QUORATE, LOST, LeaseState(marks=()))
    await daemon.serve(3 + 2 * RETRY_S)
    assert daemon.polls == [(0, True), (2, False), (2 + RETRY_S, False), (2 + RETRY_S + RETRY_S, True)]
    assert daemon.errors == [LOST]
    assert daemon.marks == [None, 4, None, 4]
    assert daemon.entries == [(0, b"a"), (2 + RETRY_S, b"a")]


async def test_a_refused_entry_is_withdrawn_and_tried_again_while_the_polls_go_on(autojump_clock, monkeypatch):
    daemon = Daemon(monkeypatch)
    await daemon.serve(12.5, lambda: b"large" if 3 < trio.current_time() < 5 else b"a")
    assert daemon.entries == [(0, b"a"), (4, b"large"), (4, None), (9, b"a")]
    assert daemon.polls == [(at, True) for at in range(0, 13, 2)]


async def test_slow_replies_do_not_delay_later_polls_and_a_new_entry_waits_for_one_at_most(autojump_clock, monkeypatch):
    class Slow(Daemon):
        async def _persist(self, request):
            await trio.sleep(0.25)
            return await super()._persist(request)

    daemon = Slow(monkeypatch)
    await daemon.serve(7, lambda: b"b" if trio.current_time() > 2.5 else b"a")
    assert [at for at, _ in daemon.polls] == [0.5, 2.25, 4.25, 6.25]
    assert daemon.entries == [(0, b"a"), (4, b"b")]


async def test_only_a_changed_reply_is_decoded_again(autojump_clock, monkeypatch):
    class Encoding(Daemon):
        async def _persist(self, request):
            if request.do != "lease_poll":
                return None
            leases.append(request.decode({"term": "t", "quorate": len(leases) < 2, "present": {}}))
            return leases[-1]

    leases = []
    await Encoding(monkeypatch).serve(5)
    assert [lease.quorate for lease in leases] == [True, True, False]
    assert leases[0] is leases[1]


@pytest.mark.parametrize(("version", "joins"), [("0.3.0", False), ("99.0.0", True)])
async def test_a_runner_needs_a_recent_daemon(autojump_clock, monkeypatch, version, joins):
    daemon = Daemon(monkeypatch, version=version)
    await daemon.serve(RETRY_S / 2)
    assert daemon.polls == [(0, joins)]


def file(path, size=1, kind="file"):
    return Stub(path=path, kind=kind, ident=1, version=5, size=size, data=b"content")


@pytest.fixture
async def store(monkeypatch, nursery):
    """A store with the directory /a, and a follower that has read it once."""
    changes = Mock(next_event=trio.sleep_forever)
    store = Stub(files={}, seen=[], errors=[], put=AsyncMock(), make_directory=AsyncMock())
    store.watch = lambda _: nullcontext(changes)
    store.status = AsyncMock(return_value={"writable": True})
    store.stat = AsyncMock(return_value=file("/a", kind="directory"))
    store.list = AsyncMock(side_effect=lambda _, whole: list(store.files.values()) if whole else [])
    store.get = AsyncMock(side_effect=store.files.get)
    monkeypatch.setattr(_contending, "connected", lambda _: nullcontext(store))
    store.follower = Follower("/unused", "/a", lambda files, *_: store.seen.append(files), store.errors.append)
    nursery.start_soon(store.follower.run)
    await trio.sleep(1)
    (store.notify,) = changes.listen.call_args.args
    return store


async def change(store, *files):
    store.files.update({one.path: one for one in files})
    store.notify(FileChange(5, "all", "/a"))
    await trio.sleep(RETRY_S / 2)


async def test_half_of_a_transaction_is_never_shown(autojump_clock, store):
    await change(store, file("/a/b"))
    store.notify(FileChange(6, "put", "/a/b", ends_transaction=False))
    await trio.sleep(RETRY_S)
    assert len(store.seen) == 2
    # Both files are rewritten between the listing and the fetch of the second.
    rewritten = [file("/a/b"), file("/a/c")]
    for entry in rewritten:
        entry.version = 6
    store.get.side_effect = rewritten[1:]
    store.read_tree = AsyncMock(return_value=Stub(entries=rewritten))
    await change(store, file("/a/c"))
    assert store.seen[2:] == [{"/a/b": (6, b"content"), "/a/c": (6, b"content")}]


async def test_only_changed_files_up_to_a_mebibyte_are_fetched(autojump_clock, store):
    await change(store, file("/a/b", 2**20), file("/a/c", 2**20 + 1), file("/a/d", kind="directory"))
    await change(store, file("/a/e", kind="link"))
    assert store.seen[-1] == {"/a/b": (5, b"content"), "/a/c": (5, b""), "/a/e": (5, b"")}
    assert store.get.call_count == 1
    for fetches, version in enumerate((6, 4), 2):
        replacement = file("/a/b")
        replacement.version = version
        await change(store, replacement)
        assert store.get.call_count == fetches


@pytest.mark.parametrize("error", [MISSING, LOST, Refused("denied", ""), Refused("timeout", "")])
async def test_a_failed_read_is_repeated_and_never_shown_in_part(autojump_clock, store, error):
    store.get.side_effect = [error, file("/a/b")]
    await change(store, file("/a/b"))
    await trio.sleep(RETRY_S)
    assert store.seen == [{}, {"/a/b": (5, b"content")}]
    assert store.errors == ([] if error is MISSING else [error])


@pytest.mark.parametrize(
    ("if_version", "replies", "version", "errors"),
    [
        (5, [6], 6, []),
        (5, [Refused("conflict", "")], 0, []),
        (0, [Refused("exists", "")], 0, []),
        (5, [LOST], 0, [LOST]),
        (5, [MISSING], 0, [MISSING]),
        (0, [MISSING, 6], 6, []),
        (None, [MISSING, LOST], 0, [LOST]),
    ],
)
async def test_a_write_counts_only_with_its_reply_and_is_followed_by_a_read(
    autojump_clock, store, if_version, replies, version, errors
):
    store.put.side_effect = replies
    outcomes = []
    store.follower.write("/a/b/c", b"me", if_version, lambda version, now: outcomes.append(version))
    await trio.sleep(1)
    assert (outcomes, store.errors, store.seen) == ([version], errors, [{}, {}])
    assert store.put.mock_calls == [call("/a/b/c", b"me", if_version=if_version, mode=0o644)] * len(replies)
    created = ("/a", "/a/b") if len(replies) == 2 else ()
    assert store.make_directory.mock_calls == [call(path, may_exist=True, mode=0o755) for path in created]


def rewrite(store, version, *paths):
    for path in paths:
        store.files[path] = file(path)
        store.files[path].version = version


async def test_a_written_file_is_fetched_without_a_listing(autojump_clock, store):
    for version, path in enumerate(("/a/b", "/a/c", "/a/b"), 6):
        rewrite(store, version, path)
        store.notify(FileChange(version, "put", path))
        await trio.sleep(1)
    assert store.seen[-1] == {"/a/b": (8, b"content"), "/a/c": (7, b"content")}
    assert (store.list.call_count, store.get.call_count) == (1, 3)


@pytest.mark.parametrize("is_own", [False, True])
async def test_a_file_is_not_shown_without_earlier_changes_whose_events_are_late(autojump_clock, store, is_own):
    rewrite(store, 7, "/a/b", "/a/c")
    if is_own:
        store.follower.write("/a/b", b"content", None, lambda *_: None)
    else:
        store.notify(FileChange(6, "put", "/a/b"))
    await trio.sleep(1)
    assert store.seen[1:] == [{"/a/b": (7, b"content"), "/a/c": (7, b"content")}]


async def test_a_file_that_is_written_into_an_exposed_directory_stays_empty(autojump_clock, store):
    store.follower._trusted = root_only
    vars(store.stat.return_value).update(owner="root", mode=0o777)
    rewrite(store, 6, "/a/b")
    vars(store.files["/a/b"]).update(owner="root", mode=0o644)
    store.notify(FileChange(6, "put", "/a/b"))
    await trio.sleep(1)
    assert store.seen[-1] == {"/a/b": (6, b"")}
