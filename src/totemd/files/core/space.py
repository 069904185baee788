"""Decides whether a change fits: the limits, the cluster's reserved rooms beyond them, and quotas ([FIL-44], [FIL-45]).

This applies from RULES_OF_ROOMS on (rules.py). It needs no state of its own: everything follows from the tree.
"""

from collections.abc import Mapping
from typing import Final

from totemd.files.core.entry import Names, split
from totemd.files.core.errors import FileError
from totemd.files.core.operations import Change
from totemd.files.core.rights import targets_of
from totemd.files.core.steps import MakeLink, Put, Remove, Rename, Step
from totemd.files.core.totals import Amount, is_root_only
from totemd.files.core.tree import Tree
from totemd.files.reserved import ROOMS, RUNS

_ROOMS: Final = {split(room.path): Amount(room.bytes, room.entries) for room in ROOMS}
_RUNS: Final = split(RUNS)


def own_records(tree: Tree) -> dict[Names, Amount]:
    """Return how much each room holds. Only what no user but root can write counts, so nobody else can fill a room."""
    used: dict[Names, Amount] = {}
    for names in _ROOMS:
        used[names] = _roots_in(tree, names)
    # Outer rooms come first in the table, so this subtracts an inner room while it still includes its own inner ones.
    for names in _ROOMS:
        if names[:-1] in used:
            used[names[:-1]] = used[names[:-1]].minus(used[names])
    return used


def _roots_in(tree: Tree, names: Names) -> Amount:
    """Return how much a room holds together with its inner ones."""
    way = list(tree.way(names))
    if len(way) < len(names) or not all(map(is_root_only, way[1:])):
        return Amount()
    directory = way[-1].ident
    if names == _RUNS:
        return tree.totals.runs_in(tree, directory)
    entry = tree.get(tree.child(directory, names[-1]))
    if entry is None:
        return Amount()
    total = tree.totals.of(tree, entry)
    return Amount(total.root_bytes, total.root_entries)


def used_below(tree: Tree, names: Names) -> Amount:
    """Return what counts against a quota of this directory."""
    entry = tree.find("/".join(names))
    if entry is None:
        return Amount()
    total = tree.totals.of(tree, entry)
    return Amount(total.bytes, total.entries - 1)


class SpaceCheck:
    """Judges one change by what the tree holds before and after it."""

    def __init__(self, tree: Tree, quotas: Mapping[Names, Amount], change: Change) -> None:
        self._tree = tree
        self._quotas = quotas
        self._before = Amount(tree.bytes, tree.count)
        self._rooms_before: dict[Names, Amount] | None = None
        """None if the change cannot end beyond the limits."""
        self._directories_before: dict[Names, Amount] = {}
        """The earlier usage of the directories with a quota that the steps so far have touched."""
        if self._may_exceed_limits(change):
            self._rooms_before = own_records(tree)

    def _may_exceed_limits(self, change: Change) -> bool:
        tree = self._tree
        most_bytes = tree.bytes
        for step in change.steps:
            if isinstance(step, Put):
                most_bytes += len(step.data)
            elif isinstance(step, MakeLink):
                most_bytes += len(step.to.encode())
        return most_bytes > tree.limits.total_bytes or tree.count + len(change.steps) > tree.limits.entries

    def expect(self, step: Step) -> None:
        """Call this before each step is applied."""
        if not self._quotas:
            return
        # Removals count too, or a directory beyond its quota could not replace an entry.
        for target in targets_of(step):
            names = self._names(target)
            affected = [names[:length] for length in range(1, len(names) + 1)]
            if isinstance(step, (Remove, Rename)):
                affected += [directory for directory in self._quotas if directory[: len(names)] == names]
            for directory in affected:
                if directory in self._quotas and directory not in self._directories_before:
                    self._directories_before[directory] = used_below(self._tree, directory)

    def _names(self, target: str | int) -> Names:
        if isinstance(target, str):
            return split(target)
        entry = self._tree.get(target)
        return () if entry is None else self._tree.names_of(entry)

    def finish(self) -> None:
        """Raise FileError if the applied steps have taken space that they may not have."""
        for directory, before in self._directories_before.items():
            self._check_quota(directory, before)
        if self._rooms_before is not None:
            self._check_limits(self._rooms_before)

    def _check_quota(self, directory: Names, before: Amount) -> None:
        after = used_below(self._tree, directory)
        for unit, was, now, most in zip(Amount._fields, before, after, self._quotas[directory], strict=True):
            if most and now > max(most, was):
                raise FileError(
                    "full",
                    f"/{'/'.join(directory)} would hold {now} {unit}, but its quota is {most}: "
                    "remove files, or see `totemctl files quota`",
                )

    def _check_limits(self, rooms_before: Mapping[Names, Amount]) -> None:
        tree = self._tree
        limits = Amount(tree.limits.total_bytes, tree.limits.entries)
        after = Amount(tree.bytes, tree.count)
        rooms = own_records(tree)
        for index, unit in enumerate(Amount._fields):
            if after[index] <= limits[index]:
                continue
            growth = after[index] - self._before[index]
            overflows = False
            for names, used in rooms.items():
                was = rooms_before[names][index]
                growth -= used[index] - was
                overflows = overflows or used[index] > max(was, _ROOMS[names][index])
            # What leaves a room, or is handed to a user, counts as growth outside the rooms.
            if growth > 0 or overflows:
                raise FileError(
                    "full",
                    f"the shared files would hold {after[index]} {unit}, but the limit is {limits[index]}: "
                    "see `totemctl files du`, and remove files or raise the limit with `totemctl files limits`",
                )
