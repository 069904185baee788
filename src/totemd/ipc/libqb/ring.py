"""libqb's shared-memory ring buffer, for one direction of a connection (protocol/, chapter "libqb sockets").

The client can overwrite the shared memory at any time. The daemon therefore keeps its own read and write positions in
private memory, and validates everything that it reads from the buffer.

The client can also truncate the files behind the shared memory. Accessing a truncated file through mmap would kill the
daemon with SIGBUS, so this module uses ordinary file reads and writes. Those are not atomic, so counters that the
client uses at the same time are read through `Counter` and written through `Position` and `Semaphore`.
The flow control field and the reference count need neither, because their values fit into one byte.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final, Protocol

from totemd.errors import BadRing
from totemd.ipc.libqb.counters import Counter

WORD: Final = 4
"""The size in bytes of a word, the unit of the read and write positions in a libqb ring buffer."""
CHUNK_COMMITTED: Final = 0xA1A1A1A1
CHUNK_HEADER: Final = Struct("=II")
"""The header of a chunk (one message in the ring buffer): the payload's length in bytes, and a magic number that marks
the chunk as completely written."""
CHUNK_HEADER_SIZE: Final = CHUNK_HEADER.size
CHUNK_SPARE: Final = 12
"""A message fits into a libqb ring buffer only if the free space exceeds its length by at least this many bytes."""

READ_POSITION: Final = 4
"""The byte offset of the read position field in a libqb ring buffer's header. The field counts 4-byte words."""
# A client sends requests only while the count is 2, which means that both it and the daemon have the buffer open.
REFERENCES: Final = 8204
"""The byte offset of the reference count in a libqb ring buffer's header."""
SEMAPHORE: Final = 8208
"""The byte offset, in a libqb ring buffer's header, of the shared semaphore that counts the unread messages."""
SEMAPHORE_SIZE: Final = 32
FLOW: Final = 8240
"""The byte offset of the flow control field, with which the daemon tells a client to stop or resume sending.

The field is in the header of the ring buffer that carries requests.
"""
HEADER_SIZE: Final = 8252

_HEADER_START: Final = Struct("=III4096s4096si")
_POSITION: Final = Struct("=I")
_pack_chunk_header: Final = CHUNK_HEADER.pack
_read_chunk_header: Final = CHUNK_HEADER.unpack_from

READ_AT_ONCE: Final = 65536
"""Approximate maximum of bytes read from the ring buffer for one batch of requests."""
REQUEST_SIZE_ESTIMATE: Final = 256
LARGE: Final = 65536
"""The size in bytes from which a request is read on its own instead of in a batch with others."""
WRITE_AT_ONCE: Final = 65536
"""The number of bytes of outgoing messages to collect before writing them to a client's ring buffer in one call."""

_PADDING: Final = tuple(bytes(-size % WORD) for size in range(WORD))


# The first change lowers the reference count, which the client checks before sending. The second lifts flow control,
# which would otherwise keep the client waiting forever.
ABANDONED: Final[tuple[tuple[int, bytes], ...]] = ((REFERENCES, _POSITION.pack(1)), (FLOW, _POSITION.pack(0)))
"""The (offset, bytes) pairs to write into a ring buffer's header to tell a libqb client that the daemon is gone."""


class File(Protocol):
    """A shared-memory file that holds the header or the data of a client's ring buffer."""

    def read(self, offset: int, size: int) -> bytes:
        """Read `size` bytes at `offset`, or fewer if the file ends earlier. Raise BadRing on failure."""

    def write(self, offset: int, data: bytes) -> None:
        """Write all of `data`, or raise BadRing."""


class Semaphore(Protocol):
    """The shared semaphore that counts a ring buffer's unread messages.

    Its methods raise BadRing if the shared memory is no longer accessible.
    """

    def post(self, count: int) -> None:
        """Increase the semaphore's value by `count` and wake any waiters."""

    def take(self, count: int) -> None:
        """Subtract `count` from the semaphore without blocking. The caller must know that its value is high enough."""

    def value(self) -> int:
        """Return the semaphore's value. If the client is posting, the result may be too low, but never too high.

        If messages were waiting that no earlier call has counted, at least one of them is counted.
        """


class Position(Protocol):
    """The daemon's read position in a ring buffer's header, from which the client computes the free space."""

    def advance_to(self, position: int) -> None:
        """Publish a new position in words, or raise BadRing.

        The client sees only positions between the old and the new one, in ring order.
        """


def data_size(message_max: int, page_size: int) -> int:
    """Return the size in bytes that a ring buffer needs to hold a message of `message_max` bytes."""
    # libqb handles wraparound by mapping the buffer twice at adjacent addresses. Mappings consist of whole pages, so
    # the size is rounded up.
    return -(-(message_max + CHUNK_SPARE + 1) // page_size) * page_size


def new_header(size: int, header_path: bytes, data_path: bytes, semaphore: bytes) -> bytes:
    """Return the header of an empty ring buffer with `size` bytes of data. `semaphore` holds the bytes of a semaphore
    that the C library has just initialized."""
    start = _HEADER_START.pack(0, 0, size // WORD, header_path, data_path, 1)
    return (start + semaphore.ljust(SEMAPHORE_SIZE, b"\0")).ljust(HEADER_SIZE, b"\0")


class RingReader:
    """Reads a libqb client's requests from a ring buffer in shared memory."""

    def __init__(
        self,
        header: File,
        data: File,
        semaphore: Semaphore,
        size: int,
        message_max: int,
        position: Position | None = None,
    ) -> None:
        """Create a reader for a ring buffer of `size` bytes. The reader rejects messages over `message_max` bytes.

        `position` is required if the writer runs concurrently. Without it, `header` is updated with plain writes.
        """
        self._position = position
        self._header = header
        self._data = data
        self._semaphore = semaphore
        self._size = size
        self._message_max = message_max
        self._at = 0
        """The byte offset in the ring buffer of the next message to read."""
        self._taken = 0
        """The number of messages read from the ring buffer whose space `release` has not freed yet."""
        self._available = 0
        """A lower bound on the unread messages in the ring buffer, as of the last time the semaphore was read."""
        # The estimate is the size of the previous request, subject to a fixed minimum.
        self._size_estimate = REQUEST_SIZE_ESTIMATE
        """The estimated size in bytes of the client's next request, used to decide how much to read at once."""

    def take(self) -> bytes | None:
        """Return the client's next message, or None if there is none. Call `release` soon afterwards to free its space.

        Raises BadRing if the ring buffer is corrupt.
        """
        messages = self.take_many(1)
        return messages[0] if messages else None

    def take_many(self, count: int) -> list[bytes]:
        """Read up to `count` of the client's messages from the ring buffer, stopping after about 64 KiB.

        A message of 64 KiB or more is returned alone. Call `release` soon afterwards to free the messages' space.
        Raises BadRing if the ring buffer is corrupt.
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
            length: int
            magic: int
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
            raise BadRing("the shared-memory file of the client's request ring buffer was truncated")
        return found

    def release(self) -> None:
        """Free the ring buffer space of the messages read so far, so that the client can reuse it."""
        # Lower the semaphore first. Otherwise the client could see equal read and write positions together with a
        # non-zero message count, which means a full buffer.
        if self._taken:
            self._semaphore.take(self._taken)
            self._taken = 0
            if self._position is None:
                self._header.write(READ_POSITION, _POSITION.pack(self._at // WORD))
            else:
                self._position.advance_to(self._at // WORD)


class RingWriter:
    """Writes messages to a client's shared-memory ring buffer. The client sees them only after `announce` has posted
    the buffer's semaphore.
    """

    def __init__(self, header: File, data: File, semaphore: Semaphore, size: int) -> None:
        self._position = Counter(header.read, READ_POSITION)
        self._data = data
        self._semaphore = semaphore
        self._size = size
        self._at = 0
        """The byte offset in the ring buffer at which the next message will be written."""
        self._read_at = 0
        """A byte offset in the ring buffer up to which the client is known to have read."""
        self._parts: list[bytes] = []
        """The headers, payloads and padding of outgoing messages, collected to be written to the ring buffer in one
        call.
        """
        self._parts_at = 0  # the offset at which `_parts` will be written
        self._parts_size = 0
        self.unannounced = 0
        """The number of messages written to the ring buffer that the client has not yet been told about through the
        semaphore."""

    def write(self, message: bytes) -> bool:
        """Add a message to the ring buffer without notifying the client. Return False if it does not fit.

        Raises BadRing if the buffer is corrupt.
        """
        return self.write_all([message]) > 0

    def write_all(self, messages: list[bytes]) -> int:
        """Add as many of `messages` to the ring buffer as fit, and return how many were added.

        Raise BadRing if the buffer is corrupt.
        """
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
            parts.append(_pack_chunk_header(length, CHUNK_COMMITTED))
            parts.append(message)
            chunk = CHUNK_HEADER_SIZE + length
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

    def has_unread(self) -> bool:
        """Return whether the client has unread messages; only a hint while it is reading. May raise BadRing."""
        return self._position.peek() * WORD != self._at

    def announce(self) -> None:
        """Make newly added messages visible to the client. Raise BadRing if the ring buffer is corrupt."""
        # The write position in the buffer's header is not updated: libqb's readers ignore it, and storing it would cost
        # another system call.
        count, self.unannounced = self.unannounced, 0
        if self._parts:
            self._write_parts()
        self._semaphore.post(count)

    def put(self, message: bytes) -> bool:
        """Write a message to the ring buffer and notify the client. Return False if the message does not fit.

        Raises BadRing if the buffer is corrupt.
        """
        if not self.write(message):
            return False
        self.announce()
        return True

    def _free(self) -> int:
        """Return the ring buffer's free space in bytes."""
        # One word stays unused, to tell a full buffer from an empty one.
        if self._at == self._read_at:
            return self._size
        return (self._read_at - self._at) % self._size - WORD

    def _refresh_read_position(self) -> None:
        self._read_at = self._position.position_since(self._read_at // WORD, self._size // WORD) * WORD
