"""The clients under fork, threads and interruptions, and what their exceptions say about a write."""

import asyncio
import inspect
import os
import pickle
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from textwrap import dedent

import pytest

from fake_daemon import SILENCE, FakeDaemon, echo_group
from lonely_files import LonelyFiles
from totemd import errors as all_errors
from totemd.client import (
    CannotConnect,
    ConnectionLost,
    Delivered,
    NotApplied,
    Refused,
    blocking,
    errors,
    open_files,
    open_files_async,
)
from totemd.client.files import SOCKET_VARIABLE, put
from totemd.files.store import interface, receipts, server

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


@pytest.fixture
def daemon(tmp_path, monkeypatch):
    with FakeDaemon(tmp_path / "daemon") as daemon:
        echo_group(daemon)
        monkeypatch.setenv("TOTEMD_SOCKET", str(daemon.path))
        yield daemon


# Fork

PRELUDE = """
import os, sys, time, totemd.client as t
from totemd.client import blocking

def raises(kind, call):
    try:
        call()
    except kind:
        return True

def succeeded(child):
    return os.waitpid(child, 0)[1] == 0
"""


def run_program(text):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", PRELUDE + dedent(text)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")


def test_forked_children_get_their_own_replies_and_leave_the_parents_lock(lonely):
    run_program("""
        with t.open_files() as files, files.lock("web") as lock, files.watch("/last") as changes:
            children = []
            for number in range(4):
                files.put(f"/{number}", b"%d" % number)
                if not (child := os.fork()):
                    assert all(files.get(f"/{number}").data == b"%d" % number for _ in range(50))
                    assert raises(t.LockLost, lock.check) and raises(t.LockLost, lock.renew)
                    lock.release()
                    with files.lock(f"own/{number}"):
                        assert changes.next_change(30).path == "/last"
                    sys.exit()
                children.append(child)
            files.put("/last", b"")
            assert all(map(succeeded, children))
            assert changes.next_change(30).path == "/last"
            assert [one.token for one in files.locks()] == [lock.token]
    """)


@pytest.mark.parametrize("reconnect", [False, True])
def test_a_forked_child_reconnects_to_the_daemon_without_the_parents_groups(daemon, reconnect):
    run_program(f"""
        with blocking.connect(reconnect={reconnect}) as client, client.join("g") as group:
            if not (child := os.fork()):
                assert client.status().quorate
                assert raises(t.ConnectionLost, group.next_event)
                assert raises(t.ConnectionLost, lambda: group.multicast(b"child"))
                sys.exit()
            assert succeeded(child)
    """)
    assert [[do for do, _ in one.seen] for one in daemon.connections] == [["cpg_join", "cpg_leave"], ["status"]]


@pytest.mark.slow
def test_a_forked_child_can_use_an_async_client_in_its_own_loop(lonely):
    run_program("""
        import asyncio

        async def in_child(files, lock):
            async with files.watch("/a") as changes, files.lock("own"):
                await files.put("/a", b"child")
                assert (await changes.next_event()).path == "/a" and not lock.is_held()

        async def main():
            async with t.open_files_async() as files, files.lock("web") as lock:
                if not (child := os.fork()):
                    asyncio.run(in_child(files, lock))
                    # sys.exit would leave the blocks in the parent's loop, which Python does not run in a child.
                    os._exit(0)
                assert succeeded(child)
                assert (await files.get("/a")).data == b"child"
                assert [one.token for one in await files.locks()] == [lock.token]

        asyncio.run(main())
    """)


def test_an_idle_child_does_not_keep_a_dead_parent_waiting(files):
    program = """
        import threading
        files = t.open_files()
        threading.Thread(target=files.lock("web", wait_s=None).acquire).start()
        while not files.locks()[0].waiting:
            pass
        if not os.fork():
            sys.stdin.read()
        os._exit(0)
    """
    command = [sys.executable, "-c", PRELUDE + dedent(program)]
    with files.lock("web"), subprocess.Popen(command, stdin=subprocess.PIPE) as parent:
        assert parent.wait(60) == 0
        deadline = time.monotonic() + 30
        while files.locks()[0].waiting:
            assert time.monotonic() < deadline


# Threads


def test_threads_that_share_a_client_get_their_own_replies(files):
    def use(number):
        data = b"%d" % number * 100_000
        files.put(f"/{number}", data)
        return all(files.get(f"/{number}").data == data for _ in range(20))

    with ThreadPoolExecutor(6) as pool:
        assert all(pool.map(use, range(6)))


@pytest.mark.parametrize("reconnect", [False, True])
def test_one_thread_sends_while_another_waits_for_events(daemon, reconnect):
    with blocking.connect(reconnect=reconnect) as client, ThreadPoolExecutor(1) as pool:
        with client.join("g") as group:
            events = iter(group)
            next(events)
            for number in range(50):
                received = pool.submit(next, events)
                group.multicast(b"%d" % number)
                event = received.result(30)
                assert isinstance(event, Delivered)
                assert event.data == b"%d" % number
            rest = pool.submit(list, events)
        assert rest.result(30) == []


def test_a_copy_fails_rather_than_continue_in_another_snapshot(files):
    files.put("/a", b"")
    first = files.copy()
    next(first)
    assert list(files.copy())[-1].path == "/a"
    with pytest.raises(ConnectionLost, match="another copy"):
        list(first)


def test_closing_a_watch_ends_it_in_every_thread(files):
    with ThreadPoolExecutor(1) as pool:
        with files.watch() as changes:
            files.put("/a", b"")
            assert changes.next_change(30).path == "/a"
            rest = pool.submit(list, changes)
        assert rest.result(30) == []
    files.put("/b", b"")
    assert changes.next_change() is None


def test_an_async_watch_ends_with_its_block_and_refuses_other_threads(lonely):
    async def main():
        async with open_files_async() as files:
            async with files.watch() as changes:
                with pytest.raises(RuntimeError, match="thread that opened it"):
                    await asyncio.to_thread(asyncio.run, files.get("/a"))
            assert [change async for change in changes] == []

    asyncio.run(asyncio.wait_for(main(), 30))


# Interruptions


class InterruptedSocket:
    """A socket whose next `send` or `recv` transfers a few bytes and is then interrupted."""

    def __init__(self, inner, method):
        self._inner = inner
        self._method = method

    def __getattr__(self, name):
        if name != self._method:
            return getattr(self._inner, name)
        self._method = ""

        def interrupted(argument):
            getattr(self._inner, name)(argument[:1000] if name == "send" else 10)
            raise KeyboardInterrupt

        return interrupted


@pytest.mark.parametrize("method", ["send", "recv"])
def test_the_call_after_an_interrupted_one_gets_its_own_reply(files, method):
    files.put("/b", b"b")
    files._connection._socket = InterruptedSocket(files._connection._socket, method)
    with pytest.raises(KeyboardInterrupt):
        files.put("/a", bytes(1100 if method == "recv" else 5000))
    assert files.get("/b").data == b"b"


def test_an_idle_client_does_not_notice_a_restart_of_the_store(lonely, files):
    files.put("/a", b"1")
    for use in (lambda: files.get("/a"), lambda: files.put("/a", b"2")):
        lonely.stop()
        lonely.start()
        assert use()


# Outcomes


@pytest.mark.parametrize(
    ("code", "change", "is_certain"),
    [("conflict", None, True), ("try_again", None, True), ("open", "00-1", False), ("timeout", None, False)],
)
def test_only_a_definite_refusal_is_not_applied(code, change, is_certain):
    error = errors.refusal(code, "text", change)
    assert (isinstance(error, Refused), isinstance(error, NotApplied)) == (True, is_certain)


def test_a_failed_connect_is_not_applied_but_no_refusal():
    assert issubclass(CannotConnect, NotApplied)
    assert not issubclass(CannotConnect, Refused)
    assert not issubclass(ConnectionLost, NotApplied)


def exception_classes():
    found = [one for module in (errors, all_errors) for one in vars(module).values() if inspect.isclass(one)]
    return sorted({one for one in found if issubclass(one, Exception)}, key=str)


@pytest.mark.parametrize("kind", exception_classes())
def test_exceptions_can_be_pickled(kind):
    given = {all_errors.AddressAway: (all_errors.ConfigError("a"), "b"), errors.Undecided: ("a", "b", "c")}
    try:
        error = kind(*given.get(kind, ("a", "b")))
    except TypeError:
        error = kind("a")
    copied = pickle.loads(pickle.dumps(error))
    assert (type(copied), str(copied), vars(copied)) == (kind, str(error), vars(error))


def lose_write(monkeypatch, client, *, is_submitted, **condition):
    """Make a write whose connection ends before the reply, and return its id."""

    def hang_up(self, *_):
        self._socket.shutdown(socket.SHUT_RDWR)
        return True

    async def write():
        async with open_files_async() as files:
            await files.put("/a", b"", **condition)

    with monkeypatch.context() as patch:
        patch.setattr(server._Connection, "_reply" if is_submitted else "_answer_now", hang_up)
        with pytest.raises(ConnectionLost) as caught:
            asyncio.run(write()) if client == "async" else open_files().put("/a", b"", **condition)
    return caught.value.change


@pytest.mark.parametrize("client", ["blocking", "async"])
def test_the_outcome_of_a_write_is_known_after_a_lost_connection_and_a_restart(lonely, files, monkeypatch, client):
    changes = [
        lose_write(monkeypatch, client, is_submitted=False),
        lose_write(monkeypatch, client, is_submitted=True),
        lose_write(monkeypatch, client, is_submitted=True, if_version=0),
    ]
    for _ in range(2):
        assert [files.outcome(change).state for change in changes] == ["not_done", "done", "refused"]
        lonely.stop()
        lonely.start()
    assert files.outcome(changes[1]).version == files.stat("/a").version


def test_a_write_that_died_with_the_store_is_not_done_until_that_is_forgotten(lonely, files, monkeypatch):
    with monkeypatch.context() as patch, open_files(timeout_s=0.2) as hasty:
        patch.setitem(lonely.daemon.handlers, "cpg_multicast", lambda *_: SILENCE)
        with pytest.raises(ConnectionLost) as caught:
            hasty.call(put("/a", b""), timeout_s=0.2)
        lonely.stop()
    lonely.start()
    assert files.outcome(caught.value.change).state == "not_done"
    monkeypatch.setattr(interface, "OUTCOMES_MAX", 1)
    assert files.outcome(caught.value.change).state == "unknown"


def test_a_missing_receipt_proves_nothing_if_it_may_have_been_lost(tmp_path):
    ring, life, now_ms = receipts.Receipts(tmp_path), bytes(receipts.INCARNATION_BYTES), time.time_ns() // 10**6

    def is_certain(session, sent_ms=now_ms):
        return ring.is_complete_for(receipts.lost_write(f"{session}.1.{sent_ms}"))

    ring.open_connections.add(2)
    assert is_certain(ring.session(1))
    assert not is_certain(ring.session(2))
    assert not is_certain(ring.session(1), sent_ms=1)
    assert not is_certain(f"{os.urandom(8).hex()}.1")
    for number in range(receipts.RECEIPTS_MAX + 1):
        ring.add(3, number, life, number, 0)
    assert not is_certain(ring.session(1))
