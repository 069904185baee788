"""Delays a node's IO requests (effects), such as outgoing packets, until the ring sequence number is on disk.

A packet must not carry a ring number that a crash could still lose, or the node might reuse the number for another ring
after restarting. Both the daemon and the simulators use this module to enforce that order.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from totemd.node.effects import NodeEffect, SendNow
from totemd.totem.effects import Broadcast, LastWill, PersistRingSeq, Unicast

HELD_EFFECTS_MAX: Final = 100_000
"""Maximum number of IO requests that may wait for the ring sequence number to reach the disk. If a disk hangs, the
ring drops the node long before this limit is reached.
"""


class HeldEffects:
    """A queue that holds back IO requests, such as outgoing packets, until the ring sequence number is on disk.

    The constructor takes the number now on disk (`stored`) and two callbacks. `perform` executes one IO request, and
    must hand requests to store the number to `persist`. `write` starts the disk write. When that write ends, call
    `written` on success or `refuse` on failure, and then `resume`.
    """

    def __init__(self, perform: Callable[[NodeEffect], None], write: Callable[[int], None], stored: int) -> None:
        self.holding = False
        """Whether IO requests must wait until the ring sequence number is on disk. While true, pass them to `add`
        instead of performing them.
        """
        self.writing = False
        """Whether the ring sequence number is being written to disk, even if nothing waits for that write."""
        self._perform = perform
        self._write = write
        self._stored = stored
        self._wanted = stored
        self._held: deque[NodeEffect] = deque()

    def __len__(self) -> int:
        return len(self._held)

    def persist(self, effect: PersistRingSeq) -> None:
        """Start writing a new ring sequence number to disk. If a write is already running, the newest number is
        written after it.
        """
        self._wanted = effect.seq
        if not self.writing and self._wanted != self._stored:
            self.writing = True
            self._write(effect.seq)
        self.holding = self.writing and not effect.ahead

    def add(self, effect: NodeEffect) -> bool:
        """Queue an IO request until the ring sequence number is on disk. Transport control packets (`SendNow`)
        bypass the queue. Return False if the queue is full.
        """
        if isinstance(effect, SendNow):
            self._perform(effect)
            return True
        if len(self._held) >= HELD_EFFECTS_MAX:
            return False
        self._held.append(effect)
        return True

    def refuse(self) -> None:
        """Handle a failed disk write of the ring sequence number by dropping the queued packets and writes that
        depend on it. Other queued requests, such as the request to exit, are kept.
        """
        self._wanted = self._stored
        if self.holding:
            claims = (Unicast, Broadcast, PersistRingSeq, LastWill)
            self._held = deque(effect for effect in self._held if not isinstance(effect, claims))

    def written(self, seq: int) -> None:
        """Record that the ring sequence number `seq` is on disk."""
        self._stored = seq

    def resume(self) -> bool:
        """Perform the queued IO requests after a write of the ring sequence number has finished. Stop early if another
        number must be written first.

        Return True if nothing is left; the caller must then call `Node.effects_performed`.
        """
        if self._wanted != self._stored:
            self._write(self._wanted)
            return False
        self.holding = self.writing = False
        while self._held and not self.holding:
            self._perform(self._held.popleft())
        return not self.writing
