"""Builds the tree that a state transfer leads to, in slices and beside the tree that is in use."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from totemd.files.core.entry import Entry
from totemd.files.core.tree import Tree


class Replacement:
    """A changed copy of a tree, and the differences as `Stored` lists them. The original must not change meanwhile."""

    def __init__(self, original: Tree) -> None:
        self.tree: Final = original.copy()
        self.entries: Final[dict[int, Entry | None]] = {}
        self.replaced: Final[list[tuple[str, Entry]]] = []
        self.previous: Final[list[tuple[int, Entry | None]]] = []

    def build(self, buckets: Mapping[int, Iterable[Entry]]) -> Iterator[None]:
        """Replace `buckets`, and yield between slices. Raise BadPacket if the result is not a valid tree."""
        tree = self.tree
        for visited, _ in enumerate(tree.replacing(buckets), 1):
            if not visited % tree.slice_entries:
                yield
        touched = iter(tree.touched.items())
        while part := dict(islice(touched, tree.slice_entries)):
            self.entries.update({ident: tree.get(ident) for ident in part})
            self.replaced.extend(tree.replaced(part))
            self.previous.extend(tree.previous(part))
            if len(part) == tree.slice_entries:
                yield
