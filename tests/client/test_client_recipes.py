"""`update`, `cache` and the wait for a store, in the blocking and the async client, against a real store."""

import os
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest
from anyio.from_thread import start_blocking_portal

from fake_daemon import SILENCE, FakeDaemon, FakeRefusal
from lonely_files import LonelyFiles
from lossy_socket import REPLY, REQUEST, LossySocket
from totemd.client import (
    CannotConnect,
    ConnectionLost,
    FileUpdate,
    NotApplied,
    NotCurrent,
    Undecided,
    open_files,
    open_files_async,
)
from totemd.client.files import SOCKET_VARIABLE
from totemd.files.store import outbox, receipts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

MANUAL = Path(__file__).parents[2] / "docs" / "python-api.md"
WAIT_S = 30


@pytest.fixture
def lonely(tmp_path):
    with LonelyFiles(tmp_path / "one") as lonely:
        yield lonely


@pytest.fixture
def other(lonely):
    with open_files(lonely.socket) as files:
        yield files


@pytest.fixture(params=["blocking", "asyncio", "trio"])
def connect(request):
    """A function that opens a client. Those of the async client get the blocking one's methods."""
    with ExitStack() as stack:
        if request.param == "blocking":
            yield lambda path, **options: stack.enter_context(open_files(path, **options))
            return
        portal = stack.enter_context(start_blocking_portal(request.param))

        def connect(path, **options):
            files = stack.enter_context(portal.wrap_async_context_manager(open_files_async(path, **options)))

            async def next_snapshot(cache, seen, timeout_s):
                with anyio.move_on_after(timeout_s):
                    return await cache.next_snapshot(seen)

            @contextmanager
            def cache(*arguments, **options):
                with portal.wrap_async_context_manager(files.cache(*arguments, **options)) as it:
                    yield SimpleNamespace(snapshot=it.snapshot, next_snapshot=partial(portal.call, next_snapshot, it))

            def update(*arguments, **options):
                return portal.call(partial(files.update, *arguments, **options))

            return SimpleNamespace(update=update, cache=cache)

        yield connect


@pytest.fixture
def files(lonely, connect):
    return connect(lonely.socket)


@pytest.fixture
def lossy(lonely, connect, tmp_path):
    """A function that returns a client whose first writes meet these losses."""
    with ExitStack() as stack:

        def lossy(*losses):
            lose = partial(next, chain(losses, repeat(None)))
            return connect(stack.enter_context(LossySocket(tmp_path / "lossy", lonely.socket, lose)).path)

        yield lossy


def add_one(old):
    return b"%d" % (int(old or 0) + 1)


def test_concurrent_updates_all_count(lonely, connect, other):
    clients = [connect(lonely.socket) for _ in range(4)]
    with ThreadPoolExecutor(8) as pool:
        results = list(pool.map(lambda files: files.update("/n", add_one, mode=0o600), clients * 15))
    assert [int(one.data) for one in sorted(results, key=lambda one: one.version)] == list(range(1, 61))
    assert (other.get("/n").data, other.get("/n").mode) == (b"60", 0o600)


@pytest.mark.parametrize("losses", [(REPLY,), (REQUEST,), (REQUEST, REQUEST, REPLY)])
def test_an_update_is_applied_once_although_the_connection_breaks(lossy, other, losses):
    result = lossy(*losses).update("/n", add_one)
    assert result == FileUpdate(b"1", other.get("/n").version)
    assert other.get("/n").data == b"1"


@pytest.mark.parametrize(("state", "writes"), [("done", 1), ("not_done", 2), ("refused", 2)])
def test_an_update_asks_about_a_write_that_has_timed_out(connect, tmp_path, state, writes):
    def time_out_once(connection, ident, _):
        store.on("files_change", {"version": 2})
        connection.send({"id": ident, "error": {"code": "open", "message": "no answer", "change": "00-1"}})
        return SILENCE

    with FakeDaemon(tmp_path / "socket") as store:
        store.on("files_get", FakeRefusal("not_found"))
        store.on("files_outcome", {"state": state, "code": "exists" if state == "refused" else "", "version": 2})
        store.handlers["files_change"] = time_out_once
        assert connect(store.path).update("/n", add_one) == FileUpdate(b"1", 2)
        assert [do for do, _ in store.seen].count("files_change") == writes


def test_a_lost_refusal_leads_to_another_attempt(lossy, other):
    def add_late(old):
        if old is None:
            other.put("/n", b"10")
        return add_one(old)

    assert lossy(REPLY).update("/n", add_late).data == other.get("/n").data == b"11"


@pytest.mark.parametrize(
    ("before", "loss", "after", "is_known"),
    [(b"1", REQUEST, b"2", True), (b"1", REPLY, b"2", False), (None, REPLY, b"1", False), (None, REQUEST, None, False)],
)
def test_an_update_that_the_store_has_forgotten_is_never_applied_twice(
    lossy, other, monkeypatch, before, loss, after, is_known
):
    monkeypatch.setattr(receipts.Receipts, "_covers", lambda *_: False)
    if before:
        other.put("/n", before)
    if is_known:
        lossy(loss).update("/n", add_one)
    else:
        with pytest.raises(Undecided):
            lossy(loss).update("/n", add_one)
    assert {entry.path: entry.data for entry in other.read_tree("/").entries}.get("/n") == after


def test_an_update_waits_for_quorum_until_its_timeout(lonely, files, other):
    lonely.set_quorate(False)
    assert wait_until(lambda: not other.status()["writable"], WAIT_S)
    with pytest.raises(NotApplied) as raised:
        files.update("/n", add_one, timeout_s=0.1)
    assert raised.value.code == "no_quorum"
    threading.Timer(0.3, lonely.set_quorate, [True]).start()
    assert files.update("/n", add_one).data == b"1"


def test_an_update_fails_at_once_if_waiting_cannot_help(files, other):
    other.make_directory("/d")
    for path, code in (("/d", "is_a_directory"), ("/missing/n", "not_found")):
        with pytest.raises(NotApplied) as raised:
            files.update(path, add_one, timeout_s=None)
        assert raised.value.code == code
    with pytest.raises(TypeError):
        files.update("/d/n", lambda old: None)
    with pytest.raises(ZeroDivisionError):
        files.update("/d/n", lambda old: b"%d" % (1 // 0))
    assert other.list("/d") == ()


def test_an_update_ends_with_its_async_client(lonely):
    async def main():
        async with open_files_async(lonely.socket) as files:
            pass
        with anyio.fail_after(WAIT_S), pytest.raises(ConnectionLost):
            await files.update("/n", add_one, timeout_s=None)

    anyio.run(main)


def contents(snapshot):
    return {path: entry.data for path, entry in snapshot.files.items()}


def reaches(cache, wanted, stale=""):
    seen = cache.snapshot()
    deadline = time.monotonic() + WAIT_S
    while (contents(seen), seen.stale) != (wanted, stale):
        before, seen = seen, cache.next_snapshot(seen, deadline - time.monotonic())
        assert seen is not None, before
        assert seen.version >= before.version
    return seen


def test_a_cache_follows_every_kind_of_change(files, other):
    with files.cache("a/./b/") as cache:
        first = cache.snapshot()
        assert (contents(first), first.stale) == ({}, "")
        other.change([{"do": "directory", "path": path} for path in ("/a", "/a/b", "/a/b/c", "/out")])
        version = other.put("/a/b/c/x", b"1")
        assert reaches(cache, {"/a/b/c/x": b"1"}).version == version
        other.rename("/a/b/c", "/a/b/d")
        reaches(cache, {"/a/b/d/x": b"1"})
        other.rename("/a/b/d/x", "/out/x")
        reaches(cache, {})
        other.rename("/out", "/a/b/in")
        reaches(cache, {"/a/b/in/x": b"1"})
        with other.lease(10) as lease:
            other.put("/a/b/leased", b"2", lease=lease)
            reaches(cache, {"/a/b/in/x": b"1", "/a/b/leased": b"2"})
        reaches(cache, {"/a/b/in/x": b"1"})
        other.remove("/a", whole=True)
        last = reaches(cache, {})
        assert cache.next_snapshot(last, 0.05) is None
    assert contents(first) == {}
    assert cache.snapshot().stale == "disconnected"


@pytest.mark.parametrize(("size", "events_bytes"), [(3, 2**22), (50, 2**22), (3, 500)])
def test_a_cache_never_shows_half_of_a_transaction(files, other, monkeypatch, size, events_bytes):
    monkeypatch.setattr(outbox, "EVENTS_BYTES_MAX", events_bytes)
    other.make_directory("/t")

    def write():
        for number in range(100):
            other.change([{"do": "put", "path": f"/t/{name}", "data": b"%d" % number} for name in range(size)])

    with files.cache("/t") as cache, ThreadPoolExecutor() as pool:
        writing, seen = pool.submit(write), cache.snapshot()
        while set(contents(seen).values()) != {b"99"}:
            seen = cache.next_snapshot(seen, WAIT_S)
            assert (len(seen.files), len(set(contents(seen).values()))) in ((0, 0), (size, 1))
        writing.result()


def test_a_cache_fetches_only_what_was_written(files, other):
    other.change([{"do": "directory", "path": "/t"}, {"do": "put", "path": "/t/same", "data": b"0"}])
    with files.cache("/t") as cache:
        before = cache.snapshot()
        other.put("/t/new", b"1")
        assert reaches(cache, {"/t/same": b"0", "/t/new": b"1"}).files["/t/same"] is before.files["/t/same"]


def test_a_cache_says_why_it_is_stale_and_recovers(lonely, files, other):
    other.put("/f", b"1")
    with files.cache("/f", stale_after_s=0.6) as cache:
        lonely.set_quorate(False)
        reaches(cache, {"/f": b"1"}, "no_quorum")
        with pytest.raises(NotCurrent), files.cache("/f"):
            pass
        with files.cache("/f", stale=True) as late:
            assert (contents(late.snapshot()), late.snapshot().stale) == ({"/f": b"1"}, "no_quorum")
        lonely.set_quorate(True)
        reaches(cache, {"/f": b"1"})

        thawed = threading.Event()
        lonely._token.run_sync_soon(thawed.wait, WAIT_S)
        reaches(cache, {"/f": b"1"}, "unconfirmed")
        thawed.set()

        lonely.stop()
        reaches(cache, {"/f": b"1"}, "disconnected")
        lonely.start()
        other.put("/f", b"2")
        reaches(cache, {"/f": b"2"})


def test_a_cache_does_not_go_back_to_an_older_store(lonely, connect, other, tmp_path):
    for _ in range(20):
        other.put("/f", b"new")
    link = tmp_path / "link"
    link.symlink_to(lonely.socket)
    with LonelyFiles(tmp_path / "two") as older, connect(link).cache("/f", stale_after_s=0.6) as cache:
        link.unlink()
        link.symlink_to(older.socket)
        lonely.stop()
        reaches(cache, {"/f": b"new"}, "behind")


def test_a_cache_that_cannot_be_read_fails_to_open(files, other):
    other.make_link("/link", "elsewhere")
    with pytest.raises(NotApplied) as raised, files.cache("/link"):
        pass
    assert raised.value.code == "invalid"
    with pytest.raises(ValueError, match="stale_after_s"), files.cache("/", stale_after_s=0):
        pass


def test_iterating_over_an_async_cache_ends_with_its_block(lonely):
    async def main():
        seen = []

        async def follow(cache):
            async for snapshot in cache:
                seen.append(contents(snapshot))

        with anyio.fail_after(WAIT_S):
            async with (
                open_files_async(lonely.socket) as files,
                anyio.create_task_group() as tasks,
                files.cache("/f") as cache,
            ):
                tasks.start_soon(follow, cache)
                await files.put("/f", b"1")
                while {"/f": b"1"} not in seen:
                    await anyio.sleep(0.01)

    anyio.run(main, backend="trio")


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_keeps_its_cache_current(other):
    with other.cache("/f") as cache:
        if (child := os.fork()) == 0:
            status = 1
            try:
                reaches(cache, {"/f": b"1"})
                cache.close()
                status = 0
            finally:
                os._exit(status)
        other.put("/f", b"1")
        assert os.waitpid(child, 0)[1] == 0
        other.put("/f", b"2")
        reaches(cache, {"/f": b"2"})


def test_a_client_can_wait_for_the_store(lonely, connect):
    lonely.stop()
    for options in ({}, {"wait_s": 0.1}):
        with pytest.raises(CannotConnect):
            connect(lonely.socket, **options)
    starting = threading.Timer(0.3, lonely.start)
    starting.start()
    assert connect(lonely.socket, wait_s=None).update("/n", add_one).data == b"1"
    starting.join()


def test_a_client_does_not_wait_for_what_cannot_become_a_socket(connect, tmp_path):
    (tmp_path / "file").touch()
    for name in ("file", "file/below", "long" * 30):
        with pytest.raises(CannotConnect):
            connect(tmp_path / name, wait_s=None)


def example(heading):
    section = MANUAL.read_text().partition(f"\n## {heading}\n")[2]
    return re.search(r"```python\n(.*?)```", section, re.S)[1]


def test_the_examples_of_the_manual(lonely, other, monkeypatch, capsys):
    monkeypatch.setenv(SOCKET_VARIABLE, str(lonely.socket))
    for _ in range(2):
        exec(example("Update a file"), {"files": other})
    assert capsys.readouterr().out.split() == ["1", "2"]

    called = []
    exec(example("Start before the store"), {"work": lambda: called.append([lock.name for lock in other.locks()])})
    assert called == [["backup"]]

    def apply(settings):
        called.append(settings)
        raise KeyboardInterrupt

    other.change([{"do": "directory", "path": "/web"}, {"do": "put", "path": "/web/port", "data": b"80"}])
    with pytest.raises(KeyboardInterrupt):
        exec(example("Cache a subtree"), {"files": other, "apply": apply})
    assert called[-1] == {"/web/port": b"80"}
