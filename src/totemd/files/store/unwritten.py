"""Collects file changes in memory until they are written to disk, including the older versions for the file history."""

from collections import deque
from typing import Final

from totemd.files.core.effects import OperationRecord, Promise, Store
from totemd.files.core.entry import DIRECTORY, Entry
from totemd.files.core.reads.committed import Overlay
from totemd.files.store.change_times import ChangeTimes
from totemd.record import record

# If the disk is stuck and the limit is exceeded, the oldest versions are dropped. The single largest transaction does
# not count towards the limit.
REPLACED_BYTES_MAX: Final = 64 * 1024 * 1024
"""How much memory the old contents of overwritten or deleted files may use while they wait to be saved."""

OLD_COST_BYTES: Final = 200
"""The estimated bookkeeping bytes for each old copy of a file. Size limits add this to the content's size."""

CAUSES_BYTES_MAX: Final = 4 * 1024 * 1024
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
    """The new versions of the changed files and links."""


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
        self.causes: list[OperationRecord] | None = []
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

    def add(self, effect: Store | Promise, now_ns: int, ctimes: ChangeTimes | None = None) -> None:
        """Add the change `effect` to this batch of pending disk writes, and update the changed files' ctimes."""
        if isinstance(effect, Promise):
            self.promise, self.causes = effect, None
            return
        changes, cause = effect.changes, effect.cause
        self.version = changes.version
        self.entries.update(changes.entries)
        self.items.update(changes.items)
        # The operations that waited for a state transfer follow it at once.
        self._is_late = self._is_late or changes.is_transfer
        if changes.previous:
            replaced, previous = changes.replaced, changes.previous
            if changes.leased:
                # A restore would bring such a file back without its lease.
                self.unkept_bytes += sum(len(one.data) + OLD_COST_BYTES for _, one in replaced)
                replaced = tuple((path, one) for path, one in replaced if one.ident not in changes.leased)
                previous = tuple((ident, one) for ident, one in previous if ident not in changes.leased)
            cost = OLD_COST_BYTES * len(previous)
            for _, entry in replaced:
                cost += len(entry.data)
            if previous:
                after = [changes.entries.get(ident) for ident, _ in previous]
                written = tuple([one.version for one in after if one is not None and one.kind != DIRECTORY])
                self._keep(
                    Applied(now_ns, changes.version, replaced, previous, self._is_late, cost, changes.author, written)
                )
            if ctimes is not None:
                # The writer's time is the same on all replicas, and after a replay of the journal.
                ctimes.advance(changes, now_ns if cause is None else cause.time_ns, self.ctimes)
        if self.causes is not None:
            if cause is None or self.causes_bytes > CAUSES_BYTES_MAX:
                self.causes = None
            else:
                self.causes.append(cause)
                self.causes_bytes += len(cause.operation)

    def follow(self, later: "Unwritten") -> None:
        """Merge `later`, a newer batch of file changes that await writing to disk, into this batch."""
        self.promise = later.promise or self.promise
        if later.version is not None:
            self.version, self.overlay = later.version, later.overlay
        self.undone += later.undone
        self.unkept_bytes += later.unkept_bytes
        self.digest = later.digest or self.digest
        self.entries.update(later.entries)
        self.ctimes.update(later.ctimes)
        self.items.update(later.items)
        if later.dropped is not None:
            # One gap covers everything up to there.
            self.changes.clear()
            self.dropped, self.replaced_bytes = later.dropped, 0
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
