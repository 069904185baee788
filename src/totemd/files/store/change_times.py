"""Tracks the ctime (time of last change) of each shared file and directory. Users cannot set a ctime."""

from collections.abc import Callable, Iterator
from typing import Final

from totemd.files.core.entry import Entry
from totemd.files.core.state import Stored
from totemd.files.core.tree import SLICE_ENTRIES

REPLACED_MAX: Final = 100_000


class ChangeTimes:
    """The ctime (time of last change) of each file and directory. Each node keeps its own; they are not replicated."""

    __slots__ = ("_by_ident", "_replaced", "_unrecorded_ns")

    def __init__(self, by_ident: dict[int, int], unrecorded_ns: int) -> None:
        """Create the table of ctimes from `by_ident`, which maps entry ids to nanoseconds.

        `unrecorded_ns` is the fallback for files whose ctime was not saved.
        """
        self._by_ident = by_ident
        self._unrecorded_ns = unrecorded_ns
        self._replaced: dict[tuple[int, int], int] = {}
        """By ident and version: the ctimes of entries that readers see until their replacement is committed."""

    def of(self, entry: Entry) -> int:
        """Return the ctime of an existing file or directory, in nanoseconds since the epoch."""
        if self._replaced and (entry.ident, entry.version) in self._replaced:
            return self._replaced[entry.ident, entry.version]
        return self._by_ident.get(entry.ident, self._unrecorded_ns)

    def advance(self, changes: Stored, time_ns: int, unwritten: dict[int, int]) -> None:
        """Set the ctime (as in stat(2)) of each file modified by `changes` to at least `time_ns`.

        The new ctimes are also added to `unwritten`, keyed by file id, for the caller to save to disk.
        """
        # A file's ctime must always increase, even if the clock of the writing node is behind.
        for ident, before in changes.previous:
            if before is not None and len(self._replaced) < REPLACED_MAX:
                self._replaced[ident, before.version] = self.of(before)
            if changes.entries[ident] is None:
                self._by_ident.pop(ident, None)
            else:
                ctime_ns = time_ns if before is None else max(time_ns, self.of(before) + 1)
                self._by_ident[ident] = unwritten[ident] = ctime_ns

    def committed(self, changes: Stored, *, is_last: bool) -> None:
        """Forget the entries that `changes` replaced. `is_last` says that no later change has been applied."""
        if is_last:
            self._replaced.clear()
            return
        for ident, before in changes.previous:
            if before is not None:
                self._replaced.pop((ident, before.version), None)

    def sweep(self, exists: Callable[[int], object]) -> Iterator[None]:
        """Forget the entries that large removals have left here. Yield after each slice of the work."""
        idents = list(self._by_ident)
        for start in range(0, len(idents), SLICE_ENTRIES):
            for ident in idents[start : start + SLICE_ENTRIES]:
                if not exists(ident):
                    self._by_ident.pop(ident, None)
            yield None
        # A dict keeps its table when entries leave it.
        self._by_ident = dict(self._by_ident)
