"""Finding and killing all processes that a command has started, including those that left its process group."""

import ctypes
import os
import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from math import inf
from typing import Final

from totemd.host.clock import clock
from totemd.host.portability import system_call
from totemd.host.processes import process_stat

_SET_CHILD_SUBREAPER: Final = 36
_SET_DEATH_SIGNAL: Final = 1
_CLONE_NEWNS: Final = 0x20000
_CLONE_NEWPID: Final = 0x20000000
_MS_SLAVE_RECURSIVE: Final = 0x84000
_MS_NOSUID_NODEV_NOEXEC: Final = 0xE


def become_subreaper() -> None:
    """Become a child subreaper, so that orphaned descendants are reparented to this process."""
    system_call("prctl", _SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def die_with_parent(number: int) -> None:
    """Ask the kernel to send signal `number` when this process's parent exits."""
    system_call("prctl", _SET_DEATH_SIGNAL, number, 0, 0, 0)


def start_pid_namespace() -> int:
    """Put all future children into a new PID namespace, and return the pid of its init process.

    The init process exits when this process does, and the kernel then kills the whole namespace. Raise OSError without
    CAP_SYS_ADMIN.
    """
    system_call("unshare", _CLONE_NEWPID)
    parent_ends, kept_open = os.pipe()
    init = os.fork()
    if init:
        os.close(parent_ends)
        return init
    try:
        os.close(kept_open)
        # The kernel reaps the orphans of a process that ignores this signal.
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)
        os.read(parent_ends, 1)
    finally:
        os._exit(0)


def mount_own_proc() -> None:
    """Mount a private /proc that shows only the processes of this process's PID namespace."""
    system_call("unshare", _CLONE_NEWNS)
    # With slave propagation, this process still sees file systems that the host mounts later.
    system_call("mount", None, b"/", None, ctypes.c_ulong(_MS_SLAVE_RECURSIVE), None)
    system_call("mount", b"proc", b"/proc", b"proc", ctypes.c_ulong(_MS_NOSUID_NODEV_NOEXEC), None)


def _candidates() -> Iterator[str]:
    """Yield all pids, beginning with the descendants that the kernel lists. Those lists can miss some."""
    family = [str(os.getpid())]
    for pid in family:
        yield pid
        with suppress(OSError):
            for thread in os.listdir(f"/proc/{pid}/task"):
                with open(f"/proc/{pid}/task/{thread}/children", "rb") as file:
                    family += file.read().decode().split()
    seen = set(family)
    yield from (name for name in os.listdir("/proc") if name not in seen)


def find(until: float = inf) -> list[int]:
    """Return the pids of all running descendants of this process, or those that are found by the time `until`."""
    children: dict[int, list[int]] = {}
    for name in _candidates():
        if clock() >= until:
            break
        if name.isdecimal():
            # The process may have exited by now.
            with suppress(OSError):
                stat = process_stat(name)
                # A process whose main thread has exited looks like a zombie while its other threads still run.
                if stat.state not in ("Z", "X") or stat.threads > 1:
                    children.setdefault(stat.parent, []).append(int(name))
    found, waiting = [], [os.getpid()]
    while waiting:
        below = children.get(waiting.pop(), [])
        found += below
        waiting += below
    return found


def signal_all(number: int, pids: list[int] | None = None) -> list[int]:
    """Send signal `number` to these or all descendants of this process, and return the pids that were signalled."""
    reached = []
    for pid in find() if pids is None else pids:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            reached.append(pid)
    return reached


def reap() -> dict[int, int]:
    """Reap the children that have exited, and return their shell-style exit statuses by pid."""
    statuses = {}
    with suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            statuses[ended[0]] = exit_status(ended[1])
    return statuses


def exit_status(wait_status: int) -> int:
    """Convert a waitpid(2) status to a shell-style exit status: the exit code, or 128 plus the signal number."""
    code = os.waitstatus_to_exitcode(wait_status)
    return 128 - code if code < 0 else code


def kill_all() -> None:
    """Kill all descendants, and return when none is left."""
    while signal_all(signal.SIGKILL):
        time.sleep(0.005)
        # The init process of a PID namespace cannot exit until all other processes in it are reaped.
        reap()
