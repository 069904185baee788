"""Finds and kills all processes that a command has started, also those that have left its process group."""

import ctypes
import os
import signal
import time
from contextlib import suppress
from typing import Final

from totemd.shell.portability import system_call

_SET_CHILD_SUBREAPER: Final = 36
_SET_DEATH_SIGNAL: Final = 1
_CLONE_NEWNS: Final = 0x20000
_CLONE_NEWPID: Final = 0x20000000
_MS_SLAVE_RECURSIVE: Final = 0x84000
_MS_NOSUID_NODEV_NOEXEC: Final = 0xE


def adopt() -> None:
    """Become the parent of every descendant whose own parent ends."""
    system_call("prctl", _SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def die_with_parent(number: int) -> None:
    """Ask for a signal when this process's parent ends."""
    system_call("prctl", _SET_DEATH_SIGNAL, number, 0, 0, 0)


def start_pid_namespace() -> int:
    """Put all later children into a new PID namespace, and return its init process. That ends with this process, and
    the kernel then kills the whole namespace. Raise OSError without CAP_SYS_ADMIN."""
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
    """Give this process a /proc that shows its PID namespace. Mounts made by others still reach it."""
    system_call("unshare", _CLONE_NEWNS)
    system_call("mount", None, b"/", None, ctypes.c_ulong(_MS_SLAVE_RECURSIVE), None)
    system_call("mount", b"proc", b"/proc", b"proc", ctypes.c_ulong(_MS_NOSUID_NODEV_NOEXEC), None)


def find() -> list[int]:
    """Return all running processes below this one."""
    children: dict[int, list[int]] = {}
    for name in os.listdir("/proc"):
        if name.isdecimal():
            # It may be gone by now.
            with suppress(OSError, ValueError), open(f"/proc/{name}/stat", "rb") as file:
                # The program's name is in brackets, and may contain some.
                state, parent, *rest = file.read().rpartition(b")")[2].split()
                # A process whose first thread has ended looks like a zombie while its other threads run.
                if state not in (b"Z", b"X") or int(rest[15]) > 1:
                    children.setdefault(int(parent), []).append(int(name))
    found, waiting = [], [os.getpid()]
    while waiting:
        below = children.get(waiting.pop(), [])
        found += below
        waiting += below
    return found


def tell(number: int) -> list[int]:
    """Send a signal to all descendants, and return those that it has reached."""
    reached = []
    for pid in find():
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            reached.append(pid)
    return reached


def reap() -> dict[int, int]:
    """Collect the children that have ended; return their exit statuses, as shells give them."""
    statuses = {}
    with suppress(ChildProcessError):
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            statuses[ended[0]] = exit_status(ended[1])
    return statuses


def exit_status(wait_status: int) -> int:
    """Return the exit status that a shell would give."""
    code = os.waitstatus_to_exitcode(wait_status)
    return 128 - code if code < 0 else code


def kill_all() -> None:
    """Kill all descendants, and return when there are none."""
    while tell(signal.SIGKILL):
        time.sleep(0.005)
        # The init process of a PID namespace does not end before all others in it are reaped.
        reap()
