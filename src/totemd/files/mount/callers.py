"""Permission checks for the processes that use the FUSE mount, based on this host's uids and gids.

The mount must check each process itself, for two reasons. The kernel's own checks use cached attributes, which may be
stale. And the file server, totemd-files, treats all requests from the mount as coming from root.
"""

import errno
import grp
import os
import pwd
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from totemd.files.core.rights import Caller, may
from totemd.files.core.tree import Rights
from totemd.files.mount.entries import Stat
from totemd.files.mount.owners import ROOT, attributes
from totemd.record import record

_OVERRIDE_CAPABILITIES: Final = 0b1111
"""The mask of CAP_CHOWN, CAP_DAC_OVERRIDE, CAP_DAC_READ_SEARCH and CAP_FOWNER; see capabilities(7)."""


@record
class Process:
    """The process that made a request to the FUSE mount: its uid, gid and pid, as reported by the kernel."""

    uid: int
    gid: int
    pid: int

    def check(self, entry: Stat, wanted: int) -> None:
        """Raise OSError (EACCES) unless this process has the `wanted` permissions on a file or directory.

        `wanted` is a mask of Unix permission bits: READ (4), WRITE (2) and SEARCH (1).
        """
        if self.uid == ROOT:
            return
        seen = attributes(entry)
        rights = Rights(seen.mode, str(seen.uid), str(seen.gid))
        caller = Caller(str(self.uid), tuple(map(str, self._groups())))
        if not may(caller, rights, wanted) and not self._has_override_capability():
            raise OSError(errno.EACCES, f"permission denied on {entry.path} for user {self.uid}")

    def names(self) -> tuple[str, ...]:
        """Return (user name, *group names) for permission checks, or () for a privileged process that needs no
        checks.
        """
        if self.uid == ROOT or self._has_override_capability():
            return ()
        groups = [self.gid, *sorted(self._groups() - {self.gid})]
        return _user(self.uid), *map(_group, groups)

    def check_owner(self, entry: Stat) -> None:
        """Raise OSError unless the process owns the entry or is privileged."""
        if self.uid not in (ROOT, attributes(entry).uid) and not self._has_override_capability():
            raise OSError(errno.EPERM, f"only the owner of {entry.path} or root may do this, not user {self.uid}")

    def _groups(self) -> set[int]:
        groups = _status(self.pid, "Groups")
        if groups is not None:
            return {self.gid, *map(int, groups.split())}
        try:
            return {self.gid, *os.getgrouplist(pwd.getpwuid(self.uid).pw_name, self.gid)}
        except KeyError:
            return {self.gid}

    def _has_override_capability(self) -> bool:
        """Return whether the process has a capability that overrides permissions, as backup tools do.

        Capabilities in another user namespace do not count.
        """
        try:
            is_same = Path(f"/proc/{self.pid}/uid_map").read_text() == Path("/proc/self/uid_map").read_text()
        except OSError:
            return False
        return is_same and bool(int(_status(self.pid, "CapEff") or "0", 16) & _OVERRIDE_CAPABILITIES)


def process_of(thread: int) -> int:
    """Return the process id for the thread id `thread`. If the thread is not visible in /proc, return `thread`."""
    try:
        os.close(os.pidfd_open(thread))
    except OSError, AttributeError:
        # Only a main thread has a pidfd. Reading the status takes ten times as long.
        return int(_status(thread, "Tgid") or thread)
    return thread


def ancestors_of(thread: int) -> Iterator[int]:
    """Yield the ids of a thread's parent process, of that one's parent, and so on, as far as /proc shows them."""
    process = thread
    while process := int(_status(process, "PPid") or 0):
        yield process


def _status(thread: int, name: str) -> str | None:
    """Return a field of a thread's status in /proc, or None if the thread is hidden from the mount or gone."""
    try:
        status = Path(f"/proc/{thread}/status").read_text(errors="replace")
    except OSError:
        return None
    found = re.search(f"^{name}:(.*)$", status, re.MULTILINE)
    return found[1] if found else None


def _user(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"uid {uid}"


def _group(gid: int) -> str:
    try:
        return grp.getgrgid(gid).gr_name
    except KeyError:
        return f"gid {gid}"
