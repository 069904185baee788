"""Large subtrees that were removed without visiting their files ([FIL-35]).

Each directory keeps the totals of its entries, so unlinking a subtree yields the tree's new digest and size at once.
Whoever needs the single entries reads them from the `Removal` later, in slices or in a thread.
"""

from collections.abc import Iterator
from typing import Final

from totemd.files.core.entry import DIRECTORY, LINK, Entry


class Listing:
    """The entries of one directory by name, and their totals."""

    __slots__ = ("bytes", "digest", "directories", "entries", "links")

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}
        self.digest = 0
        self.bytes = 0
        self.directories = 0
        self.links = 0

    def account(self, entry: Entry, digest: int, sign: int) -> None:
        """Add an entry to the totals, or with `sign` -1 take it out."""
        self.digest ^= digest
        self.bytes += sign * len(entry.data)
        if entry.kind == DIRECTORY:
            self.directories += sign
        elif entry.kind == LINK:
            self.links += sign

    def copy(self) -> Listing:
        other = Listing()
        other.entries, other.digest, other.bytes = self.entries.copy(), self.digest, self.bytes
        other.directories, other.links = self.directories, self.links
        return other

    def subdirectories(self) -> list[Entry]:
        """Return the entries that are directories."""
        return [entry for entry in self.entries.values() if entry.kind == DIRECTORY] if self.directories else []


class Removal:
    """The entries that one operation removed with their directories, and did not otherwise change.

    After that operation only `swept` changes, so any thread may call the methods.
    """

    def __init__(self) -> None:
        self.listings: Final[dict[int, Listing]] = {}
        self.tops: Final[dict[int, str]] = {}
        """The former paths of the directories in `listings` that are not themselves among the entries."""
        self.count = 0
        self.bytes = 0
        self.swept: Final[dict[int, Entry]] = {}
        """The entries that have left the tree's buckets. Readers need them until the removal is committed."""

    def entries(self) -> Iterator[Entry]:
        """Yield the entries, in arbitrary order."""
        for listing in self.listings.values():
            yield from listing.entries.values()

    def with_paths(self) -> Iterator[tuple[str, Entry]]:
        """Yield the entries with their former paths, parents first."""
        waiting = list(self.tops.items())
        while waiting:
            directory, above = waiting.pop()
            for entry in self.listings[directory].entries.values():
                path = f"{above}/{entry.name}"
                yield path, entry
                if entry.ident in self.listings:
                    waiting.append((entry.ident, path))
