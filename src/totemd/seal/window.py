"""The replay window, which accepts each packet counter of a sender only once.

See protocol/, chapter "Sealed datagrams", section "Replay".
"""

from array import array
from typing import Final

# Tokens and messages share one packet counter but arrive on different sockets. A token can therefore overtake thousands
# of the same sender's messages.
WINDOW_SIZE: Final = 4096
"""Size of the replay window: a datagram is still accepted if fewer than this many later ones arrived before it."""
_MASK: Final = WINDOW_SIZE - 1


class Window:
    """A sliding window of the packet counters received from one sender, for detecting replays and duplicates."""

    # Counter n is stored in slot n modulo the window size, so a check takes constant time regardless of loss or
    # reordering.

    __slots__ = ("_highest", "_slots")

    def __init__(self, start: int) -> None:
        """Create a replay protection window that treats all packet sequence numbers up to `start` as already seen."""
        # The array has a fixed size of 32 KiB; a list of as many integers would take five times that.
        self._slots = array("Q", (start,)) * WINDOW_SIZE
        self._highest = start

    @property
    def highest(self) -> int:
        return self._highest

    def has(self, counter: int) -> bool:
        """Return whether `counter` has been seen, or is too old to tell."""
        return self._slots[counter & _MASK] >= counter or counter + WINDOW_SIZE <= self._highest

    def take(self, counter: int) -> bool:
        """Mark `counter` as seen. Return False if it is a replay or older than the window."""
        slots = self._slots
        slot = counter & _MASK
        if slots[slot] >= counter:
            return False
        highest = self._highest
        if counter > highest:
            self._highest = counter
        elif counter + WINDOW_SIZE <= highest:
            return False
        slots[slot] = counter
        return True
