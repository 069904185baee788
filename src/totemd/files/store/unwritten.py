"""Collects file changes in memory until they are written to disk, including the older versions for the file history."""

from collections import deque
from collections.abc import Collection, Iterator
from typing import Final

from totemd.files.core.effects import OperationRecord, Promise, Store
from totemd.files.core.entry import DIRECTORY, Entry
from totemd.files.core.reads.committed import Overlay
from totemd.files.core.state import Stored
from totemd.files.core.writes.removal import Removal
from totemd.files.store.change_times import ChangeTimes
from totemd.files.store.journal import EpochStart
from totemd.record import record

# If the disk is stuck and the limit is exceeded, the oldest versions are dropped. The single largest transaction does
# not count towards the limit.
REPLACED_BYTES_MAX: Final = 64 * 1024 * 1024
"""How much memory the old contents of overwritten or deleted files may use while they wait to be saved."""

OLD_COST_BYTES: Final = 200
"""The estimated bookkeeping bytes for each old copy of a file. Size limits add this to the content's size."""

CAUSES_BYTES_MAX: Final = 8 * 1024 * 1024
"""The size limit, in bytes, for a batch of file operations that is saved as one record of the write-ahead journal.

A batch that keeps growing beyond it skips the journal, and its changes go straight to the SQLite database.
"""


@record
class Applied:
    """The history record of one transaction: when it was applied, and what its files looked like before."""

    time_ns: int
    """The time at which this node applied the file change, by its own clock."""
    version: int
    replaced: tuple[tuple[str, Entry], ...]
    previous: tuple[tuple[int, Entry | None], ...]
    is_late: bool
    """Whether this node learned of the file change only afterwards, while catching up with the other replicas.

    If so, the change really happened before `time_ns`, the time at which this node applied it.
    """
    cost_bytes: int
    author: str = ""
    written: tuple[int, ...] = ()
    """The new versions of the changed files and links, if the author is known."""
    moved: tuple[int, ...] = ()
    """The versions in `replaced` whose content lives on under another path."""
    removal: Removal | None = None
    leased: Collection[int] = ()

    def older_versions(self) -> Iterator[tuple[str, Entry]]:
        """Yield all that was overwritten, moved or removed, with its former path."""
        yield from self.replaced
        if self.removal is not None:
            for pair in self.removal.with_paths():
                if pair[1].ident not in self.leased:
                    yield pair

    def former_entries(self) -> Iterator[Entry]:
        """Yield the entries as they were before the change."""
        for _, entry in self.previous:
            if entry is not None:
                yield entry
        if self.removal is not None:
            for removed in self.removal.entries():
                if removed.ident not in self.leased:
                    yield removed


class Unwritten:
    """Changes to a replica's persistent state that are merged into one batch, to be written to disk together."""

    __slots__ = (
        "_is_late",
        "_largest_bytes",
        "causes",
        "causes_bytes",
        "changes",
        "ctimes",
        "digest",
        "dropped",
        "entries",
        "items",
        "overlay",
        "promise",
        "removals",
        "replaced_bytes",
        "undone",
        "unkept_bytes",
        "version",
    )

    def __init__(self) -> None:
        self.promise: Promise | None = None
        self.version: int | None = None
        """The file system's change counter after this batch; None if the batch does not change the file system."""
        self.digest = b""
        """The checksum of the replica's whole state after this batch of changes; empty if it has not been computed."""
        self.removals: list[tuple[dict[int, Entry | None], Removal]] = []
        """The large removals, each with the entries that changed before it. `entries` changed after the last."""
        self.entries: dict[int, Entry | None] = {}
        self.ctimes: dict[int, int] = {}
        self.items: dict[str, bytes | None] = {}
        self.changes: deque[Applied] = deque()
        self.dropped: tuple[int, int] | None = None
        """The (time in ns, version) of the latest file change whose undo data was discarded; None if none was.

        Undo data waits in memory until it is written to disk. The oldest is discarded if it takes too much room.
        """
        self.replaced_bytes = 0
        """The bytes of memory used by overwritten or deleted file versions that wait to be saved in the file
        history.
        """
        self._largest_bytes = 0
        self._is_late = False
        self.causes: list[OperationRecord | EpochStart] | None = []
        """The file and lock operations that produced this batch of changes, to be saved in the write-ahead journal.

        Replaying them after a crash restores the changes. None if the batch must go straight to the database, as when
        the state was copied from another replica.
        """
        self.causes_bytes = 0
        self.overlay: Overlay | None = None
        """Leads from the state after this batch back to a committed one."""
        self.undone: list[tuple[int, int]] = []
        """The ranges of versions that were discarded without having been shown, as (exclusive, inclusive)."""
        self.unkept_bytes = 0
        """The size of the replaced contents of leased files, which the history does not keep."""

    def __bool__(self) -> bool:
        return self.promise is not None or self.version is not None

    @property
    def size_bytes(self) -> int:
        """An estimate of how much the database has to write."""
        return max(self.causes_bytes, self.replaced_bytes)

    def add(self, effect: Store | Promise, now_ns: int, ctimes: ChangeTimes | None = None) -> None:
        """Add the change `effect` to this batch of pending disk writes, and update the changed files' ctimes."""
        if isinstance(effect, Promise):
            self.promise = effect
            return
        changes, cause = effect.changes, effect.cause
        self.version = changes.version
        self.entries.update(changes.entries)
        if changes.removal is not None:
            self._remove(changes.removal)
        self.items.update(changes.items)
        # The operations that waited for a state transfer follow it at once.
        self._is_late = self._is_late or changes.is_transfer
        if changes.previous:
            self._add_history(changes, now_ns)
            if ctimes is not None:
                # The writer's time is the same on all replicas, and after a replay of the journal.
                ctimes.advance(changes, now_ns if cause is None else cause.time_ns, self.ctimes)
        if self.causes is None or self.causes_bytes > CAUSES_BYTES_MAX:
            self.causes = None
        elif cause is not None:
            self.causes.append(cause)
            self.causes_bytes += len(cause.operation)
        elif changes.is_transfer or changes.entries or not changes.version:
            self.causes = None
        else:
            self.causes.append(EpochStart(changes.version, dict(changes.items)))
            self.causes_bytes += sum(len(value or b"") for value in changes.items.values())

    def _remove(self, removal: Removal) -> None:
        self.removals.append((self.entries, removal))
        self.entries = {}

    def _add_history(self, changes: Stored, now_ns: int) -> None:
        replaced, previous, removal = changes.replaced, changes.previous, changes.removal
        leased: Collection[int] = ()
        if changes.leased:
            # A restore would bring such a file back without its lease.
            leased = set(changes.leased)
            self.unkept_bytes += sum(len(one.data) + OLD_COST_BYTES for _, one in replaced)
            replaced = tuple([pair for pair in replaced if pair[1].ident not in leased])
            previous = tuple([pair for pair in previous if pair[0] not in leased])
        if not previous:
            return
        cost, moved = OLD_COST_BYTES * len(previous), []
        for _, entry in replaced:
            cost += len(entry.data)
            successor = changes.entries.get(entry.ident)
            if successor is not None and successor.data is entry.data:
                moved.append(entry.version)
        if removal is not None:
            cost += removal.bytes + OLD_COST_BYTES * removal.count
        version, author = changes.version, changes.author
        after = [changes.entries.get(ident) for ident, _ in previous] if author else []
        written = tuple([one.version for one in after if one is not None and one.kind != DIRECTORY])
        self._keep(
            Applied(
                now_ns, version, replaced, previous, self._is_late, cost, author, written, tuple(moved), removal, leased
            )
        )

    def follow(self, later: Unwritten) -> None:
        """Merge `later`, a newer batch of file changes that await writing to disk, into this batch."""
        self.promise = later.promise or self.promise
        if later.version is not None:
            self.version, self.overlay = later.version, later.overlay
        self.undone += later.undone
        self.unkept_bytes += later.unkept_bytes
        self.digest = later.digest or self.digest
        self.causes_bytes += later.causes_bytes
        for entries, removal in later.removals:
            self.entries.update(entries)
            self._remove(removal)
        self.entries.update(later.entries)
        self.ctimes.update(later.ctimes)
        self.items.update(later.items)
        if later.dropped is not None:
            # One gap covers everything up to there.
            self.changes.clear()
            self.dropped, self.replaced_bytes = later.dropped, 0
            self._list_removed()
        for change in later.changes:
            self._keep(change)
        self.causes = None

    def _keep(self, change: Applied) -> None:
        self.changes.append(change)
        self.replaced_bytes += change.cost_bytes
        # The largest change, such as a recursive removal, is exempt: its contents were in memory anyway.
        self._largest_bytes = max(self._largest_bytes, change.cost_bytes)
        while self.replaced_bytes > REPLACED_BYTES_MAX + self._largest_bytes:
            oldest = self.changes.popleft()
            self.replaced_bytes -= oldest.cost_bytes
            self.dropped = oldest.time_ns, oldest.version
            self._list_removed()

    def _list_removed(self) -> None:
        """Keep only the idents of large removals, so that a stuck disk does not pin their contents."""
        if self.removals:
            merged: dict[int, Entry | None] = {}
            for entries, removal in self.removals:
                merged.update(entries)
                for entry in removal.entries():
                    merged[entry.ident] = None
            merged.update(self.entries)
            self.entries, self.removals = merged, []
