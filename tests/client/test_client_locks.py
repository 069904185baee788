"""A lock belongs to an acquisition: reuse, queues, cancellation, restarts and leases."""

import asyncio
import pickle
import signal
import threading
import time
from contextlib import ExitStack, suppress

import anyio
import pytest

from fake_daemon import SILENCE, FakeDaemon
from lonely_files import LonelyFiles
from totemd.client import LockLost, NotApplied, open_files, open_files_async
from totemd.client import files as requests
from totemd.client._blocking_connection import BlockingConnection, connected
from totemd.client._locks import acquisition, blocking
from totemd.client.protocol import ClientProtocol
from totemd.files.core.rights import Caller
from totemd.files.store import server
from totemd.files.store.locks import waits

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

HOUR = 3600
TICKET = 2**62 + 1

backends = pytest.mark.parametrize("backend", ["asyncio", "trio"])


@pytest.fixture
def lonely(tmp_path, monkeypatch):
    with LonelyFiles(tmp_path / "one") as lonely:
        monkeypatch.setenv(requests.SOCKET_VARIABLE, str(lonely.socket))
        yield lonely


@pytest.fixture
def files(lonely):
    with open_files() as files:
        yield files


@pytest.fixture
def as_alice(monkeypatch):
    """Make all later connections those of an unprivileged user."""
    monkeypatch.setattr(server, "peer_credentials", lambda _: (1000, 1000))
    monkeypatch.setattr(server, "caller_with", lambda uid, gid: Caller("alice", ("users",)))


def until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.002)


def waiting(files):
    return sum(lock.waiting for lock in files.locks())


def connect(lonely):
    return connected(BlockingConnection, lonely.socket, ClientProtocol("test", requests.TOTEMD_FILES), 30.0)


@pytest.mark.slow
def test_a_reused_lock_is_renewed_and_is_not_held_in_between(files):
    lock, tokens = files.lock("web", lease_s=2), []
    for _ in range(2):
        with lock:
            tokens.append(lock.token)
            with pytest.raises(RuntimeError, match="already held"), lock:
                raise AssertionError
            first = lock.lease.until
            until(lambda first=first: lock.lease.until > first)
        with pytest.raises(LockLost, match="released"):
            lock.check()
    assert tokens[0] < tokens[1]


def test_a_client_stays_with_its_store_when_the_environment_changes(lonely, files, tmp_path, monkeypatch):
    """Two stores can issue the same token, so a release that went astray would free another holder's lock."""
    with LonelyFiles(tmp_path / "other") as other, open_files(other.socket) as neighbour, neighbour.lock("web"):
        monkeypatch.setenv(requests.SOCKET_VARIABLE, str(other.socket))
        with files.lock("web", wait_s=0):
            files.put("/mine", b"")
        assert [lock.name for lock in neighbour.locks()] == ["web"]
        assert not neighbour.list()


@pytest.mark.parametrize("name", [None, "", 7])
def test_a_lock_needs_a_name(files, name):
    with pytest.raises(NotApplied, match="name"), files.lock(name):
        raise AssertionError


def test_a_users_locks_share_one_connection(files, as_alice):
    with open_files() as alice, ExitStack() as stack:
        for number in range(server.USER_CONNECTIONS_MAX + 10):
            stack.enter_context(alice.lock(f"alice/{number}", lease_s=HOUR))
        assert len(files.locks()) == server.USER_CONNECTIONS_MAX + 10
    assert files.locks() == ()


@pytest.mark.slow
@backends
def test_waiting_tasks_delay_neither_renewals_nor_other_requests(files, as_alice, backend):
    count, inside = 2 * server.REQUESTS_MAX, []

    async def take(alice):
        async with alice.lock("alice/web", wait_s=None) as lock:
            inside.append(lock.token)
            await anyio.sleep(0)
            assert inside[-1] == lock.token

    async def main():
        async with open_files_async() as alice, anyio.create_task_group() as tasks, alice.lock("alice/web") as held:
            for _ in range(count):
                tasks.start_soon(take, alice)
            with anyio.fail_after(30):
                while (await alice.locks())[0].waiting < count:
                    await anyio.sleep(0.01)
            await held.renew()
            held.check()

    anyio.run(main, backend=backend)
    assert inside == sorted(set(inside))
    assert len(inside) == count


def test_the_store_answers_a_renewal_behind_waits_and_limits_the_waits(files, as_alice, lonely, monkeypatch):
    monkeypatch.setattr(waits, "USER_REQUESTS_MAX", 2 * server.REQUESTS_MAX)
    with connect(lonely) as alice:
        token = alice.call(requests.lock_acquire("alice/web", 60_000))
        for _ in range(waits.USER_REQUESTS_MAX):
            alice._begin(requests.lock_acquire("alice/web", 60_000, wait_s=HOUR))
        with pytest.raises(NotApplied, match="too many lock requests"):
            alice.call(requests.lock_acquire("alice/other", 60_000))
        assert alice.call(requests.lock_renew("alice/web", token)) == token
    until(lambda: not waiting(files))


@pytest.mark.parametrize("is_taken", [False, True])
def test_cancellation_at_any_await_leaves_nothing_behind(files, is_taken):
    async def use(client):
        async with client.lock("web", lease_s=HOUR, wait_s=None):
            await asyncio.sleep(0)

    async def main():
        async with open_files_async() as client:
            for turns in range(16):
                task = asyncio.create_task(use(client))
                for turn in range(turns):
                    await asyncio.sleep(0.001 * (turn % 2))
                # Repeated cancellation gets through anyio's shields.
                while task.cancel():
                    await asyncio.sleep(0)
                with suppress(asyncio.CancelledError):
                    await task
            await asyncio.to_thread(until, lambda: len(files.locks()) == is_taken and not waiting(files))

    with ExitStack() as stack:
        if is_taken:
            stack.enter_context(files.lock("web"))
        asyncio.run(main())
    until(lambda: files.locks() == ())


@backends
def test_cancelling_the_whole_client_releases_its_lock(files, backend):
    async def main():
        with anyio.CancelScope() as scope:
            async with open_files_async() as client, client.lock("web", lease_s=HOUR):
                scope.cancel()
                await anyio.sleep_forever()

    anyio.run(main, backend=backend)
    assert files.locks() == ()


def test_a_keyboard_interrupt_withdraws_the_wait(files):
    def interrupt():
        until(lambda: waiting(files))
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with files.lock("web"):
            threading.Thread(target=interrupt).start()
            with pytest.raises(KeyboardInterrupt), files.lock("web", lease_s=HOUR, wait_s=None):
                raise AssertionError
            until(lambda: not waiting(files))
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert files.locks() == ()


def test_a_release_is_retried_after_a_restart_of_the_store(lonely, files, monkeypatch):
    monkeypatch.setattr(blocking, "RELEASE_TIMEOUT_S", 0.01)
    with files.lock("web", lease_s=HOUR):
        lonely.stop()
    lonely.start()
    files.close()
    assert files.locks() == ()


def test_a_ticket_releases_a_grant_of_the_stores_earlier_run(lonely, files):
    token = files.call(requests.lock_acquire("web", 1000 * HOUR, ticket=TICKET))
    lonely.stop()
    lonely.start()
    files.call(requests.lock_withdraw("web", TICKET + 1))
    assert [lock.token for lock in files.locks()] == [token]
    files.call(requests.lock_withdraw("web", TICKET))
    assert files.locks() == ()


def test_a_grant_that_cannot_be_sent_is_released(lonely, files):
    with connect(lonely) as deaf:
        with files.lock("web"):
            deaf._begin(requests.lock_acquire("web", 1000 * HOUR, wait_s=HOUR))
            until(lambda: waiting(files))
            deaf._socket.shutdown(0)
        until(lambda: files.locks() == ())


def test_a_lease_is_counted_from_before_its_last_renewal(tmp_path, monkeypatch):
    now = [acquisition.clock()]
    monkeypatch.setattr(acquisition, "clock", lambda: now[0])

    def answer_after(seconds):
        def handler(*_):
            now[0] += seconds
            return {"token": 7}

        return handler

    with FakeDaemon(tmp_path / "s") as store, open_files(store.path) as files:
        store.handlers |= {"lock_acquire": answer_after(30), "lock_renew": answer_after(1)}
        # The client had to wait, so it does not know when the lock was granted.
        with files.lock("web", lease_s=10, wait_s=60, renew=False) as lock:
            assert lock.lease.left_s == pytest.approx(9)


def test_leaving_a_lock_does_not_wait_long_for_a_frozen_store(tmp_path, monkeypatch):
    monkeypatch.setattr(blocking, "RELEASE_TIMEOUT_S", 0.05)
    monkeypatch.setattr(acquisition, "ANSWER_S", 0.05)
    with FakeDaemon(tmp_path / "s") as store:
        store.on("lock_acquire", {"token": 1})
        store.on("lock_release", SILENCE)
        with open_files(store.path, timeout_s=30) as files, files.lock("web", lease_s=600):
            began = time.monotonic()
        assert time.monotonic() - began < 15


@pytest.mark.slow
def test_a_users_file_vanishes_unless_its_lease_is_renewed(files, request):
    files.make_directory("/up", mode=0o777)
    request.getfixturevalue("as_alice")
    with open_files() as alice, files.watch("/up") as changes:
        lease = alice.lease(1, renew=False).acquire()
        alice.put("/up/a", b"", lease=lease)
        assert lease.name.startswith("alice/lease/")
        assert [entry.lease for entry in alice.read_tree("/up").entries] == [0, lease.token]
        first = lease.lease.until
        lease.renew(30)
        assert lease.lease.until > first
        assert [changes.next_change(30).what for _ in range(2)] == ["put", "removed"]
        with pytest.raises(LockLost):
            lease.renew()
        lease.release()


def test_conditions_guard_a_write(files):
    version = files.put("/a", b"")
    with files.lock("web") as lock:
        files.put("/b", b"1", if_versions={"/a": version, "/b": 0}, if_held=lock)
    for condition in ({"if_held": lock}, {"if_held": ("web", lock.token)}, {"if_versions": {"/a": version + 1}}):
        with pytest.raises(NotApplied, match="conflict"):
            files.put("/b", b"2", **condition)
        with pytest.raises(NotApplied, match="conflict"):
            files.remove("/b", **condition)
    assert files.get("/b", consistent=True).data == b"1"


def test_a_copy_of_a_lease_holds_nothing(lonely):
    async def main():
        async with open_files_async() as files, files.lease() as lease:
            copied = pickle.loads(pickle.dumps(lease))
            assert (copied.token, copied.is_held(), lease.is_held()) == (lease.token, False, True)

    asyncio.run(main())
