"""Delays a node's IO requests (effects), such as outgoing packets, until the ring sequence number is on disk.

A packet must not carry a ring number that a crash could still lose, or the node might reuse the number for another ring
after restarting. Both the daemon and the simulators use this module to enforce that order.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from totemd.node.effects import NodeEffect, SendNow
from totemd.totem.effects import Broadcast, LastWill, PersistRingSeq, Unicast

# If the disk hangs, the node sends no ring packets, so the others drop it long before this limit is reached.
HELD_EFFECTS_MAX: Final = 100_000
"""Maximum number of IO requests that may be queued while the ring sequence number is being written to disk."""


class HeldEffects:
    """A queue that holds back IO requests, such as outgoing packets, until the ring sequence number is on disk."""

    def __init__(self, perform: Callable[[NodeEffect], None], write: Callable[[int], None], stored: int) -> None:
        """Create an empty queue for IO requests that must wait until the ring sequence number is on disk.

        - `perform` is a callback that executes an IO request.
        - `write` is a callback that starts writing a ring sequence number to disk.
        - `stored` is the ring sequence number that is already on disk.
        """
        self.holding = False
        """Whether IO requests must wait until the ring sequence number is on disk. While true, pass them to `add`
        instead of performing them.
        """
        # This can be true although no IO request waits for the write.
        self.writing = False
        """Whether a disk write of the ring sequence number is in progress."""
        # For a `PersistRingSeq` request, `perform` must call `self.persist`.
        self._perform = perform
        # When a write ends, the caller must call `self.written` or `self.failed`, then `self.resume`.
        self._write = write
        self._stored: int | None = stored
        """None after a failed write, which may or may not have reached the disk."""
        self._wanted: int | None = stored
        self._held: deque[NodeEffect] = deque()

    def __len__(self) -> int:
        return len(self._held)

    def persist(self, effect: PersistRingSeq) -> None:
        """Start writing a new ring sequence number to disk, after any write in progress has finished.

        If several numbers are waiting, only the newest is written.
        """
        self._wanted = effect.seq
        if not self.writing and self._wanted != self._stored:
            self.writing = True
            self._write(effect.seq)
        self.holding = self.writing and not effect.ahead

    def add(self, effect: NodeEffect) -> bool:
        """Queue an IO request until the ring sequence number is on disk. Return False if the queue is full.

        A `SendNow` request, which sends one of the transport's own packets, is performed at once instead.
        """
        if isinstance(effect, SendNow):
            self._perform(effect)
            return True
        if len(self._held) >= HELD_EFFECTS_MAX:
            return False
        self._held.append(effect)
        return True

    def failed(self) -> bool:
        """Record that the ring sequence number could not be written. Return whether a ring is waiting for it.

        If so, the node must leave. Drop the queued packets and disk writes, which may contain the unsaved number. Keep
        all other queued requests, such as a request to exit.
        """
        self._wanted = self._stored = None
        if self.holding:
            claims = (Unicast, Broadcast, PersistRingSeq, LastWill)
            self._held = deque(effect for effect in self._held if not isinstance(effect, claims))
        return self.holding

    def written(self, seq: int) -> None:
        """Record that the ring sequence number `seq` is on disk."""
        self._stored = seq

    def resume(self) -> bool:
        """Perform the IO requests that were waiting for the ring sequence number to be written to disk.

        Return True if the queue is now empty, and the number is on disk. In that case the caller must call
        `Node.effects_performed`.
        """
        # A queued request may ask to store another number. The requests behind it then keep waiting.
        if self._wanted is not None and self._wanted != self._stored:
            self._write(self._wanted)
            return False
        self.holding = self.writing = False
        while self._held and not self.holding:
            self._perform(self._held.popleft())
        return not self.writing and self._stored is not None
