"""Answers `files_usage`: who uses the space below a directory."""

from collections.abc import Mapping
from heapq import nlargest
from typing import Final

import trio

from totemd.files.core.entry import DIRECTORY, Entry, Names
from totemd.files.core.rights import READ, SEARCH, Caller, may
from totemd.files.core.totals import Amount
from totemd.files.core.tree import SLICE_ENTRIES, Limits, TreeQueries

ROWS_MAX: Final = 200
"""This many of the longest paths fit into a reply."""

_TURNS: Final = trio.lowlevel.RunVar[dict[bool, trio.Lock]]("turns")


def turn_of(caller: Caller) -> trio.Lock:
    """Return the lock under which a caller counts, so that many requests do not slow the store down, nor root's."""
    try:
        turns = _TURNS.get()
    except LookupError:
        turns = {True: trio.Lock(), False: trio.Lock()}
        _TURNS.set(turns)
    return turns[caller.is_root]


class Census:
    """Counts a subtree in slices. What changes meanwhile may be counted in its old or new state, or not at all."""

    def __init__(self, tree: TreeQueries, caller: Caller) -> None:
        self._tree = tree
        self._caller = caller
        self._visited = 0
        self._seen: set[int] = set()
        """The directories so far. One that is moved meanwhile must not count twice."""
        self.directories: dict[Names, Amount] = {}
        self.owners: dict[str, list[int]] = {}

    async def count(self, directory: Entry, names: Names, levels: int) -> Amount:
        """Return what lies below `directory`, and note its subdirectories down to `levels` below it."""
        if not may(self._caller, directory, READ | SEARCH):
            # Its size counts, but the names in it stay hidden ([FIL-14]).
            levels = 0
        size_bytes = 0
        entries = 0
        for entry in list(self._tree.names_in(directory.ident).values()):
            self._visited += 1
            if self._visited % SLICE_ENTRIES == 0:
                await trio.lowlevel.checkpoint()
            size_bytes += len(entry.data)
            entries += 1
            owned = self.owners.setdefault(entry.owner, [0, 0])
            owned[0] += len(entry.data)
            owned[1] += 1
            if entry.kind == DIRECTORY and entry.ident not in self._seen:
                self._seen.add(entry.ident)
                path = (*names, entry.name)
                below = await self.count(entry, path, levels - 1)
                size_bytes += below.bytes
                entries += below.entries
                if levels > 0:
                    self.directories[path] = below
        return Amount(size_bytes, entries)


def _largest[K](amounts: Mapping[K, Amount], limits: Limits) -> list[tuple[K, Amount]]:
    """Return the rows that take the largest share of either limit."""

    def share(row: tuple[K, Amount]) -> float:
        return max(row[1].bytes / limits.total_bytes, row[1].entries / limits.entries)

    return nlargest(ROWS_MAX, amounts.items(), key=share)


async def usage_below(
    tree: TreeQueries, top: Entry, caller: Caller, depth: int, limits: Limits, quotas: Mapping[Names, Amount]
) -> dict[str, object]:
    """Return the reply to `files_usage`."""

    def row(names: Names, amount: Amount) -> dict[str, object]:
        quota = quotas.get(names, Amount())
        return {
            "path": "/" + "/".join(names),
            "bytes": amount.bytes,
            "entries": amount.entries,
            "quota_bytes": quota.bytes,
            "quota_entries": quota.entries,
        }

    census = Census(tree, caller)
    top_names = tree.names_of(top)
    async with turn_of(caller):
        total = await census.count(top, top_names, depth)
    owners = {name: Amount(*owned) for name, owned in census.owners.items()}
    return {
        "total": row(top_names, total),
        "directories": [row(names, amount) for names, amount in _largest(census.directories, limits)],
        "owners": [{"owner": name, **amount._asdict()} for name, amount in _largest(owners, limits)],
        "is_cut": max(len(census.directories), len(owners)) > ROWS_MAX,
    }
