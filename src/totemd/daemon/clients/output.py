"""The output buffer for a client's socket.

Many clients receive the same data, so chunks are queued by reference and never copied per client.
"""

from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Final

from totemd.wire.groups import Buffer

# Larger than the usual socket buffer.
WRITE_SIZE: Final = 256 * 1024
"""Maximum bytes written to one client before the event loop turns to other work."""

# A frame may span several chunks. Any other empty chunk is the data of an empty message, and so also ends a frame.
_FRAME_END: Final = b""
"""Follows the chunks of each call to `write` in the queue."""


class Output:
    """A queue of byte strings waiting to be written to one client's socket. It is truthy while it is not empty."""

    __slots__ = ("_begun_bytes", "_chunks", "_full")

    def __init__(self) -> None:
        self._chunks: deque[bytes] = deque()
        self._begun_bytes = 0
        """How many bytes of the oldest queued output chunk have already been written to the client's socket."""
        self._full = False
        """Whether the last write stopped because the socket was full."""

    def __bool__(self) -> bool:
        return bool(self._chunks)

    def write(self, more: list[bytes], send: Callable[[Buffer], int]) -> int:
        """Append the chunks in `more` to a client's output queue, and write as much as possible without blocking.

        `more` consists of whole frames. Returns the number of bytes written. `send` is the socket's send function; its
        errors propagate, except for BlockingIOError.
        """
        if not more:
            return self._write_waiting(send)
        if self._chunks:
            self._queue(more)
            return self._write_waiting(send)
        # Fast path: nothing is queued.
        data = more[0] if len(more) == 1 else b"".join(more)
        try:
            count = send(data)
        except BlockingIOError:
            count = 0
        if count < len(data):
            self._queue(more)
            self._remove(count)
            self._full = True
        return count

    def discard(self) -> None:
        """Drop the queued frames, except those that were queued together with the one that is being written."""
        if self._chunks:
            self._chunks = deque(islice(self._chunks, self._chunks.index(_FRAME_END) + 1))

    def _queue(self, chunks: list[bytes]) -> None:
        self._chunks += chunks
        self._chunks.append(_FRAME_END)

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
        """Return the next block of queued bytes to write to the client's socket."""
        # Normally several queued chunks are joined. After a partial write, only the rest of the oldest chunk is
        # returned.
        if self._full or self._begun_bytes:
            return memoryview(self._chunks[0])[self._begun_bytes :]
        batch, size = [], 0
        for chunk in self._chunks:
            batch.append(chunk)
            size += len(chunk)
            if size >= WRITE_SIZE:
                break
        return b"".join(batch)

    def _remove(self, count: int) -> None:
        count += self._begun_bytes
        chunks = self._chunks
        while chunks and count >= len(chunks[0]):
            count -= len(chunks.popleft())
        self._begun_bytes = count
