"""Bytes that wait until a client's socket takes them.

Many clients are told the same: what waits is kept in the chunks in which it came, never in a copy for each client.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from totemd.wire.groups import Buffer

WRITE_SIZE: Final = 256 * 1024
"""Written at once, bytes: more than a socket usually has room for. The ring has its turn before the next."""


class Output:
    """Chunks, in order; true while there are any."""

    __slots__ = ("_begun_bytes", "_chunks", "_full")

    def __init__(self) -> None:
        self._chunks: deque[bytes] = deque()
        self._begun_bytes = 0
        """Of the first chunk so many have been written."""
        self._full = False
        """Whether the last write ended for want of room."""

    def __bool__(self) -> bool:
        return bool(self._chunks)

    def write(self, more: Sequence[bytes], send: Callable[[Buffer], int]) -> int:
        """Give `send` what waits, and `more` after it, as far as it takes that without waiting; how many bytes it
        took. OSError of `send`, but for BlockingIOError."""
        if self._chunks or not more:
            self._chunks += more
            return self._write_waiting(send)
        # The way of nearly all.
        data = more[0] if len(more) == 1 else b"".join(more)
        try:
            count = send(data)
        except BlockingIOError:
            count = 0
        if count < len(data):
            self._chunks += more
            self._remove(count)
            self._full = True
        return count

    def _write_waiting(self, send: Callable[[Buffer], int]) -> int:
        written = 0
        while self._chunks and written < WRITE_SIZE:
            data = self._next()
            try:
                count = send(data)
            except BlockingIOError:
                count = 0
            self._remove(count)
            written += count
            self._full = count < len(data)
            if self._full:
                break
        return written

    def _next(self) -> Buffer:
        """What is to be written next: the first chunks together, unless there may be no room yet."""
        if self._full or self._begun_bytes:
            return memoryview(self._chunks[0])[self._begun_bytes :]
        together, size = [], 0
        for chunk in self._chunks:
            together.append(chunk)
            size += len(chunk)
            if size >= WRITE_SIZE:
                break
        return b"".join(together)

    def _remove(self, count: int) -> None:
        count += self._begun_bytes
        chunks = self._chunks
        while chunks and count >= len(chunks[0]):
            count -= len(chunks.popleft())
        self._begun_bytes = count
