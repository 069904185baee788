"""Change counters ("stamps") in shared memory, which let the mount validate its cache without a request to the store.

The store counts the changes that it applies. Word 0 of the file is that count; each other word is the count at the last
change of any entry whose id maps to it. The store writes the words before it acknowledges a change, so a cached entry
whose word has not grown is exactly what the store would return.
"""

import mmap
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from totemd.errors import MachineError

FILE_NAME: Final = "files.stamps"
"""The name of the shared-memory file with the change counters, in the directory of the store's socket."""

SLOTS: Final = 65521
"""The number of change counters that entry ids map to. It is prime, so that evenly spaced ids do not share a
counter."""

_BYTES: Final = 8 * (1 + SLOTS)


class StampWriter:
    """Writes the shared-memory change counters by which the mount validates its cache. Each store start creates a new
    file."""

    def __init__(self, directory: Path) -> None:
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
        """Increase the total change count, and record it as the last change of the entries with these ids."""
        words = self._words
        count = words[0] + 1
        for ident in idents:
            words[1 + ident % SLOTS] = count
        words[0] = count


class StampReader:
    """Reads the store's shared-memory change counters, by which the mount validates its cache.

    Opening raises OSError or ValueError if there is no valid file.
    """

    def __init__(self, path: Path) -> None:
        with path.open("rb") as file:
            self.inode = os.fstat(file.fileno()).st_ino
            self._words = memoryview(mmap.mmap(file.fileno(), _BYTES, access=mmap.ACCESS_READ)).cast("Q")

    def count(self) -> int:
        """Return the number of changes so far. Read it before the request whose answer is to be cached."""
        return self._words[0]

    def is_unchanged(self, ident: int, since: int) -> bool:
        """Return whether an entry is certainly unchanged since the change count `since`."""
        return self._words[1 + ident % SLOTS] <= since
