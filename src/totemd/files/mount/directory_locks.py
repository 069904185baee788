"""Refuses changes that a process makes under an exclusive flock(2) on a directory of the mount.

The kernel grants that lock for this node only, so `flock DIRECTORY COMMAND` on two nodes would lose updates. A process
is *under* the lock if it has the locked descriptor, or if an ancestor has it that opened the directory itself, as with
`flock --close`. Other processes are not affected, so nobody can block them with a lock.
"""

import errno
import time
from collections.abc import Callable, Sequence
from itertools import count, islice
from math import inf
from typing import Final

from totemd.errors import printable
from totemd.files.mount.callers import ancestors_of, process_of
from totemd.files.mount.inodes import Inode
from totemd.files.mount.lock_finder import PROCESSES_MAX, HeldLock

LOG_S: Final = 1.0
"""Minimum seconds between two logged refusals."""


class DirectoryLocks:
    """Knows the open directories, without which there can be no lock. Safe to use from any thread."""

    def __init__(
        self,
        find: Callable[[Sequence[int]], HeldLock | None],
        who: Callable[[], tuple[int, int, int]],
        log: Callable[[str, str], None],
    ) -> None:
        self._find = find
        self._requester = who
        self._log = log
        self._numbers = count(1)
        self._open: dict[int, tuple[int, Inode]] = {}
        """The open directories, each with the process that opened it, by FUSE handle."""
        self._logged_at = -inf

    def opened(self, directory: Inode) -> int:
        """Note that the caller has opened a directory, and return its FUSE handle."""
        number = next(self._numbers)
        self._open[number] = process_of(self._requester()[2]), directory
        return number

    def closed(self, number: int) -> None:
        """Note that the last descriptor of an open directory is closed, which ends its lock."""
        self._open.pop(number, None)

    def check(self, *, is_cleanup: bool = False) -> None:
        """Raise OSError (ENOLCK) if the caller is under a lock.

        A removal or a new mtime is a cleanup. The process that took the lock may do that, as systemd-tmpfiles does:
        it cannot undo a write under the same lock on another node, since such a write fails. A command that flock(1)
        runs may not, or `install` would remove its target and then fail to create it.
        """
        if not self._open:
            return
        uid, _, thread = self._requester()
        directories = list(self._open.values())
        openers = {opener for opener, _ in directories}
        ancestors = [process for process in islice(ancestors_of(thread), PROCESSES_MAX) if process in openers]
        held = self._find([thread, *ancestors])
        if held is None or (is_cleanup and held.locker == process_of(thread)):
            return
        path = next((inode.entry.path for _, inode in directories if inode.ident == held.ident), "a directory")
        text = (
            f"refused a change by process {thread} of user {uid}, because it runs under flock on {printable(path)}. "
            "A lock on a directory does not exclude other nodes: use `totemctl lock NAME -- COMMAND` instead"
        )
        now = time.monotonic()
        if now >= self._logged_at + LOG_S:
            self._logged_at = now
            self._log("warning", text)
        raise OSError(errno.ENOLCK, text)
