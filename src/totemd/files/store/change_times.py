"""Tracks the ctime (time of last change) of each shared file and directory. Users cannot set a ctime."""

from totemd.files.core.entry import Entry
from totemd.files.core.state import Stored


class ChangeTimes:
    """The ctime (time of last change) of each file and directory. Each node keeps its own; they are not replicated."""

    __slots__ = ("_by_ident", "_unrecorded_ns")

    def __init__(self, by_ident: dict[int, int], unrecorded_ns: int) -> None:
        """Create the table of ctimes from `by_ident`, which maps entry ids to nanoseconds.

        `unrecorded_ns` is the fallback for files last changed under an older totemd release, which saved no ctimes.
        """
        self._by_ident = by_ident
        self._unrecorded_ns = unrecorded_ns

    def of(self, entry: Entry) -> int:
        """Return the ctime of an existing file or directory, in nanoseconds since the epoch."""
        return self._by_ident.get(entry.ident, self._unrecorded_ns)

    def advance(self, changes: Stored, time_ns: int, unwritten: dict[int, int]) -> None:
        """Set the ctime (as in stat(2)) of each file modified by `changes` to at least `time_ns`.

        The new ctimes are also added to `unwritten`, keyed by file id, for the caller to save to disk.
        """
        # A file's ctime must always increase, even if the clock of the writing node is behind.
        for ident, before in changes.previous:
            if changes.entries[ident] is None:
                self._by_ident.pop(ident, None)
            else:
                ctime_ns = time_ns if before is None else max(time_ns, self.of(before) + 1)
                self._by_ident[ident] = unwritten[ident] = ctime_ns
