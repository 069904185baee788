"""The ctime of each entry: the time of its last change. Unlike the mtime, users cannot set it."""

from totemd.files.core.entry import Entry
from totemd.files.core.state import Stored


class ChangeTimes:
    """At most one ctime for each existing entry. The times are local to a replica, not part of the replicated state."""

    __slots__ = ("_by_ident", "_unrecorded_ns")

    def __init__(self, by_ident: dict[int, int], unrecorded_ns: int) -> None:
        """Start with the ctimes in `by_ident`, keyed by entry id.

        `unrecorded_ns` is the ctime reported for entries that were last changed by a release that recorded no ctimes.
        """
        self._by_ident = by_ident
        self._unrecorded_ns = unrecorded_ns

    def of(self, entry: Entry) -> int:
        """Return the ctime of a current entry, in nanoseconds since the epoch."""
        return self._by_ident.get(entry.ident, self._unrecorded_ns)

    def advance(self, changes: Stored, time_ns: int, unwritten: dict[int, int]) -> None:
        """Update the ctimes of the entries changed at `time_ns`, and also put them in `unwritten`, to be saved to disk.

        Every change of an entry increases its ctime, even if the clock of the writing node is behind.
        """
        for ident, before in changes.previous:
            if changes.entries[ident] is None:
                self._by_ident.pop(ident, None)
            else:
                ctime_ns = time_ns if before is None else max(time_ns, self.of(before) + 1)
                self._by_ident[ident] = unwritten[ident] = ctime_ns
