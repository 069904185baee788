"""Reads the 32-bit counters in a libqb ring buffer's header while the client may be increasing them.

pread(2) is atomic only for single bytes. If a counter goes from 0x0ff to 0x100 during the call, the result can be 0x1ff
or 0x000 (a torn read). The daemon would then overwrite unread events, or handle old requests again.

Reading the bytes one at a time in a fixed order gives bounds on the true value, without locks or waiting (Lamport,
"Concurrent Reading and Writing", 1977). Both bounds are exact if the counter does not change, and neither holds if
the counter wraps around during the read.
"""

from collections.abc import Callable
from struct import Struct
from typing import Final

from totemd.errors import BadRing

COUNTER_SIZE: Final = 4
BYTE_MAX: Final = 0xFF

_unpack: Final = Struct("<I").unpack


class Counter:
    """A little-endian counter at `offset` in a shared file. Its methods raise BadRing if the file was truncated."""

    def __init__(self, read: Callable[[int, int], bytes], offset: int) -> None:
        self._read = read
        self._offset = offset

    def peek(self) -> int:
        """Read the counter with a single system call. The result may be torn."""
        value: int = _unpack(self._read_bytes(0, COUNTER_SIZE))[0]
        return value

    def count_since(self, known: int) -> int:
        """Return a lower bound on a counter that never wraps around. `known` is an earlier lower bound.

        The result is at least `known`, and greater if the counter was greater when the call began.
        """
        # Fast path: a value that fits into the lowest byte cannot be too high.
        value = self.peek()
        if known < value <= BYTE_MAX:
            return value
        # Any result above `known`, torn or not, proves that the counter has moved.
        return max(known + 1, self._lower_bound()) if self._upper_bound() > known else known

    def position_since(self, known: int, size: int) -> int:
        """Return a position that the client has reached or passed in a ring buffer of `size` words.

        The client must be less than one lap ahead of the position `known`. In ring order, the result lies between
        `known` and the client's true position.
        """
        if self._upper_bound() < known:
            # The position has wrapped around, and can only grow from here.
            known = 0
        position = self._lower_bound()
        if position >= size:
            # A wraparound during the read can combine old high bytes with new low bytes. The client cannot wrap again
            # until the daemon writes more.
            known, position = 0, self._lower_bound()
        if position >= size:
            raise BadRing(f"corrupt ring buffer: read position {position} is outside its {size} words")
        # After an undetected wraparound, the client has passed every position from `known` to the end.
        return max(known, position)

    def _lower_bound(self) -> int:
        """Return at most the value that the counter has when the call ends, by reading the highest byte first."""
        return sum(self._read_bytes(index, 1)[0] << 8 * index for index in reversed(range(COUNTER_SIZE)))

    def _upper_bound(self) -> int:
        """Return at least the value that the counter had when the call began, by reading the lowest byte first."""
        return sum(self._read_bytes(index, 1)[0] << 8 * index for index in range(COUNTER_SIZE))

    def _read_bytes(self, index: int, size: int) -> bytes:
        data = self._read(self._offset + index, size)
        if len(data) < size:
            raise BadRing("the shared-memory file with a libqb ring buffer's header was truncated")
        return data
