"""Reserves space for the writes that the mount has accepted but not committed yet.

A shell ignores an error from close(2), so write(2) has to fail if the commit would not fit. Accepted writes therefore
count as if they were stored: against the total size, and against the quota of each directory above their file.
"""

import errno
from collections import Counter
from typing import Final

from totemd.files.mount.entries import Capacity
from totemd.files.mount.owners import ROOT
from totemd.files.mount.snapshots import HELD_BYTES_MAX
from totemd.record import record

USER_HELD_BYTES_MAX: Final = HELD_BYTES_MAX // 4
"""The memory for the uncommitted writes of one user other than root."""

TOTAL: Final = "/"
"""Stands for the total size. The root directory cannot have a quota."""


@record
class Reservation:
    """What the uncommitted writes to one file take."""

    uid: int = ROOT
    held_bytes: int = 0
    """Memory."""
    growth_bytes: int = 0
    directories: tuple[str, ...] = ()
    """The directories whose limits the growth counts against."""


def free_bytes_in(capacity: Capacity) -> dict[str, int]:
    """Return the free space under each limit that applies to a file, by directory."""
    free = {quota.path: quota.quota_bytes - quota.bytes for quota in capacity.quotas if quota.quota_bytes}
    free[TOTAL] = capacity.free_bytes
    return free


class Reservations:
    """The sums of the reservations on this node. Not thread-safe."""

    def __init__(self) -> None:
        self.growth_bytes: Counter[str] = Counter()
        self._held_bytes: Counter[int] = Counter()
        self.released_bytes = 0
        """The growth of all reservations that have ended."""

    def refusal(self, old: Reservation, new: Reservation, free: dict[str, int], released_before: int) -> OSError | None:
        """Return the error for replacing `old` with `new`, or None if that fits.

        `released_before` is the value of `released_bytes` from before `free` was fetched.
        """
        # A commit that has ended since then may be in neither `free` nor the sums.
        unseen = self.released_bytes - released_before
        for directory in new.directories:
            more = new.growth_bytes - (old.growth_bytes if directory in old.directories else 0)
            if more > max(0, free[directory] - self.growth_bytes[directory] - unseen):
                return OSError(errno.ENOSPC, _no_space(directory))
        held = self._held_bytes[new.uid] + new.held_bytes - (old.held_bytes if old.uid == new.uid else 0)
        if new.uid != ROOT and held > USER_HELD_BYTES_MAX:
            return OSError(errno.ENOMEM, f"the open files of user {new.uid} use too much memory; close some")
        return None

    def replace(self, old: Reservation, new: Reservation) -> None:
        """Change a reservation, without a check."""
        self._count(old, -1)
        self._count(new, 1)

    def release(self, old: Reservation) -> None:
        """End a reservation, because its writes were committed or dropped."""
        self._count(old, -1)
        self.released_bytes += old.growth_bytes

    def _count(self, reservation: Reservation, sign: int) -> None:
        self._held_bytes[reservation.uid] += sign * reservation.held_bytes
        if not self._held_bytes[reservation.uid]:
            del self._held_bytes[reservation.uid]
        for directory in reservation.directories:
            self.growth_bytes[directory] += sign * reservation.growth_bytes
            if not self.growth_bytes[directory]:
                del self.growth_bytes[directory]


def _no_space(directory: str) -> str:
    if directory == TOTAL:
        return "the size limit of the shared files is reached: remove files, or see `totemctl files limits`"
    return f"the quota of {directory} is reached: remove files, or see `totemctl files quota`"
