"""The memory that the runner shares with its dead man's switch. All times are on `totemd.host.clock`."""

import mmap
import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from pathlib import Path

from totemd.host.clock import clock


def _mapped(path: Path, *initial: float) -> memoryview[float]:
    """Map a file of numbers, and create it if necessary. Raises OSError."""
    unset = struct.pack(f"{len(initial)}d", *initial)
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        if os.fstat(descriptor).st_size < len(unset):
            os.write(descriptor, unset)
        return memoryview(mmap.mmap(descriptor, len(unset))).cast("d")
    finally:
        os.close(descriptor)


class _Shared:
    """An attribute that lives in shared memory. It is aligned, so that a reader never sees half of a write."""

    def __init__(self, index: int) -> None:
        self._index = index

    def __get__(self, owner: Deadline | Feeding | Pulse, kind: object) -> float:
        return owner.values[self._index]

    def __set__(self, owner: Deadline | Feeding | Pulse, value: float) -> None:
        owner.values[self._index] = value


class Deadline:
    """When one service must have ended on this host. It is a file, so that it outlives both processes."""

    at = _Shared(0)
    overdue_s = _Shared(1)
    """For how long after its deadline the service may have been active."""

    def __init__(self, path: Path) -> None:
        """Open or create the file. Raises OSError."""
        self.values = _mapped(path, inf, 0.0)

    def move(self, deadline: float) -> bool:
        """Set the deadline. Return False if that postpones one that the switch may have acted on."""
        before, self.at = self.at, deadline
        # The switch reads the clock first, and then the deadline.
        return deadline <= before or clock() < before

    def note_active(self) -> None:
        """Record that the service may have been active until now."""
        self.overdue_s = max(self.overdue_s, clock() - self.at)


class Feeding:
    """How other processes may feed the watchdog after the runner's death (OWN-4)."""

    until = _Shared(0)
    timeout_s = _Shared(1)

    def __init__(self, path: Path) -> None:
        """Open or create the file. Raises OSError."""
        self.values = _mapped(path, -inf, 0.0)


class Pulse:
    """The runner's signs of life. A forked child shares them."""

    seen_at = _Shared(0)
    hangs_at = _Shared(1)
    """When the runner is to be killed, unless it moves this time."""
    acting_since = _Shared(2)

    def __init__(self) -> None:
        self.values = memoryview(mmap.mmap(-1, struct.calcsize("ddd"))).cast("d")
        self.seen_at = self.hangs_at = self.acting_since = inf

    @contextmanager
    def acting(self) -> Iterator[None]:
        """Enclose code that checks a deadline, and then activates a part of a service. It must not await.

        A runner that hangs in between is killed at the deadline, because it would go on when it resumes.
        """
        outer = self.acting_since
        self.acting_since = min(outer, clock())
        try:
            yield
        finally:
            self.acting_since = outer
