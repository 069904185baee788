"""Finds out whether a process holds an exclusive flock(2) on a directory of the mount.

Linux grants such a lock without asking the FUSE server, and shows it in two places. /proc/locks does not say who holds
a lock, hides it in a pid namespace once `flock 9` has exited, and takes over 10 ms to read, during which no process on
the host can take a lock. /proc/PID/fdinfo has none of these faults, but reading it takes CAP_SYS_PTRACE. So the FUSE
server asks the supervisor.
"""

import errno
import os
import re
import socket
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from struct import Struct
from typing import Final

from totemd.files.mount.mountpoint import Log
from totemd.host.shortage.failures import RETRY_S
from totemd.host.shortage.tasks import start_thread
from totemd.record import record

PROCESSES_MAX: Final = 256
"""The most processes that one question can name."""

SEARCH_S: Final = 5.0

_PID: Final = Struct("=I")
_ANSWER: Final = Struct("=QI")
"""A `HeldLock`, or zeros."""

# The lock precedes what a driver adds, which can be long.
_FDINFO_BYTES: Final = 1024
_LOCK: Final = re.compile(rb"^lock:\s+\d+: FLOCK +\w+ +WRITE (\d+) ([0-9a-f]+):([0-9a-f]+):(\d+) ", re.MULTILINE)


@record
class HeldLock:
    """The id of a locked directory, and the process that called flock(2), which may have exited."""

    ident: int
    locker: int


class LockFinder:
    """Create this in the supervisor, before the fork."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._device = ""
        self._has_warned = False
        self._asking, self._answering = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        # The queue fills up if the supervisor is stopped.
        self._asking.settimeout(SEARCH_S)
        self._thread = threading.Thread(target=self._serve, daemon=True)

    def find(self, processes: Sequence[int]) -> HeldLock | None:
        """In the FUSE server: return a lock that one of the processes holds. Raise OSError if there is no answer."""
        question = b"".join(_PID.pack(process) for process in processes[:PROCESSES_MAX])
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        answer = b""
        with ours, suppress(TimeoutError):
            with theirs:
                socket.send_fds(self._asking, [question], [theirs.fileno()])
            ours.settimeout(SEARCH_S)
            answer = ours.recv(_ANSWER.size)
        if not answer:
            raise OSError(errno.EAGAIN, "cannot find out whether the process holds a lock on a directory")
        held = HeldLock(*_ANSWER.unpack(answer))
        return held if held.ident else None

    def start(self, device: str) -> None:
        """In the supervisor, after the fork: begin to answer for the file system with this `MAJOR:MINOR`."""
        self._device = device
        self._thread.start()

    def _serve(self) -> None:
        with self._answering:
            while True:
                try:
                    question, replies, _, _ = socket.recv_fds(self._answering, PROCESSES_MAX * _PID.size, 1)
                except OSError, MemoryError:
                    time.sleep(RETRY_S)
                    continue
                if not question:
                    return
                # A process with very many open files must delay only its own writes.
                for reply in replies:
                    if not start_thread(partial(self._answer, question, reply), "locks"):
                        os.close(reply)

    def _answer(self, question: bytes, reply: int) -> None:
        deadline = time.monotonic() + SEARCH_S
        with suppress(OSError), socket.socket(fileno=reply) as asker:
            found = (self._held_by(process, deadline) for (process,) in _PID.iter_unpack(question))
            held = next(filter(None, found), HeldLock(0, 0))
            asker.send(_ANSWER.pack(held.ident, held.locker))

    def _held_by(self, process: int, deadline: float) -> HeldLock | None:
        directory = f"/proc/{process}/fdinfo"
        try:
            with os.scandir(directory) as descriptors:
                for descriptor in descriptors:
                    if time.monotonic() > deadline:
                        raise TimeoutError
                    # The mount refuses exclusive locks on files, so any that it has is on a directory.
                    lock = _LOCK.search(_read(descriptor.path))
                    if lock and f"{int(lock[2], 16)}:{int(lock[3], 16)}" == self._device:
                        return HeldLock(int(lock[4]), int(lock[1]))
        except FileNotFoundError, ProcessLookupError:
            return None
        except PermissionError:
            if not self._has_warned:
                self._log(
                    "warning",
                    f"cannot read {directory}, so writes under a lock on a directory are not refused, although the "
                    "lock holds on this node only: give the mount the capability CAP_SYS_PTRACE",
                )
            self._has_warned = True
        return None

    def close(self) -> None:
        """Close the sockets, which ends the thread."""
        if self._thread.ident is None:
            self._answering.close()
        self._asking.close()


def _read(path: str) -> bytes:
    """Return the beginning of a descriptor's fdinfo, or nothing if the descriptor has been closed."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            return os.read(descriptor, _FDINFO_BYTES)
        finally:
            os.close(descriptor)
    except FileNotFoundError:
        return b""
