"""The daemon's main loop, run in-process: failing or hanging disks, reloads, signals, the service manager."""

import errno
import gc
import os
import select
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from totemd.config import Configuration
from totemd.config.model import LoggingSettings
from totemd.daemon import main as daemon_module
from totemd.daemon.last_will import CrashNotifier
from totemd.daemon.main import Daemon
from totemd.errors import ConfigError, MachineError
from totemd.host.logs import Logger
from totemd.host.state import StateDirectory
from totemd.node import Node, held_effects
from totemd.node.effects import ConfigureLogs, PersistFile
from totemd.node.voting import BOUND_FILE
from totemd.totem.causes import Cause, CauseKind
from totemd_lab.network.reservations import reserve_network, reserve_port
from worlds.small_configuration import small_configuration

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

WAIT_S = 10.0
ADDRESS = f"{reserve_network()}.1"
QUICK = "token: 200\nconsensus: 240\njoin: 30"


class World:
    """A daemon that the test can start, and its environment."""

    def __init__(self, path: Path) -> None:
        self.path = path
        interface = f"mcastport: {reserve_port()}"
        self.configuration = small_configuration(
            ADDRESS, totem=QUICK, interface=interface, quorum="expected_votes_tracking: 1"
        )
        self.read: Callable[[], Configuration] = lambda: self.configuration
        self._log = path / "log"
        self._logger = Logger(
            LoggingSettings(to_stderr=False, to_syslog=False, to_logfile=True, logfile=str(self._log))
        )
        self.configuration = replace(self.configuration, logging=self._logger._settings)

    def make(self, keeper: CrashNotifier | None = None) -> Daemon:
        return Daemon(
            self.configuration,
            state_dir=self.path / "state",
            run_dir=self.path / "run",
            logger=self._logger,
            read_configuration=lambda: self.read(),
            keeper=keeper,
        )

    def log(self) -> str:
        """Close the logger and return the complete log."""
        self._logger.close()
        return self._log.read_text()


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr(gc, "freeze", lambda: None)
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    made = World(tmp_path)
    yield made
    made._logger.close()


def open_sockets() -> set[tuple[str, str]]:
    """Return this process's sockets and epoll descriptors, after collecting earlier tests' garbage."""
    gc.collect()
    found = set()
    for entry in os.scandir("/proc/self/fd"):
        with suppress(FileNotFoundError):
            found.add((entry.name, os.readlink(entry.path)))
    return {(number, name) for number, name in found if name.startswith(("socket:", "anon_inode:"))}


async def leaked_since(before: set[tuple[str, str]]) -> set[tuple[str, str]]:
    """Return the descriptors that are new, and stay open.

    Other threads open sockets briefly, as when an earlier test's client tries to release a lock.
    """
    new = open_sockets() - before
    with trio.move_on_after(WAIT_S):
        while new:
            await trio.sleep(0.05)
            new &= open_sockets()
    return new


async def operational(daemon: Daemon) -> None:
    with trio.fail_after(WAIT_S):
        while not hasattr(daemon, "_node") or daemon._node.synchronizing:
            await trio.sleep(0.01)


class Running:
    """A daemon that runs concurrently with the test. `status` is set when it exits."""

    def __init__(self, daemon: Daemon) -> None:
        self.daemon = daemon
        self.status: int | None = None
        self._ended = trio.Event()

    async def run(self) -> None:
        self.status = await self.daemon.run()
        self._ended.set()

    async def wait(self) -> int:
        with trio.fail_after(WAIT_S):
            await self._ended.wait()
        assert self.status is not None
        return self.status


async def start(world: World, nursery: trio.Nursery, keeper: CrashNotifier | None = None) -> Running:
    running = Running(world.make(keeper))
    nursery.start_soon(running.run)
    await operational(running.daemon)
    return running


async def told_once(world: World, running: Running, text: str, enough: Callable[[], bool]) -> None:
    """Wait until `enough` returns true, stop the daemon cleanly, and assert that `text` was logged once."""
    with trio.fail_after(WAIT_S):
        while not enough():
            await trio.sleep(0.01)
    signal.raise_signal(signal.SIGTERM)
    assert await running.wait() == 0
    assert world.log().count(text) == 1


@pytest.mark.trio
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
async def test_signal_stops_the_daemon_and_leaks_nothing(
    world: World, nursery: trio.Nursery, number: signal.Signals
) -> None:
    before = open_sockets()
    running = await start(world, nursery)
    signal.raise_signal(number)
    assert await running.wait() == 0
    assert not await leaked_since(before)
    assert os.listdir(world.path / "run") == []
    assert f"stopping: received {number.name}" in world.log()


@pytest.mark.trio
@pytest.mark.parametrize("token_first", [True, False])
async def test_a_token_is_read_whatever_else_is_ready(world: World, nursery: trio.Nursery, token_first: bool) -> None:
    interface = f"mcastaddr: 239.255.8.1\nmcastport: {world.configuration.transport.port}"
    multicast = small_configuration(ADDRESS, totem=QUICK, interface=interface, transport="udp")
    world.configuration = replace(multicast, logging=world.configuration.logging)
    running = await start(world, nursery)
    daemon = running.daemon
    transport, dropped = daemon._transport, daemon._node.gate.dropped
    settings = world.configuration.transport
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
        assert settings.mcast_address
        stranger.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(ADDRESS))
        stranger.sendto(b"no packet", (settings.mcast_address, settings.port))
        stranger.sendto(b"no packet", (ADDRESS, settings.port))
    waiting = [(transport.token_descriptor, select.EPOLLIN), (transport.data_descriptor, select.EPOLLIN)]
    before = dropped.total()
    assert not daemon._driver._handle(waiting if token_first else waiting[::-1], timer_due=False)
    assert dropped.total() == before + 2
    signal.raise_signal(signal.SIGTERM)
    assert await running.wait() == 0


@pytest.mark.trio
@pytest.mark.parametrize("hangs", [False, True])
async def test_a_daemon_stays_and_retries_while_its_ring_number_cannot_be_stored(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch, hangs: bool
) -> None:
    daemon, works, store = world.make(), threading.Event(), StateDirectory.store_ring_seq

    def fail(state: StateDirectory, seq: int) -> None:
        if not works.wait(10 if hangs else 0):
            raise MachineError("input/output error")
        store(state, seq)

    monkeypatch.setattr(StateDirectory, "store_ring_seq", fail)
    monkeypatch.setattr("totemd.daemon.main.WRITE_OVERDUE_S", 0.2)
    monkeypatch.setattr("totemd.node.disk_faults.RETRY_S", 0.05)
    running = Running(daemon)
    nursery.start_soon(running.run)
    with trio.fail_after(10):
        while not (hasattr(daemon, "_node") and "ringid" in daemon._node.disk.failing and daemon._node.served):
            await trio.sleep(0.01)
        assert [each["kind"] for each in daemon._start_obstacles()] == ["state_failing"]
        works.set()
        while daemon._node.disk.failing:
            await trio.sleep(0.01)
    signal.raise_signal(signal.SIGTERM)
    assert await running.wait() == 0


@pytest.mark.trio
async def test_disk_fails_after_a_stop_was_asked_for(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node's final output is by then already queued behind the disk write."""
    answer = threading.Event()
    asked = trio.Event()
    token = trio.lowlevel.current_trio_token()

    def fail_late(state: StateDirectory, seq: int) -> None:
        token.run_sync_soon(asked.set)
        answer.wait(WAIT_S)
        raise MachineError("disk full")

    running = Running(world.make())
    monkeypatch.setattr(StateDirectory, "store_ring_seq", fail_late)
    nursery.start_soon(running.run)
    with trio.fail_after(WAIT_S):
        await asked.wait()
    running.daemon._node.leave(trio.current_time(), "asked while the disk is slow")
    answer.set()
    assert await running.wait() == 0
    assert "asked while the disk is slow" in world.log()


@pytest.mark.trio
async def test_ring_formation_does_not_wait_for_the_disk(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = Running(world.make())
    answer = threading.Event()
    monkeypatch.setattr(StateDirectory, "store_ring_seq", lambda state, seq: answer.wait(WAIT_S))
    nursery.start_soon(running.run)
    await operational(running.daemon)
    assert running.daemon._held.writing
    answer.set()
    signal.raise_signal(signal.SIGTERM)
    assert await running.wait() == 0


@pytest.fixture
def nothing_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make every new ring wait for the disk, as if its sequence number exceeded the reserved margin."""
    monkeypatch.setattr(daemon_module, "Node", partial(Node, ring_seq_margin=0))


@pytest.mark.trio
@pytest.mark.usefixtures("nothing_ahead")
async def test_a_hung_disk_does_not_block_shutdown(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer = threading.Event()
    monkeypatch.setattr(daemon_module, "STOP_MAX_S", 0.1)
    running = Running(world.make())
    monkeypatch.setattr(StateDirectory, "store_ring_seq", lambda state, seq: answer.wait(WAIT_S))
    nursery.start_soon(running.run)
    with trio.fail_after(WAIT_S):
        while not running.daemon._held.holding:
            await trio.sleep(0.01)
    signal.raise_signal(signal.SIGTERM)
    assert await running.wait() == 1
    answer.set()
    assert "stopping: the disk is not responding" in world.log()


@pytest.mark.trio
@pytest.mark.usefixtures("nothing_ahead")
async def test_effects_queued_for_a_hung_disk_are_bounded(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer = threading.Event()
    monkeypatch.setattr(held_effects, "HELD_EFFECTS_MAX", 10)
    running = Running(world.make())
    monkeypatch.setattr(StateDirectory, "store_ring_seq", lambda state, seq: answer.wait(WAIT_S))
    nursery.start_soon(running.run)
    assert await running.wait() == 1
    answer.set()
    assert "stopping: the disk is not responding" in world.log()


@pytest.mark.trio
async def test_newest_content_of_a_file_wins(world: World, nursery: trio.Nursery) -> None:
    running = await start(world, nursery)
    for number in range(50):
        running.daemon._emitter.emit(PersistFile("ev_tracking", number.to_bytes(4, "little")))
        if number % 7 == 0:
            await trio.sleep(0.001)
    signal.raise_signal(signal.SIGTERM)
    assert await running.wait() == 0
    assert (world.path / "state" / "ev_tracking").read_bytes() == (49).to_bytes(4, "little")
    # The files of versions are there only if the daemon has run for a second.
    files = set(os.listdir(world.path / "state")) - {"versions_1", "cluster_version"}
    assert files == {"ev_tracking", "history_1", "lease_bound", "ringid_1"}


@pytest.mark.trio
@pytest.mark.parametrize(
    "error",
    [ConfigError("nonsense", file="f", line=3), MachineError("cannot read the configuration"), OSError(5, "I/O error")],
)
async def test_failed_reload_changes_nothing(world: World, nursery: trio.Nursery, error: Exception) -> None:
    def broken() -> Configuration:
        raise error

    running = await start(world, nursery)
    world.read = broken
    answers: list[str | None] = []
    for _ in range(2):
        running.daemon._node.request_reload(answers.append)
        with trio.fail_after(WAIT_S):
            while not answers:
                await trio.sleep(0.01)
        assert answers.pop() == str(error)
    world.read = lambda: world.configuration
    running.daemon._node.request_reload(answers.append)
    with trio.fail_after(WAIT_S):
        while not answers:
            await trio.sleep(0.01)
    assert answers == [None]
    signal.raise_signal(signal.SIGTERM)
    assert await running.wait() == 0
    assert f"the configuration was not reloaded: {error}" in world.log()


@pytest.mark.trio
async def test_second_daemon_is_refused_before_it_touches_anything(world: World, nursery: trio.Nursery) -> None:
    running = await start(world, nursery)
    with trio.fail_after(WAIT_S):
        while running.daemon._held.writing:
            await trio.sleep(0.01)
    written_at = (world.path / "state" / "ringid_1").stat().st_mtime_ns
    before = open_sockets()
    with pytest.raises(MachineError, match="another totemd serves"):
        world.make()
    with pytest.raises(MachineError, match="already in use"):
        Daemon(
            world.configuration,
            state_dir=world.path / "state",
            run_dir=world.path / "other",
            logger=world._logger,
            read_configuration=world.read,
        )
    assert os.listdir(world.path / "other") == []
    assert (world.path / "state" / "ringid_1").stat().st_mtime_ns == written_at
    assert not await leaked_since(before)
    signal.raise_signal(signal.SIGTERM)
    assert await running.wait() == 0


@pytest.fixture(params=["file", "abstract"])
def service_manager(
    request: pytest.FixtureRequest, world: World, monkeypatch: pytest.MonkeyPatch
) -> Iterator[socket.socket]:
    abstract = request.param == "abstract"
    name = f"totemd-test-{os.getpid()}" if abstract else str(world.path / "notify")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind("\0" + name if abstract else name)
        manager.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + name if abstract else name)
        yield manager


@pytest.mark.trio
async def test_service_manager_is_notified(
    world: World, nursery: trio.Nursery, service_manager: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WATCHDOG_USEC", "60000")
    running = Running(world.make())
    nursery.start_soon(running.run)
    await trio.lowlevel.wait_readable(service_manager)
    assert service_manager.recv(1000) == b"READY=1"
    # corosync-notifyd, which is started next, fails if it is told to try again.
    assert running.daemon._node.served
    await told(service_manager, "STATUS=quorate: 1 of 1 nodes in ring 1.")
    await told(service_manager, "WATCHDOG=1")
    await told(service_manager, "WATCHDOG=1")
    signal.raise_signal(signal.SIGHUP)
    await told(service_manager, "RELOADING=1")
    await told(service_manager, "READY=1")
    signal.raise_signal(signal.SIGTERM)
    assert await running.wait() == 0
    await told(service_manager, "STOPPING=1")


class Changes:
    """A fake for the kernel's address change notifications."""

    def __init__(self) -> None:
        self._heard, self.tell = socket.socketpair()

    def fileno(self) -> int:
        return self._heard.fileno()

    def forget(self) -> None:
        self._heard.recv(100)

    def close(self) -> None:
        self._heard.close()
        self.tell.close()


@pytest.mark.trio
async def test_reopening_the_first_link_is_retried_indefinitely(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds even if another network works and the host's addresses do not change again."""
    changes, is_up, tried = Changes(), True, 0
    monkeypatch.setattr(daemon_module, "AddressMonitor", lambda: changes)
    monkeypatch.setattr(daemon_module, "address_is_up", lambda settings: is_up)
    monkeypatch.setattr(Daemon, "_is_up", lambda self, link: True)
    world.configuration = replace(
        world.configuration, totem=replace(world.configuration.totem, downcheck_timeout_s=0.05)
    )
    running = await start(world, nursery)
    reopen = running.daemon._transport.reopen

    def reopen_in_the_end() -> None:
        nonlocal tried
        tried += 1
        if tried < 5:
            raise MachineError("no buffer space")
        reopen()

    monkeypatch.setattr(running.daemon._transport, "reopen", reopen_in_the_end)
    for _ in range(2):
        is_up = not is_up
        changes.tell.send(b"x")
        await trio.sleep(0.2)
    await told_once(world, running, "no buffer space", lambda: tried >= 5)


@pytest.mark.trio
async def test_crash_notifier_spawn_failure_is_logged_once(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The daemon keeps retrying the spawn."""
    tried = 0

    def refuse(*_: object, **__: object) -> int:
        nonlocal tried
        tried += 1
        raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN))

    monkeypatch.setattr(os, "posix_spawn", refuse)
    monkeypatch.setattr(daemon_module, "NOTIFIER_RESTART_S", 0.01)
    running = await start(world, nursery, keeper=CrashNotifier())
    await told_once(world, running, "cannot start the crash notifier", lambda: tried >= 5)


@pytest.mark.trio
async def test_persistent_send_errors_do_not_flood_the_log(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A firewall may reject packets to a peer, and the daemon retries them indefinitely."""
    running = await start(world, nursery)
    for again in range(2):
        for address in ("192.0.2.1", "192.0.2.2"):
            for _ in range(5):
                running.daemon._cannot_send(address, "Operation not permitted")
        if not again:
            monkeypatch.setattr(running.daemon, "_suppress_until", 0.0)
    signal.raise_signal(signal.SIGTERM)
    await running.wait()
    log = world.log()
    assert [log.count(f"cannot send to 192.0.2.{node}: Operation not permitted") for node in (1, 2)] == [2, 2]


@pytest.mark.trio
async def test_pause_end_time_is_correct_after_a_clock_step(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The clock steps whenever a saved virtual machine resumes."""
    running = await start(world, nursery)
    node, day_s, clock = running.daemon._node, 86400.0, time.time
    monkeypatch.setattr(time, "time", lambda: clock() + day_s)
    node.next_deadline()
    node.receive_datagrams([], trio.current_time() + 60)
    found = node.cmap.statistics.get("stats.schedmiss.0.timestamp")
    assert int(found.value) / 1000 == pytest.approx(clock() + day_s + 60, abs=WAIT_S)
    signal.raise_signal(signal.SIGTERM)
    await running.wait()


@pytest.mark.trio
async def test_a_link_whose_port_is_taken_is_opened_when_that_is_free(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No address change occurs that would trigger the retry."""
    monkeypatch.setattr(daemon_module, "INTERFACE_CHECK_S", 0.05)
    port = world.configuration.transport.port
    more = f"{ADDRESS}\nring1_addr: {ADDRESS}"
    one, two = (
        small_configuration(
            nodes,
            local=ADDRESS,
            totem=f"{QUICK}\ndowncheck: 50\ninterface {{\nlinknumber: 1\nmcastport: {port + 1}\n}}",
            interface=f"mcastport: {port}",
            transport="knet",
        )
        for nodes in (ADDRESS, more)
    )
    world.configuration = replace(one, logging=world.configuration.logging)
    running = await start(world, nursery)
    outlets = running.daemon._transport._outlets
    world.read = lambda: two
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind((ADDRESS, port + 1))
        signal.raise_signal(signal.SIGHUP)
        await trio.sleep(0.3)
        assert list(outlets) == [0]
    with trio.fail_after(WAIT_S):
        while list(outlets) != [0, 1]:
            await trio.sleep(0.01)
    signal.raise_signal(signal.SIGTERM)
    assert await running.wait() == 0


class NewStart:
    """Fake managed state in which the active configuration differs from the committed one."""

    needs_restart = True
    busy = False


@pytest.mark.trio
async def test_in_process_restart_does_not_notify_stopping(
    world: World, nursery: trio.Nursery, service_manager: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After STOPPING=1 the service manager would wait for the daemon to exit, and then kill it."""
    running = await start(world, nursery)
    await told(service_manager, "READY=1")
    monkeypatch.setattr(running.daemon, "_managed", NewStart())
    signal.raise_signal(signal.SIGTERM)
    await running.wait()
    heard = b""
    with suppress(BlockingIOError):
        while True:
            heard += service_manager.recv(1000) + b"\n"
    assert b"RELOADING=1\n" in heard
    assert b"STOPPING=1" not in heard


class LogsNowhere(NewStart):
    """Fake managed state whose configured log file is outside this host's path allowlist."""

    def permitted(self, settings: LoggingSettings) -> LoggingSettings:
        return replace(settings, to_logfile=False)


@pytest.mark.trio
async def test_a_log_level_set_by_hand_opens_no_other_log_file(
    world: World, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = await start(world, nursery)
    monkeypatch.setattr(running.daemon, "_managed", LogsNowhere())
    elsewhere = world.path / "elsewhere"
    running.daemon._perform(ConfigureLogs(replace(world.configuration.logging, logfile=str(elsewhere), level="debug")))
    signal.raise_signal(signal.SIGTERM)
    await running.wait()
    world.log()
    assert not elsewhere.exists()


async def told(manager: socket.socket, beginning: str) -> str:
    """Return the next service manager notification that starts with `beginning`."""
    with trio.fail_after(WAIT_S):
        while True:
            await trio.lowlevel.wait_readable(manager)
            for line in manager.recv(1000).decode().splitlines():
                if line.startswith(beginning):
                    return line


def test_a_daemon_does_not_start_with_a_timeout_that_the_next_one_may_not_know(world, monkeypatch):
    def refuse(state, name, data):
        raise MachineError(f"cannot write {name}")

    monkeypatch.setattr(StateDirectory, "store", refuse)
    with pytest.raises(MachineError, match=BOUND_FILE):
        world.make()


@pytest.mark.parametrize(("before_ms", "after_ms"), [(1, 500), (9000, 9000)])
def test_a_start_raises_the_lease_bound_but_never_lowers_it(world, before_ms, after_ms):
    state = StateDirectory(world.path / "state", 1)
    state.store(BOUND_FILE, before_ms.to_bytes(4, "little"))
    world.configuration = replace(world.configuration, totem=replace(world.configuration.totem, silence_s=0.5))
    world.make()._opened.close()
    assert state.load(BOUND_FILE) == after_ms.to_bytes(4, "little")


@pytest.mark.trio
async def test_a_daemon_leaves_when_a_ring_needs_a_number_that_it_cannot_store(world, nursery, monkeypatch):
    def refuse(state, seq):
        raise MachineError("input/output error")

    running = Running(world.make())
    nursery.start_soon(running.run)
    await operational(running.daemon)
    monkeypatch.setattr(StateDirectory, "store_ring_seq", refuse)
    ring = running.daemon._node.ring
    installed = ring.core.stats.operational_entered
    # This is the effect of a restarted peer's join.
    ring.core.membership.token_ring_seq += 10_000
    ring.gather_again(Cause(CauseKind.SYNC_STALLED), trio.current_time())
    running.daemon._pump()
    assert await running.wait() == 1
    assert ring.core.stats.operational_entered == installed
