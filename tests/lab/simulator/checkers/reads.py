"""Checks every read and event of the shared files against what the replicas have applied and acknowledged."""

from collections.abc import Callable, Mapping
from typing import Final

from totemd.files.core.entry import ROOT
from totemd.files.core.locks import Lock
from totemd.files.core.reads.committed import CommittedView
from totemd.files.core.state import State, Stored
from totemd.files.core.tree import TreeQueries
from totemd.wire.epochs import epoch_of

LEASED_PREFIX: Final = b"lease "
"""Simulated clients write this and the token into a leased file."""

type Listing = Mapping[str, int]
"""The version of each path, and the token of each lock."""


def _listing(tree: TreeQueries, locks: Mapping[str, Lock]) -> Listing:
    found = {tree.path_of(entry): entry.version for entry in tree.below(tree.at(ROOT))}
    return found | {f"lock {name}": lock.token for name, lock in locks.items()}


class ReadChecker:
    """Compares what each store shows with the applied state that had the same version."""

    def __init__(self, violated: Callable[[str, str, str], None]) -> None:
        self._violated = violated
        self._listings: dict[int, Listing] = {0: _listing(State().tree, {})}
        self._predecessors: dict[int, int] = {}
        self._shown: dict[int, int] = {}
        """The first node that showed each version."""
        self.newest = 0
        """The newest version that any store has shown."""
        self.reads = 0
        self.waits = 0

    def applied(self, state: State, before: int) -> None:
        """Record a state that a replica has reached from the version `before`, by a single operation."""
        if state.version in self._listings:
            return
        self._listings[state.version] = _listing(state.tree, state.locks.all())
        self._predecessors[state.version] = before
        tokens = {lock.token for lock in state.locks.all().values()}
        for entry in state.tree.below(state.tree.at(ROOT)):
            if entry.data.startswith(LEASED_PREFIX) and int(entry.data.removeprefix(LEASED_PREFIX)) not in tokens:
                self._violated("leased files vanish", "FIL-29", f"{state.tree.path_of(entry)} has outlived its lock")

    def shows(self, nodeid: int, view: CommittedView) -> None:
        """Check all that a client could read on a node now."""
        self._shown.setdefault(view.version, nodeid)
        self.newest = max(self.newest, view.version)
        if _listing(view.tree, view.locks()) != self._listings.get(view.version):
            self.not_committed(f"node {nodeid} shows other files or locks than version {view.version} had")

    def published(self, nodeid: int, changes: Stored, before: int) -> None:
        """Check that watchers, who had seen the version `before`, miss no change and get none that was undone."""
        if not changes.is_transfer and before != changes.version and before != self._predecessors[changes.version]:
            self.not_committed(f"node {nodeid} announced version {changes.version} directly after {before}")

    def read(self, nodeid: int, view: CommittedView, path: str, floor: int, *, is_consistent: bool) -> None:
        """Check that a read of `path` shows what it was at the version `floor`, or something newer."""
        self.reads += 1
        if view.version < floor and self._listings[view.version].get(path) != self._listings[floor].get(path):
            text = f"a read on node {nodeid} shows {path} as of version {view.version}, and misses version {floor}"
            self._violated("reads are current", "FIL-28" if is_consistent else "FIL-27", text)

    def give_up(self, has_survived: Callable[[int], bool]) -> None:
        """Accept that the other versions that were shown are lost."""
        self._shown = {version: nodeid for version, nodeid in self._shown.items() if has_survived(version)}
        self.newest = max(self._shown, default=0)

    def check(self, has_survived: Callable[[int], bool]) -> None:
        """Check at the end that no version that was shown has been undone."""
        for version, nodeid in self._shown.items():
            # The replicas do not remember an epoch without operations.
            last = version
            while last and last == epoch_of(last):
                last = self._predecessors[last]
            if not has_survived(last):
                self.not_committed(f"node {nodeid} showed version {version}, which was undone")
                return

    def not_committed(self, text: str) -> None:
        """Report that a client could see something that is not committed."""
        self._violated("reads are committed", "FIL-26", text)
