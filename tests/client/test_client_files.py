"""The Python API for shared files, with both clients on a real store."""

import asyncio
import inspect
import threading

import anyio
import pytest
import trio

from fake_daemon import SILENCE, FakeDaemon
from lonely_files import LonelyFiles
from totemd.client import (
    AsyncFiles,
    CannotConnect,
    Files,
    LockLost,
    Refused,
    Undecided,
    open_files,
    open_files_async,
)
from totemd.client.files import SOCKET_VARIABLE

pytestmark = [pytest.mark.realtime, pytest.mark.libraries, pytest.mark.compiled]


@pytest.fixture
def lonely(tmp_path, monkeypatch):
    with LonelyFiles(tmp_path / "one") as lonely:
        monkeypatch.setenv(SOCKET_VARIABLE, str(lonely.socket))
        yield lonely


@pytest.fixture
def files(lonely):
    with open_files() as files:
        yield files


def methods(kind):
    return {name: one for name, one in inspect.getmembers(kind, inspect.isfunction) if not name.startswith("_")}


def test_both_clients_have_the_same_api():
    ours, theirs = methods(Files), methods(AsyncFiles)
    only = {"open", "close", "has_ended", "call", "copy", "persist", "lock", "lease", "watch", "cache"}
    assert set(ours) - only == set(theirs) - only
    for name in set(ours) - only:
        assert inspect.signature(ours[name]) == inspect.signature(theirs[name]), name
        assert inspect.getdoc(ours[name]) == inspect.getdoc(theirs[name]) != "", name


def test_a_change_is_atomic(files):
    version = files.change([{"do": "put", "path": "/a", "data": b"1"}, {"do": "directory", "path": "/d"}])
    assert files.stat("/d").version == version
    with pytest.raises(Refused) as caught:
        files.change([{"do": "put", "path": "/a", "data": b"2"}, {"do": "remove", "path": "/no"}])
    assert caught.value.code == "not_found"
    assert files.get("/a").data == b"1"
    for if_version, code in ((0, "exists"), (5, "conflict")):
        with pytest.raises(Refused) as caught:
            files.put("/a", b"2", if_version=if_version)
        assert caught.value.code == code
    assert files.put("/a", b"2", if_version=files.stat("/a").version) == files.barrier() - 1


def test_concurrent_increments_lose_no_update(lonely, files):
    files.put("/sum", b"0")

    def count():
        with open_files() as own:
            for _ in range(10):
                while True:
                    entry = own.get("/sum")
                    try:
                        own.put("/sum", b"%d" % (int(entry.data) + 1), if_version=entry.version)
                        break
                    except Refused as error:
                        if error.code != "conflict":
                            raise

    threads = [threading.Thread(target=count) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert files.get("/sum").data == b"30"


def test_client_reconnects_after_connection_loss(lonely, files):
    lonely.stop()
    with pytest.raises(CannotConnect, match="Start totemd-files"):
        files.status()
    lonely.start()
    assert files.status()["writable"]


def test_a_timed_out_change_has_an_id_to_query_its_outcome(tmp_path):
    with FakeDaemon(tmp_path / "s") as store:
        refusal = {"code": "open", "message": "no answer in time", "change": "00ff-7"}
        store.handlers["files_change"] = lambda connection, ident, _: (
            connection.send({"id": ident, "error": refusal}) or SILENCE
        )
        with open_files(store.path) as files, pytest.raises(Undecided, match="no answer in time") as caught:
            files.remove("/a")
    assert (caught.value.code, caught.value.change) == ("open", "00ff-7")


def test_a_lock_is_exclusive(lonely, files):
    with files.lock("web", lease_s=1) as first:
        with pytest.raises(Refused) as caught, files.lock("web"):
            raise AssertionError
        assert caught.value.code == "locked"
        first.check()
    with files.lock("web", wait_s=1e9) as second:
        assert second.token > first.token


def test_a_lock_outlives_a_restart_of_the_store(lonely, files):
    with files.lock("web", lease_s=3) as lock:
        lonely.stop()
        lonely.start()
        before = lock.lease.until
        while lock.lease.until == before:
            lock.check()
        assert [one.token for one in open_files().locks()] == [lock.token]


def test_a_lost_lock_raises_lock_lost(lonely, files):
    def lose():
        with files.lock("web", lease_s=0.5) as lock:
            lonely.set_quorate(False)
            while lock.lease.left_s:
                pass
            with pytest.raises(LockLost, match="could not be renewed"):
                lock.check()

    with pytest.raises(LockLost):
        lose()


@pytest.fixture(params=["asyncio", "trio"])
def run(request):
    """Return a function that runs an async function as an application would."""
    return trio.run if request.param == "trio" else lambda main: asyncio.run(main())


def test_async_client_does_the_same(lonely, run):
    async def main():
        async with open_files_async() as files:
            version = await files.put("/a", b"x")
            assert (await files.get("/a")).version == version
            assert [entry.path for entry in await files.list()] == ["/a"]
            with pytest.raises(Refused, match="/b does not exist"):
                await files.get("/b")
            async with files.watch("/a") as changes:
                await anyio.to_thread.run_sync(lonely.stop)
                await anyio.to_thread.run_sync(lonely.start)
                await files.put("/a", b"y")
                assert (await changes.next_event()).path == "/a"
            async with files.watch("/a", since=1) as older:
                assert (await older.next_event()).what == "all"
            async with files.lock("web", lease_s=1) as lock:
                assert [one.token for one in await files.locks()] == [lock.token]
            assert await files.locks() == ()

    run(main)


def test_the_guarded_block_is_cancelled_when_the_lock_is_lost(lonely, run):
    async def main():
        async with open_files_async() as files, files.lock("web", lease_s=0.5) as lock:
            lonely.set_quorate(False)
            try:
                await (trio.sleep_forever() if run is trio.run else asyncio.Event().wait())
            finally:
                assert not lock.is_held()

    with pytest.raises(LockLost, match="could not be renewed for"):
        run(main)


def test_exceptions_under_a_lock_are_not_wrapped(lonely, run):
    async def main():
        async with open_files_async() as files, files.lock("web"):
            raise ValueError("ours")

    with pytest.raises(ValueError, match="ours"):
        run(main)
