"""libqb's shared-memory ring buffer, for one direction of a connection (protocol/, chapter "libqb sockets").

The client shares the memory, and may overwrite it or truncate the files at any time. Our own state is therefore never
read back from it: our read position and our write position are kept here. Whatever must be read (a chunk, the client's
position) is validated. All access uses file reads and writes, which fail with an error on a truncated file, whereas
access to mapped memory would kill the process.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final, Protocol

from totemd.errors import BadRing

WORD: Final = 4
"""The size in bytes of a word, the unit of the read and write positions in a libqb ring buffer."""
CHUNK_COMMITTED: Final = 0xA1A1A1A1
CHUNK_HEADER: Final = Struct("=II")
"""The header of a chunk (one message in the ring buffer): the payload's length in bytes, and a magic number that marks
the chunk as completely written."""
CHUNK_HEADER_SIZE: Final = CHUNK_HEADER.size
CHUNK_SPARE: Final = 12
"""The free bytes that a libqb ring buffer needs, in addition to a message's length, to accept the message."""

READ_POSITION: Final = 4
"""Header offset of the read position, in words."""
REFERENCES: Final = 8204
"""Header offset of the reference count. A client sends requests only while it is 2."""
SEMAPHORE: Final = 8208
"""Header offset of a process-shared semaphore that counts the unread chunks."""
SEMAPHORE_SIZE: Final = 32
FLOW: Final = 8240
"""Offset of the flow control word in the request ring's header."""
HEADER_SIZE: Final = 8252

_HEADER_START: Final = Struct("=III4096s4096si")
_POSITION: Final = Struct("=I")
_read_chunk_header: Final = CHUNK_HEADER.unpack_from

READ_AT_ONCE: Final = 65536
"""Approximate maximum of bytes read from the ring buffer for one batch of requests."""
REQUEST_SIZE_ESTIMATE: Final = 256
LARGE: Final = 65536
"""The size in bytes from which a request is read on its own instead of in a batch with others."""
READ_AHEAD: Final = 65536
"""The free space in a ring buffer below which `RingWriter.place` rereads the client's read position. The cached
position may be long out of date."""
WRITE_AT_ONCE: Final = 65536
"""Number of bytes of messages that are buffered before a write."""

_PADDING: Final = tuple(bytes(-size % WORD) for size in range(WORD))


ABANDONED: Final[tuple[tuple[int, bytes], ...]] = ((REFERENCES, _POSITION.pack(1)), (FLOW, _POSITION.pack(0)))
"""The (offset, bytes) writes to a request ring buffer's header that tell the client that the daemon is gone.

They lower the reference count, which the client checks before sending, and lift flow control, which would otherwise
keep the client waiting forever.
"""


class File(Protocol):
    """A file that is shared with the client."""

    def read(self, offset: int, size: int) -> bytes:
        """Read from the file; the result is short at its end. Raise BadRing on failure."""

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data`, or raise BadRing."""


class Semaphore(Protocol):
    """The semaphore in a ring's header. Its methods raise BadRing if the memory is gone."""

    def post(self, count: int) -> None:
        """Increase the semaphore's value by `count` and wake any waiters."""

    def take(self, count: int) -> None:
        """Decrease the semaphore's value by `count`, without blocking or checking the current value."""

    def value(self) -> int: ...


def data_size(message_max: int, page_size: int) -> int:
    """Return a ring's data size for messages of up to `message_max` bytes. It is a whole number of pages, because the
    client maps it twice in a row."""
    return -(-(message_max + CHUNK_SPARE + 1) // page_size) * page_size


def new_header(size: int, header_path: bytes, data_path: bytes, semaphore: bytes) -> bytes:
    """Return the header of an empty ring buffer with `size` bytes of data. `semaphore` holds the bytes of a semaphore
    that the C library has just initialized."""
    start = _HEADER_START.pack(0, 0, size // WORD, header_path, data_path, 1)
    return (start + semaphore.ljust(SEMAPHORE_SIZE, b"\0")).ljust(HEADER_SIZE, b"\0")


class RingReader:
    """Reads the client's messages from a ring buffer."""

    def __init__(self, header: File, data: File, semaphore: Semaphore, size: int, message_max: int) -> None:
        """Create a reader for `size` bytes of data. A message longer than `message_max` is an error."""
        self._header = header
        self._data = data
        self._semaphore = semaphore
        self._size = size
        self._message_max = message_max
        self._at = 0
        """Byte offset of the next chunk."""
        self._taken = 0
        """The number of messages read from the ring buffer whose space `release` has not freed yet."""
        self._available = 0
        """The number of unread messages in the ring buffer, as of the last time the semaphore was read."""
        self._size_estimate = REQUEST_SIZE_ESTIMATE
        """The estimated size in bytes of the next request, which determines how much is read at once. It is the size of
        the previous request, but at least REQUEST_SIZE_ESTIMATE."""

    def take(self) -> bytes | None:
        """Return the client's next message, or None if there is none. Call `release` soon afterwards to free its space.

        Raises BadRing if the ring buffer is corrupt.
        """
        messages = self.take_many(1)
        return messages[0] if messages else None

    def take_many(self, count: int) -> list[bytes]:
        """Return up to `count` of the client's messages, about READ_AT_ONCE bytes at most. A message of LARGE bytes or
        more is returned alone.

        Call `release` soon afterwards to free their space. Raises BadRing if the ring buffer is corrupt.
        """
        if not self._available:
            # Stale memory can look like a message, so only the semaphore is reliable.
            self._available = max(0, self._semaphore.value() - self._taken)
        messages: list[bytes] = []
        left = count if count < self._available else self._available
        if left:
            try:
                self._take_into(messages, left)
            except BadRing:
                # The messages before the corrupt one are valid.
                if not messages:
                    raise
            self._taken += len(messages)
            self._available -= len(messages)
        return messages

    def _take_into(self, messages: list[bytes], left: int) -> None:
        data, at, taken = b"", 0, 0
        while left and taken < READ_AT_ONCE:
            begin = at + CHUNK_HEADER_SIZE
            if begin > len(data):
                # Read enough for about `left` chunks.
                room = self._size - self._at
                ahead = self._size_estimate
                if left > 1:
                    ahead *= min(left, READ_AT_ONCE // ahead or 1)
                data = self._data.read(self._at, ahead if ahead < room else room)
                if len(data) < CHUNK_HEADER_SIZE:
                    data = self._read(self._at, CHUNK_HEADER_SIZE)
                at, begin = 0, CHUNK_HEADER_SIZE
            length, magic = _read_chunk_header(data, at)
            if magic != CHUNK_COMMITTED:
                raise BadRing(f"corrupt request ring buffer: chunk magic is {magic:#x}, expected {CHUNK_COMMITTED:#x}")
            if length > self._message_max:
                raise BadRing(f"libqb request is too large: {length} bytes, more than the limit of {self._message_max}")
            if length >= LARGE and messages:
                return
            end = begin + length
            if end <= len(data):
                messages.append(data[begin:end])
            else:
                messages.append(self._read(self._at, CHUNK_HEADER_SIZE + length)[CHUNK_HEADER_SIZE:])
                data = b""
            chunk = CHUNK_HEADER_SIZE + -(-length // WORD) * WORD
            self._size_estimate = chunk if chunk > REQUEST_SIZE_ESTIMATE else REQUEST_SIZE_ESTIMATE
            self._at = (self._at + chunk) % self._size
            at += chunk
            taken += chunk
            left -= 1

    def put_back(self, messages: Sequence[bytes]) -> None:
        """Move the read position back over the most recently read `messages`, so that they are read again. This is not
        allowed once `release` has freed their space."""
        back = sum(CHUNK_HEADER.size + -(-len(message) // WORD) * WORD for message in messages)
        self._at = (self._at - back) % self._size
        self._taken -= len(messages)
        self._available += len(messages)

    def _read(self, at: int, size: int) -> bytes:
        """Read `size` bytes from offset `at`, wrapping around at the end of the ring."""
        room = self._size - at
        found = self._data.read(at, min(size, room))
        if size > room:
            found += self._data.read(0, size - room)
        if len(found) < size:
            raise BadRing("the request ring buffer was truncated")
        return found

    def release(self) -> None:
        """Free the ring buffer space of the messages read so far, so that the client can reuse it.

        The semaphore is updated before the read position: with equal read and write positions and a non-zero count, the
        buffer looks full to the client.
        """
        if self._taken:
            self._semaphore.take(self._taken)
            self._taken = 0
            self._header.write(READ_POSITION, _POSITION.pack(self._at // WORD))


class RingWriter:
    """Writes messages to a client's shared-memory ring buffer. The client sees them only after `announce` has posted
    the buffer's semaphore.
    """

    def __init__(self, header: File, data: File, semaphore: Semaphore, size: int) -> None:
        self._header = header
        self._data = data
        self._semaphore = semaphore
        self._size = size
        self._at = 0
        """Byte offset of the next chunk."""
        self._read_at = 0
        """The client's read position when it was last checked."""
        self._parts: list[bytes] = []
        """Buffered data, to be written at offset `_parts_at`; `_parts_size` bytes in total."""
        self._parts_at = 0
        self._parts_size = 0
        self._last_length = -1
        self._last_header = b""
        self.unannounced = 0
        """The number of messages written to the ring buffer that the client has not yet been told about through the
        semaphore."""

    def write(self, message: bytes) -> bool:
        """Write a message. Return False if there is no room; raise BadRing if the ring is corrupt."""
        return self.write_all((message,)) > 0

    def write_all(self, messages: Sequence[bytes]) -> int:
        """Write messages while there is room, and return how many. Raise BadRing if the ring is corrupt."""
        parts = self._parts
        count = 0
        free = self._free()
        for message in messages:
            length = len(message)
            if free < length + CHUNK_SPARE:
                self._refresh_read_position()
                free = self._free()
                if free < length + CHUNK_SPARE:
                    break
            if free == self._size:
                free -= WORD
            if length != self._last_length:
                self._last_length, self._last_header = length, CHUNK_HEADER.pack(length, CHUNK_COMMITTED)
            parts.append(self._last_header)
            parts.append(message)
            chunk = CHUNK_HEADER.size + length
            if length % WORD:
                parts.append(_PADDING[length % WORD])
                chunk += -length % WORD
            self._parts_size += chunk
            self._at = (self._at + chunk) % self._size
            free -= chunk
            count += 1
            if self._parts_size >= WRITE_AT_ONCE:
                self._write_parts()
        self.unannounced += count
        return count

    def _write_parts(self) -> None:
        at, room = self._parts_at, self._size - self._parts_at
        data = b"".join(self._parts)
        self._parts.clear()
        self._parts_size = 0
        self._parts_at = self._at
        if len(data) <= room:
            self._data.write(at, data)
        else:
            self._data.write(at, data[:room])
            self._data.write(0, data[room:])

    def place(self, least: int) -> tuple[int, int, int] | None:
        """Return the ring buffer's size, write offset and free bytes, for a caller that writes to the buffer directly.

        Returns None if fewer than `least` bytes are free, or if earlier messages have not been signalled to the client
        yet. May raise BadRing.
        """
        if self.unannounced:
            return None
        if self._free() < READ_AHEAD:
            self._refresh_read_position()
        free = self._free()
        if free == self._size:
            free -= WORD
        return None if free < least else (self._size, self._at, free)

    def has_unread(self) -> bool:
        """Return whether the client has unread messages. May raise BadRing."""
        self._refresh_read_position()
        return self._read_at != self._at

    def went_on(self, at: int, unannounced: int) -> None:
        """Move the write position to offset `at`, after the caller has written messages directly to the ring buffer.

        `unannounced` is the number of those messages that have not been signalled to the client yet.
        """
        self._at = self._parts_at = at
        self.unannounced = unannounced

    def announce(self) -> None:
        """Flush the written messages and notify the client. Raise BadRing if the ring is corrupt.

        Only the semaphore is updated: readers ignore the write position, and storing it would cost another system call.
        """
        count, self.unannounced = self.unannounced, 0
        if self._parts:
            self._write_parts()
        self._semaphore.post(count)

    def put(self, message: bytes) -> bool:
        """Write and announce a message. Return False if there is no room; raise BadRing if the ring is corrupt."""
        if not self.write(message):
            return False
        self.announce()
        return True

    def _free(self) -> int:
        """Return the usable bytes. One word is reserved, so that a full ring differs from an empty one."""
        if self._at == self._read_at:
            return self._size
        return (self._read_at - self._at) % self._size - WORD

    def _refresh_read_position(self) -> None:
        place = self._header.read(READ_POSITION, _POSITION.size)
        if len(place) < _POSITION.size:
            raise BadRing("a ring buffer's header was truncated")
        words = _POSITION.unpack(place)[0]
        if words >= self._size // WORD:
            raise BadRing(f"corrupt ring buffer: read position {words} is outside its {self._size // WORD} words")
        self._read_at = words * WORD
