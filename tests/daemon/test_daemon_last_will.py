"""The crash notifier: when it sends the last will, from which address, and when it sends nothing."""

import marshal
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from totemd.daemon.crash_notifier import PORT_S, REPEATED_S, send_last_will
from totemd.daemon.last_will import PROGRAM, CrashNotice, CrashNotifier
from totemd_lab.network.reservations import reserve_network

pytestmark = pytest.mark.realtime

ADDRESS = f"{reserve_network()}.1"
SOON_S = 5.0
IP_FREEBIND = 15


def bound() -> socket.socket:
    found = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    found.bind((ADDRESS, 0))
    found.settimeout(SOON_S)
    return found


@pytest.fixture
def ring() -> Iterator[tuple[socket.socket, socket.socket]]:
    """Yield the daemon's sending socket and a peer's receiving socket."""
    with bound() as own, bound() as other:
        yield own, other


def wait_end(keeper: CrashNotifier) -> int:
    """Wait for the crash notifier to exit and return its status."""
    until = time.monotonic() + SOON_S
    while not (found := os.waitpid(keeper._pid, os.WNOHANG))[0]:
        assert time.monotonic() < until
        time.sleep(0.005)
    return os.waitstatus_to_exitcode(found[1])


@pytest.mark.parametrize("repeat", [True, False])
def test_will_is_sent_from_the_daemon_port_after_the_daemon_exits(
    ring: tuple[socket.socket, socket.socket], repeat: bool, capfd: pytest.CaptureFixture[str]
) -> None:
    own, other = ring
    source = own.getsockname()
    keeper = CrashNotifier()
    keeper.hand_over([CrashNotice(own, [other.getsockname()], [b"former"])], repeat=True)
    keeper.hand_over([CrashNotice(own, [other.getsockname()], [b"will"])], repeat=repeat)
    other.settimeout(0.05)
    with pytest.raises(TimeoutError):
        other.recv(100)
    other.settimeout(SOON_S)
    own.close()
    keeper.channel.close()
    assert [other.recvfrom(100) for _ in REPEATED_S if repeat] == [(b"will", source)] * 3 * repeat
    assert repeat or other.recvfrom(100) == (b"will", source)
    assert wait_end(keeper) == 0
    other.setblocking(False)
    with pytest.raises(BlockingIOError):
        other.recv(100)
    assert capfd.readouterr().err == "totemd: the daemon ended without leaving its ring; the other nodes were told\n"


def test_a_link_without_its_address_does_not_block_the_others(
    ring: tuple[socket.socket, socket.socket],
) -> None:
    own, other = ring
    keeper = CrashNotifier()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as away:
        away.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
        away.bind(("192.0.2.1", 5405))
        words = [CrashNotice(each, [other.getsockname()], [b"will"]) for each in (away, own)]
        keeper.hand_over(words, repeat=False)
    own.close()
    keeper.channel.close()
    assert other.recv(100) == b"will"
    assert wait_end(keeper) == 0


def test_a_multicast_link_without_its_address_does_not_block_the_others(ring) -> None:
    _, other = ring
    interface = int(socket.IPPROTO_IP), int(socket.IP_MULTICAST_IF), socket.inet_aton("192.0.2.1")
    links = [
        (int(socket.AF_INET), (address, 0), options, [other.getsockname()], [b"will"])
        for address, options in (("192.0.2.1", [interface]), (ADDRESS, []))
    ]
    assert send_last_will(marshal.dumps((links, False)))
    assert other.recv(100) == b"will"


def test_a_revoked_will_is_not_sent(ring: tuple[socket.socket, socket.socket]) -> None:
    own, other = ring
    keeper = CrashNotifier()
    keeper.hand_over([CrashNotice(own, [other.getsockname()], [b"will"])], repeat=True)
    keeper.hand_over([], repeat=True)
    own.close()
    keeper.channel.close()
    assert wait_end(keeper) == 0
    other.setblocking(False)
    with pytest.raises(BlockingIOError):
        other.recv(100)


def test_will_is_not_sent_if_another_daemon_has_the_port(ring: tuple[socket.socket, socket.socket]) -> None:
    own, other = ring
    keeper = CrashNotifier()
    keeper.hand_over([CrashNotice(own, [other.getsockname()], [b"will"])], repeat=True)
    began = time.monotonic()
    keeper.channel.close()
    assert wait_end(keeper) == 0
    assert time.monotonic() - began >= PORT_S
    other.setblocking(False)
    with pytest.raises(BlockingIOError):
        other.recv(100)


def test_crash_notifier_ignores_signals(ring: tuple[socket.socket, socket.socket]) -> None:
    """Covers terminal signals and those that a service manager sends to all processes of a unit."""
    own, other = ring
    keeper = CrashNotifier()
    assert os.getpgid(keeper._pid) == keeper._pid
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGABRT, signal.SIGQUIT, signal.SIGTSTP):
        os.kill(keeper._pid, number)
    keeper.hand_over([CrashNotice(own, [other.getsockname()], [b"will"])], repeat=False)
    own.close()
    keeper.channel.close()
    assert other.recv(100) == b"will"
    assert wait_end(keeper) == 0


def test_a_killed_crash_notifier_is_replaced(ring: tuple[socket.socket, socket.socket]) -> None:
    own, other = ring
    keeper = CrashNotifier()
    os.kill(keeper._pid, signal.SIGKILL)
    keeper.channel.setblocking(True)
    assert keeper.channel.recv(1) == b""
    keeper.hand_over([CrashNotice(own, [other.getsockname()], [b"lost"])], repeat=False)
    keeper.respawn()
    keeper.hand_over([CrashNotice(own, [other.getsockname()], [b"will"])], repeat=False)
    own.close()
    keeper.channel.close()
    assert other.recv(100) == b"will"
    assert wait_end(keeper) == 0


def test_failure_to_spawn_the_crash_notifier_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "executable", "/nowhere/python")
    keeper = CrashNotifier()
    assert keeper.hindrance is not None
    assert "No such file" in keeper.hindrance
    keeper.channel.close()


DAEMON = """
import os, signal, sys, time
from totemd.daemon.last_will import CrashNotifier
assert os.getpid() == 1
keeper = CrashNotifier()
assert os.getpid() != 1
if not os.fork():
    # An orphan, soon.
    os.fork()
    os._exit(0)
def stop(number, frame):
    print("told", number, flush=True)
    sys.exit(7)
signal.signal(signal.SIGTERM, stop)
print("ready", flush=True)
time.sleep(10)
"""


def children(process: Path) -> list[str]:
    return (process / "task" / process.name / "children").read_text().split()


@pytest.mark.root
@pytest.mark.parametrize(("number", "said", "status"), [(signal.SIGTERM, ["told 15"], 7), (signal.SIGKILL, [], 137)])
def test_as_pid_1_forwards_signals_and_the_exit_status(
    tmp_path: Path, number: signal.Signals, said: list[str], status: int
) -> None:
    """As in a container. SIGTERM is sent to PID 1, other signals to the daemon itself."""
    command = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child", sys.executable, "-c", DAEMON]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as outer:
        assert outer.stdout is not None
        assert outer.stdout.readline() == "ready\n"
        (first,) = children(Path(f"/proc/{outer.pid}"))
        process = Path(f"/proc/{first}")
        until = time.monotonic() + SOON_S
        # Orphaned processes are reaped.
        while PROGRAM.encode() not in (process / "cmdline").read_bytes() or len(children(process)) != 1:
            assert time.monotonic() < until
            time.sleep(0.01)
        (daemon,) = children(process)
        os.kill(int(first if number == signal.SIGTERM else daemon), number)
        assert outer.stdout.read().splitlines() == said
        assert outer.wait(SOON_S) == status
