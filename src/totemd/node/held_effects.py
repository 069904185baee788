"""Holds back a node's effects until the ring number is on disk.

A packet must not carry a ring number that a crash could still lose, or the node might reuse the number for another ring
after restarting. Both the daemon and the simulators use this module to enforce that order.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from totemd.node.effects import NodeEffect, SendNow
from totemd.totem.effects import Broadcast, LastWill, PersistRingSeq, Unicast

HELD_EFFECTS_MAX: Final = 100_000
"""Maximum number of effects queued while the ring number is being written. It is far more than a ring produces before
it drops a node whose disk hangs."""


class HeldEffects:
    """A queue of effects that wait for the ring number to become durable.

    `perform` executes an effect immediately, but must pass a PersistRingSeq to `persist`. `write` starts writing a
    number; when it completes, call `written` or `refuse`, then `resume`. `stored` is the number initially on disk.
    """

    def __init__(self, perform: Callable[[NodeEffect], None], write: Callable[[int], None], stored: int) -> None:
        self.holding = False
        """Whether effects must wait until the ring number is on disk. While true, pass them to `add` instead of
        performing them."""
        self.writing = False
        """Whether the ring number is being written to disk, even if no effect waits for that write."""
        self._perform = perform
        self._write = write
        self._stored = stored
        self._wanted = stored
        self._held: deque[NodeEffect] = deque()

    def __len__(self) -> int:
        return len(self._held)

    def persist(self, effect: PersistRingSeq) -> None:
        """Request that a ring number be written to disk. Writes run one at a time, and the latest number is written
        last."""
        self._wanted = effect.seq
        if not self.writing and self._wanted != self._stored:
            self.writing = True
            self._write(effect.seq)
        self.holding = self.writing and not effect.ahead

    def add(self, effect: NodeEffect) -> bool:
        """Queue an effect until the ring number is on disk; a SendNow is performed immediately. Return False if the
        queue is full."""
        if isinstance(effect, SendNow):
            self._perform(effect)
            return True
        if len(self._held) >= HELD_EFFECTS_MAX:
            return False
        self._held.append(effect)
        return True

    def refuse(self) -> None:
        """Handle a failed write of the ring number: drop the queued effects that use that number and keep the rest,
        such as Exit."""
        self._wanted = self._stored
        if self.holding:
            claims = (Unicast, Broadcast, PersistRingSeq, LastWill)
            self._held = deque(effect for effect in self._held if not isinstance(effect, claims))

    def written(self, seq: int) -> None:
        """Record that `seq` is on disk."""
        self._stored = seq

    def resume(self) -> bool:
        """Perform the queued effects after a ring number write has finished, stopping at the next ring number that must
        be written first.

        Return True if nothing is left; the caller must then call `Node.effects_performed`.
        """
        if self._wanted != self._stored:
            self._write(self._wanted)
            return False
        self.holding = self.writing = False
        while self._held and not self.holding:
            self._perform(self._held.popleft())
        return not self.writing
