"""DRBD's generation identifiers, from which two disks work out which of them has the newer data."""

from typing import Final, NamedTuple

SPLIT_BRAIN: Final = 100


class Generations(NamedTuple):
    """The four UUIDs in a disk's metadata."""

    current: int
    bitmap: int = 0
    """The generation since which changes are tracked for the peer; 0 if the peer is not known to be behind."""
    previous: int = 0
    oldest: int = 0

    def with_bitmap(self, bitmap: int) -> Generations:
        """Replace the bitmap's generation, and move the old one into the history."""
        history = (self.bitmap, self.previous) if self.bitmap else self[2:]
        return Generations(self.current, bitmap, *history)

    def corrected(self, peer: Generations) -> Generations:
        """Return the identifiers of a sync source, once it learns that a resync's first or last packet was lost."""
        if self.bitmap and peer == self.with_bitmap(0):
            return peer
        if peer.current == self.previous == self.bitmap - 1:
            return Generations(self.current, self.previous, self.oldest, self.oldest)
        return self

    def compare(self, peer: Generations) -> int:
        """Return 1 if this disk is newer, -1 if it is older, 0 if the generation is the same, or SPLIT_BRAIN."""
        if self.current == peer.current:
            return bool(self.bitmap) - bool(peer.bitmap)
        if self.current in peer:
            return -1
        return 1 if peer.current in self else SPLIT_BRAIN
