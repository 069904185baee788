"""Change counters ("stamps") in shared memory, with which the FUSE mount checks whether its cache is current.

The memory holds a global 64-bit change counter, followed by an array of slots. Each file's id maps to one slot. When a
file changes, totemd-files increments the counter and copies it to the file's slot, before it acknowledges the change. A
file's cached metadata is therefore current as long as its slot has not increased, and the mount need not send a
request. While a change is not committed yet, its slot is higher than any count, so that the mount asks the store.
"""

import mmap
import os
from array import array
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from totemd.errors import MachineError

FILE_NAME: Final = "files.stamps"
"""The name of the shared-memory file through which totemd-files invalidates the FUSE mount's cache.

The file is in the same directory as the totemd-files socket.
"""

# A file's counter is chosen by its id modulo this number. A prime spreads evenly spaced ids over all counters.
SLOTS: Final = 65521
"""The number of shared-memory counters that tell the FUSE mount which files have changed."""

SINGLY_MAX: Final = 8192
"""A change of more entries marks all slots, which takes less time."""

_BYTES: Final = 8 * (1 + SLOTS)
_UNCOMMITTED: Final = 2**64 - 1


class StampWriter:
    """Writes the shared-memory counters that tell the FUSE mount which of its cached files have changed.

    The shared-memory file is recreated each time totemd-files starts.
    """

    def __init__(self, directory: Path) -> None:
        self._uncommitted: dict[int, int] = {}
        """The version of the last uncommitted change, by slot."""
        self._all_until = 0
        """The version of the last uncommitted change that has marked all slots, or 0."""
        path = directory / FILE_NAME
        try:
            path.unlink(missing_ok=True)
            with open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "r+b") as file:
                # Allocate the file in full, since a hole in a mapping raises SIGBUS when the file system is full.
                file.write(bytes(_BYTES))
                file.flush()
                self._words = memoryview(mmap.mmap(file.fileno(), _BYTES)).cast("Q")
        except OSError as error:
            raise MachineError(f"cannot create {path}: {error.strerror}") from error

    def changed(self, idents: Iterable[int]) -> None:
        """Mark the files with these ids as changed in shared memory, which invalidates them in the FUSE mount's
        cache.
        """
        words = self._words
        count = words[0] + 1
        for ident in idents:
            words[1 + ident % SLOTS] = count
        words[0] = count

    def applied(self, idents: Iterable[int], version: int) -> None:
        """Keep these entries out of the mount's cache until `version` is committed."""
        for ident in idents:
            self._uncommitted[ident % SLOTS] = version
            self._words[1 + ident % SLOTS] = _UNCOMMITTED

    def applied_to_all(self, version: int) -> None:
        """Keep all entries out of the mount's cache until `version` is committed."""
        self._all_until = version
        self._words[1:] = array("Q", [_UNCOMMITTED]) * SLOTS

    def _commit_all(self, version: int) -> None:
        self._all_until = 0
        self._uncommitted = {slot: last for slot, last in self._uncommitted.items() if last > version}
        words = array("Q", [self._words[0] + 1]) * SLOTS
        for slot in self._uncommitted:
            words[slot] = _UNCOMMITTED
        self._words[1:] = words
        self._words[0] += 1

    def committed(self, idents: Iterable[int], version: int) -> None:
        """Let the mount cache these entries again, unless their slots have later changes."""
        if self._all_until:
            if version >= self._all_until:
                self._commit_all(version)
            return
        slots = [slot for slot in {ident % SLOTS for ident in idents} if self._uncommitted.get(slot, 0) <= version]
        for slot in slots:
            self._uncommitted.pop(slot, None)
        self.changed(slots)


class StampReader:
    """Reads the shared-memory counters through which totemd-files tells the FUSE mount which files have changed.

    The constructor raises OSError or ValueError if the shared-memory file is missing or invalid.
    """

    def __init__(self, path: Path) -> None:
        with path.open("rb") as file:
            self.inode = os.fstat(file.fileno()).st_ino
            self._words = memoryview(mmap.mmap(file.fileno(), _BYTES, access=mmap.ACCESS_READ)).cast("Q")

    def count(self) -> int:
        """Return the number of changes that totemd-files has applied since it started.

        Read this before fetching metadata to cache, and pass it to `is_unchanged` later to validate that metadata.
        """
        return self._words[0]

    def is_unchanged(self, ident: int, since: int) -> bool:
        """Return True if the file with the id `ident` has not changed; False if it may have.

        `since` is the point to compare with: a value of the change counter that `count` returned earlier.
        """
        return self._words[1 + ident % SLOTS] <= since
