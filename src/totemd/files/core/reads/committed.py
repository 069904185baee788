"""The committed state, which is all that clients may see ([FIL-26]).

A replica applies an operation before it is committed, and may have to undo it. The view is the applied state with an
overlay: the committed value of everything that has changed since. It costs memory only for the changes in flight.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from totemd.files.core.entry import ROOT, Entry, split
from totemd.files.core.leased_files import LEASED, token_from
from totemd.files.core.locks import STORED, Lock, lock_from
from totemd.files.core.reads.hidden import HiddenEntries
from totemd.files.core.state import State, Stored
from totemd.files.core.tree import Tree, TreeQueries
from totemd.files.core.writes.removal import Removal
from totemd.record import record
from totemd.wire.epochs import epoch_of

# While nothing commits, as with full disks, the changes are merged beyond these limits, and lose their events.
QUEUED_BYTES_MAX: Final = 128 * 1024 * 1024
ENTRY_COST_BYTES: Final = 1000

ANY_DEPTH: Final = 1000


@record
class Scope:
    """What a read depends on: `path` below the entry `ident`, the directories above it, and `depth` levels below it."""

    ident: int
    path: str
    """Empty, or names that each begin with a slash."""
    depth: int


LOCKS: Final = Scope(0, "", 0)
"""The scope of a read of the locks."""


def scope_of(target: str | int, name: str | None, depth: int) -> Scope:
    """Return the scope of a read of `target`, or of `name` in it. Raise FileError if the path is invalid."""
    below = "" if name is None else f"/{name}"
    if isinstance(target, int):
        return Scope(target, below, depth)
    return Scope(ROOT, "".join([f"/{one}" for one in split(target)]) + below, depth)


@record
class Overlay:
    """Turns a later state back into the one at the committed `version`. None stands for what did not exist."""

    version: int
    entries: Mapping[int, Entry | None]
    items: Mapping[str, bytes | None]


@record
class Uncommitted:
    changes: Stored
    is_own: bool
    cost_bytes: int


class CommittedTree(TreeQueries):
    """The file tree as of the committed version."""

    def __init__(self, applied: Tree) -> None:
        self.overlay: dict[int, Entry | None] = {}
        self.removals: list[Removal] = []
        """The large removals that are not committed. Their entries lie beneath the overlay."""
        self._applied = applied
        self._overlaid_names: dict[int, dict[str, Entry]] = {}

    def get(self, ident: int) -> Entry | None:
        """Return the entry with this ident, or None."""
        return self.overlay[ident] if ident in self.overlay else self._beneath(ident)

    def _beneath(self, ident: int) -> Entry | None:
        entry = self._applied.get(ident)
        for removal in self.removals:
            entry = entry or self._applied.removed_by(removal, ident)
        return entry

    def _names_beneath(self, directory: int) -> Mapping[str, Entry]:
        for removal in self.removals:
            if directory in removal.listings:
                return removal.listings[directory].entries
        return self._applied.names_in(directory)

    def child(self, directory: int, name: str) -> int:
        """Return the ident of a directory's entry; 0 if there is none."""
        names = self._overlaid_names.get(directory)
        if names is not None and name in names:
            return names[name].ident
        entry = self._names_beneath(directory).get(name)
        return 0 if entry is None or entry.ident in self.overlay else entry.ident

    def names_in(self, directory: int) -> Mapping[str, Entry]:
        """Return a directory's entries, by name."""
        names = self._names_beneath(directory)
        if not self.overlay:
            return names
        kept = {name: entry for name, entry in names.items() if entry.ident not in self.overlay}
        kept.update(self._overlaid_names.get(directory, {}))
        return kept

    def entries(self) -> Iterator[Entry]:
        """Yield all entries, in arbitrary order."""
        yield from (entry for entry in self._applied.entries() if entry.ident not in self.overlay)
        for removal in self.removals:
            yield from [one for one in removal.entries() if one.ident not in self.overlay]
        yield from (entry for entry in self.overlay.values() if entry is not None)

    def usage(self) -> tuple[int, int]:
        """Return the number of entries, and the size of their contents."""
        count, size_bytes = self._applied.count, self._applied.bytes
        for removal in self.removals:
            count, size_bytes = count + removal.count, size_bytes + removal.bytes
        for ident, shown in self.overlay.items():
            for entry, sign in ((shown, 1), (self._beneath(ident), -1)):
                if entry is not None:
                    count, size_bytes = count + sign, size_bytes + sign * len(entry.data)
        return count, size_bytes

    def show(self, ident: int, entry: Entry | None) -> None:
        """Show `entry` in place of the applied one."""
        self.reveal(ident)
        self.overlay[ident] = entry
        if entry is not None and ident != ROOT:
            self._overlaid_names.setdefault(entry.parent, {})[entry.name] = entry

    def reveal(self, ident: int) -> None:
        """Show the applied entry again."""
        entry = self.overlay.pop(ident, None)
        names = None if entry is None else self._overlaid_names.get(entry.parent)
        # Within one change, another entry may already have taken the name.
        if entry is not None and names is not None and names.get(entry.name) is entry:
            del names[entry.name]
            if not names:
                del self._overlaid_names[entry.parent]


class CommittedView:
    """The files and locks of `state` as of `version`, the newest that this replica knows to be committed."""

    def __init__(self, state: State, saved: Overlay | None = None) -> None:
        """`saved` is the overlay that was stored with `state`. Without one, all of `state` counts as committed."""
        self.version = state.version
        self.tree = CommittedTree(state.tree)
        self.queued_bytes_max = QUEUED_BYTES_MAX
        self._state = state
        self._items: dict[str, bytes | None] = {}
        self._queue: deque[Uncommitted] = deque()
        self._queued_bytes = 0
        # The version of the last uncommitted change to each entry and item of the overlay.
        self._entry_versions: dict[int, int] = {}
        self._item_versions: dict[str, int] = {}
        if saved is not None and saved.version < state.version:
            self.version = saved.version
            previous, items = tuple(saved.entries.items()), tuple(saved.items.items())
            self.applied(Stored(state.version, {}, {}, previous=previous, is_transfer=True, previous_items=items))

    # Queries

    @property
    def is_current(self) -> bool:
        """Whether everything that was applied is committed."""
        return not self._queue

    @property
    def is_far_behind(self) -> bool:
        """Whether a state transfer, or other changes that can only be shown together, are still hidden."""
        return bool(self._queue) and self._queue[0].changes.is_transfer

    def locks(self) -> Mapping[str, Lock]:
        """Return the held locks, by name."""
        locks = dict(self._state.locks.all())
        for key, value in self._items.items():
            if key.startswith(STORED):
                locks.pop(key.removeprefix(STORED), None)
                if value is not None:
                    locks[key.removeprefix(STORED)] = lock_from(value)
        return locks

    def lease_of(self, entry: Entry) -> int:
        """Return the token of the lock that a file vanishes with; 0 if there is none."""
        if self._items and (key := f"{LEASED}{entry.ident}") in self._items:
            return token_from(self._items[key])
        return self._state.leased.tokens.get(entry.ident, 0)

    def overlay_for(self, version: int) -> Overlay:
        """Return what must be stored with the state at `version`. No state transfer may have been committed since."""
        if version <= self.version:
            return Overlay(version, {}, {})
        changed, removals = dict(self.tree.overlay), tuple(self.tree.removals)
        return Overlay(self.version, HiddenEntries(changed, removals) if removals else changed, dict(self._items))

    def newest_change(self, scope: Scope, upto: int, *, with_own: bool) -> int:
        """Return the version of the last uncommitted change up to `upto` that may affect `scope`, or 0.

        Without `with_own`, this store's changes count only if another store's follows, which may depend on them.
        """
        if not self._queue:
            return 0
        if scope.ident > ROOT:
            scope = self._from_root(scope)
        for one in reversed(self._queue):
            changes = one.changes
            if changes.is_transfer:
                # A merged change may contain earlier versions.
                return changes.version if (changes.items if scope is LOCKS else changes.entries) else 0
            if changes.version <= upto:
                with_own = with_own or not one.is_own
                if with_own and _affects(changes, scope):
                    return changes.version
        return 0

    def _from_root(self, scope: Scope) -> Scope:
        entry = self.tree.get(scope.ident)
        if entry is None or any(event.to for one in self._queue for event in one.changes.events):
            return Scope(ROOT, "", ANY_DEPTH)
        return Scope(ROOT, self.tree.path_of(entry) + scope.path, scope.depth)

    def has_own_change(self, upto: int) -> bool:
        """Return whether this store submitted an uncommitted change up to `upto` that readers can see."""
        for one in self._queue:
            if one.changes.version > upto:
                break
            if one.is_own and (one.changes.events or one.changes.previous_items):
                return True
        return False

    # Inputs

    def applied(self, changes: Stored, *, is_own: bool = False) -> None:
        """Hide changes that were just applied to the state, until they are committed."""
        assert changes.version == self._state.version
        if changes.removal is not None:
            self.tree.removals.append(changes.removal)
        elif changes.is_transfer:
            # The transfer may have brought these entries back.
            self._overlay_removals()
        for ident, entry in changes.previous:
            if ident not in self._entry_versions:
                self.tree.show(ident, entry)
            self._entry_versions[ident] = changes.version
        for key, value in changes.previous_items:
            self._items.setdefault(key, value)
            self._item_versions[key] = changes.version
        cost_bytes = ENTRY_COST_BYTES
        for entry in changes.entries.values():
            # Removals are free: their entries were in memory anyway.
            if entry is not None:
                cost_bytes += ENTRY_COST_BYTES + len(entry.data)
        self._queue.append(Uncommitted(changes, is_own, cost_bytes))
        self._queued_bytes += cost_bytes
        # A transfer may have undone the changes before it, which must then never be shown.
        if changes.is_transfer or self._queued_bytes > self.queued_bytes_max:
            self._merge()

    def _overlay_removals(self) -> None:
        while self.tree.removals:
            for entry in self.tree.removals.pop().entries():
                if entry.ident not in self._entry_versions:
                    self.tree.show(entry.ident, entry)
                self._entry_versions[entry.ident] = self._state.version

    def _merge(self) -> None:
        self._overlay_removals()
        state = self._state
        entries = {ident: state.tree.get(ident) for ident in self._entry_versions}
        items = {key: state.item(key) for key in self._item_versions}
        self._queue = deque([Uncommitted(Stored(state.version, entries, items, is_transfer=True), False, 0)])
        self._queued_bytes = 0

    def commit(self, version: int, publish: Callable[[Stored], None]) -> None:
        """Show the changes up to `version`, one by one, and pass each to `publish`."""
        while self._queue and self._queue[0].changes.version <= version:
            one = self._queue.popleft()
            changes = one.changes
            self._queued_bytes -= one.cost_bytes
            self.version = changes.version
            for ident, entry in changes.entries.items():
                if self._entry_versions.get(ident, 0) > changes.version:
                    self.tree.show(ident, entry)
                else:
                    self._entry_versions.pop(ident, None)
                    self.tree.reveal(ident)
            if changes.removal is not None:
                self.tree.removals.remove(changes.removal)
            elif changes.is_transfer:
                # A dict keeps its table when entries leave it.
                self.tree.overlay, self._entry_versions = dict(self.tree.overlay), dict(self._entry_versions)
            if self._items:
                self._commit_items(changes)
            publish(changes)
        assert self._queue or not (self.tree.overlay or self.tree.removals or self._items or self._queued_bytes)

    def _commit_items(self, changes: Stored) -> None:
        for key, value in changes.items.items():
            if self._item_versions.get(key, 0) > changes.version:
                self._items[key] = value
            elif key in self._items:
                del self._items[key], self._item_versions[key]

    def restore(self, committed: int) -> None:
        """After a restart, show the changes up to a commit point that was saved apart from the state."""
        # A later epoch may have begun with a state transfer that did not reach the disk.
        if epoch_of(committed) <= self._state.version:
            self.commit(committed, lambda changes: None)


def _affects(changes: Stored, scope: Scope) -> bool:
    if scope is LOCKS:
        return bool(changes.previous_items)
    return any(
        _is_near(event.path, scope) or (event.to != "" and _is_near(event.to, scope)) for event in changes.events
    )


def _is_near(changed: str, scope: Scope) -> bool:
    changed, read = changed.rstrip("/") + "/", scope.path + "/"
    return read.startswith(changed) or (
        changed.startswith(read) and changed.count("/") - read.count("/") <= scope.depth
    )
