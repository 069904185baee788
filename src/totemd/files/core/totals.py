"""The size of whole subtrees, without a walk at each change."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple, Protocol

from totemd.files.core.entry import DIRECTORY, FILE, Entry
from totemd.files.reserved import is_run_record


class Amount(NamedTuple):
    """Space in the shared files: bytes of content, and files, directories and links."""

    bytes: int = 0
    entries: int = 0

    def minus(self, other: Amount) -> Amount:
        return Amount(self.bytes - other.bytes, self.entries - other.entries)


def is_root_only(entry: Entry) -> bool:
    """Return whether only root can write to a file or directory."""
    return entry.owner == "root" and not entry.mode & 0o022


class Total:
    """What lies below one directory. `root_*` leaves out what another user can write, and everything below that."""

    __slots__ = ("bytes", "entries", "root_bytes", "root_entries", "runs")

    def __init__(self) -> None:
        self.bytes = 0
        self.entries = 0
        self.root_bytes = 0
        self.root_entries = 0
        self.runs = Amount()
        """Root's files directly in the directory that look like the records of a guest's run."""

    def count_run(self, entry: Entry, sign: int) -> None:
        size = len(entry.data)
        if entry.kind == FILE and is_run_record(entry.name, size) and is_root_only(entry):
            self.runs = Amount(self.runs.bytes + sign * size, self.runs.entries + sign)

    def add(self, other: Total, sign: int, *, is_roots: bool) -> None:
        self.bytes += sign * other.bytes
        self.entries += sign * other.entries
        if is_roots:
            self.root_bytes += sign * other.root_bytes
            self.root_entries += sign * other.root_entries


class Entries(Protocol):
    """The tree. `Totals` keeps no reference to it, because a cycle would delay freeing a replaced tree."""

    def get(self, ident: int) -> Entry | None: ...

    def names_in(self, directory: int) -> Mapping[str, Entry]: ...


class Totals:
    """Remembers the totals of the directories that have been asked for, and keeps them up to date.

    A known directory's subdirectories are known too. The answers depend on the tree alone, not on what is known.
    """

    def __init__(self) -> None:
        self.known: dict[int, Total] = {}

    def _below(self, tree: Entries, directory: int) -> Total:
        total = self.known.get(directory)
        if total is None:
            total = Total()
            for entry in tree.names_in(directory).values():
                total.add(self.of(tree, entry), 1, is_roots=True)
                total.count_run(entry, 1)
            self.known[directory] = total
        return total

    def runs_in(self, tree: Entries, directory: int) -> Amount:
        """Return `Total.runs` of a directory."""
        return self._below(tree, directory).runs

    def of(self, tree: Entries, entry: Entry) -> Total:
        """Return the total of an entry together with its descendants."""
        total = Total()
        total.bytes = len(entry.data)
        total.entries = 1
        is_roots = is_root_only(entry)
        if is_roots:
            total.root_bytes = total.bytes
            total.root_entries = 1
        if entry.kind == DIRECTORY:
            total.add(self._below(tree, entry.ident), 1, is_roots=is_roots)
        return total

    def account(self, tree: Entries, entry: Entry, sign: int) -> None:
        """Note that an entry has been added to its directory, or with `sign` -1 taken out."""
        ident = entry.parent
        if ident not in self.known:
            return
        self.known[ident].count_run(entry, sign)
        change = self.of(tree, entry)
        is_roots = True
        while ident in self.known:
            self.known[ident].add(change, sign, is_roots=is_roots)
            directory = tree.get(ident)
            if directory is None:
                # It is being replaced, and its parent gets the new total when it returns.
                break
            is_roots = is_roots and is_root_only(directory)
            ident = directory.parent

    def forget(self, directories: Iterable[int]) -> None:
        """Drop the totals of directories that have left the tree."""
        for ident in directories:
            self.known.pop(ident, None)
