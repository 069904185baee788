"""The buffer of a ring's messages, indexed by sequence number (protocol/, chapter "Ordering").

A message is kept until every member is known to have it. The buffer spans a fixed range of sequence numbers, because
corosync fails an assertion beyond that range.
"""

from collections.abc import Iterator

from totemd.limits import SEQUENCE_WINDOW
from totemd.wire.packets import Mcast


class Window:
    """A sliding window of a ring's messages, kept by sequence number for delivery and retransmission.

    Messages up to the sequence number `released` are no longer needed. The window accepts a message only if
    `released < seq < released + SEQUENCE_WINDOW`.
    """

    __slots__ = ("_freed", "added_bytes", "held_bytes", "items", "released")

    def __init__(self) -> None:
        self.items: dict[int, Mcast] = {}
        """The stored messages by sequence number. Callers must not modify it."""
        self.released = self._freed = 0
        self.added_bytes = 0
        """The total size of all messages ever stored in this window."""
        self.held_bytes = 0

    def __len__(self) -> int:
        return len(self.items)

    def __contains__(self, seq: int) -> bool:
        return seq in self.items

    def in_range(self, seq: int) -> bool:
        """Return whether sequence number `seq` lies within the range that the message window currently accepts."""
        return self.released < seq < self.released + SEQUENCE_WINDOW

    def get(self, seq: int) -> Mcast | None:
        """Return the message with number `seq`, or None."""
        return self.items.get(seq)

    def add(self, seq: int, message: Mcast) -> bool:
        """Store a message. Return False if it is out of range or a duplicate."""
        if seq in self.items or not self.released < seq < self.released + SEQUENCE_WINDOW:
            return False
        self.items[seq] = message
        self.added_bytes += len(message.raw)
        self.held_bytes += len(message.raw)
        return True

    def contiguous_from(self, seq: int) -> int:
        """Return the sequence number just before the first missing message after `seq`. Used to advance the aru."""
        items = self.items
        seq += 1
        while seq in items:
            seq += 1
        return seq - 1

    def missing(self, above: int, up_to: int) -> Iterator[int]:
        """Yield the sequence numbers of the missing messages after `above` and through `up_to`, within the window's
        range.
        """
        items = self.items
        for seq in range(above + 1, min(up_to, self.released + SEQUENCE_WINDOW - 1) + 1):
            if seq not in items:
                yield seq

    def held(self, above: int, up_to: int) -> Iterator[tuple[int, Mcast]]:
        """Yield the stored messages with numbers in (above, up_to], in ascending order."""
        for seq in range(max(above, self.released) + 1, min(up_to, self.released + SEQUENCE_WINDOW - 1) + 1):
            message = self.items.get(seq)
            if message is not None:
                yield seq, message

    def release(self, up_to: int) -> int:
        """Discard the messages up to `up_to`, and return how far the window advanced."""
        moved = self.advance(up_to)
        self.free()
        return moved

    def advance(self, up_to: int) -> int:
        """Mark the buffered messages up to sequence number `up_to` as no longer needed; `free` deletes them later.

        Return by how many sequence numbers the start of the buffer has moved.
        """
        moved = max(0, up_to - self.released)
        self.released += moved
        return moved

    def free(self) -> None:
        """Delete the buffered messages that `advance` has marked as no longer needed."""
        items = self.items
        if self.released - self._freed > len(items):
            for seq in [seq for seq in items if seq <= self.released]:
                self.held_bytes -= len(items.pop(seq).raw)
        else:
            for seq in range(self._freed + 1, self.released + 1):
                message = items.pop(seq, None)
                if message is not None:
                    self.held_bytes -= len(message.raw)
        self._freed = self.released
