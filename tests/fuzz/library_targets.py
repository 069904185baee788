"""Fuzz targets for corosync's library clients: handshake, ring buffers, and requests to every service."""

import contextlib
import struct
from collections.abc import Sequence
from typing import Final

from chunking import chunks
from live_node import Host, configuration, lone_node, settle
from totemd.errors import BadRing
from totemd.ipc.libqb import handshake, ring
from totemd.ipc.libqb.codec import REQUEST_HEADER, RESPONSE_HEADER
from totemd.ipc.libqb.ring import RingReader, RingWriter
from totemd.ipc.libqb.services import QB_SERVICES
from totemd.ipc.libqb.session import QbSession
from totemd.ipc.native.ports import Credentials
from totemd.limits import CLIENT_BACKLOG_BYTES_MAX, MESSAGE_SIZE_MAX
from totemd.node.effects import ReadConfiguration

PAGE_SIZE: Final = 65536
"""The page size of some architectures, in bytes."""


def library_handshake(data: bytes) -> None:
    """Fuzz the first bytes of a connection and the replies to them."""
    try:
        message_max = handshake.decode_request(data[: handshake.REQUEST_SIZE].ljust(handshake.REQUEST_SIZE, b"\0"))
    except BadRing:
        return
    assert handshake.REPLY_SIZE <= message_max <= MESSAGE_SIZE_MAX
    size = ring.data_size(message_max, PAGE_SIZE)
    assert size % PAGE_SIZE == 0
    assert size > message_max + ring.CHUNK_SPARE
    answer = handshake.accept(handshake.ConnectionType.SHARED_MEMORY, message_max, 7, "a", "b", "c")
    assert len(answer) == len(handshake.refuse(11)) == handshake.REPLY_SIZE


# Rings

RING_SIZE: Final = 4096
RING_MESSAGE_MAX: Final = 3000
CLIENT_DATA, CLIENT_HEADER, CUT_DATA, CUT_HEADER, CHUNK, TAKE, RELEASE, PUT = range(8)
"""Ring buffer operations.

The client writes anywhere (a two-byte offset, then data), truncates a file (the new size), or adds a valid message. The
daemon takes a message, releases its space, or adds one (its size).
"""


class Memory:
    """A client's shared file. Asserts that all accesses stay within `size`."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.bytes = bytearray(size)

    def read(self, offset: int, size: int) -> bytes:
        assert offset >= 0
        assert 0 <= size <= self.size - offset
        return bytes(self.bytes[offset : offset + size])

    def write(self, offset: int, data: bytes) -> None:
        assert 0 <= offset <= self.size - len(data)
        self.change(offset, data)

    def change(self, offset: int, data: bytes) -> None:
        """Write like pwrite(2), extending the file if necessary."""
        self.bytes.extend(bytes(max(0, offset - len(self.bytes))))
        self.bytes[offset : offset + len(data)] = data


class Count:
    """A semaphore in a header file that may be truncated."""

    def __init__(self, header: Memory) -> None:
        self._header = header

    def value(self) -> int:
        data = self._header.read(ring.SEMAPHORE, 4)
        if len(data) < 4:
            raise BadRing("gone")
        return int.from_bytes(data, "little")

    def _add(self, step: int) -> None:
        self._header.change(ring.SEMAPHORE, (self.value() + step & 0xFFFFFFFF).to_bytes(4, "little"))

    def post(self, count: int) -> None:
        self._add(count)

    def take(self, count: int) -> None:
        self._add(-count)


def library_ring(data: bytes) -> None:
    """Fuzz two ring buffers over the same memory, with a client that the input chunks control.

    Only BadRing may be raised, accesses must stay within the files, and no message may exceed the size limit.
    """
    memory, header = Memory(RING_SIZE), Memory(ring.HEADER_SIZE)
    reader = RingReader(header, memory, Count(header), RING_SIZE, RING_MESSAGE_MAX)
    writer = RingWriter(header, memory, Count(header), RING_SIZE)
    place = 0
    for kind, content in chunks(data, 128):
        what, number = kind % 8, int.from_bytes(content[:2], "little")
        if what == CLIENT_DATA:
            memory.change(number % RING_SIZE, content[2 : 2 + RING_SIZE - number % RING_SIZE])
        elif what == CLIENT_HEADER:
            header.change(number % ring.HEADER_SIZE, content[2 : 2 + ring.HEADER_SIZE - number % ring.HEADER_SIZE])
        elif what == CUT_DATA:
            del memory.bytes[number:]
        elif what == CUT_HEADER:
            del header.bytes[number:]
        elif what == CHUNK:
            place = _put(memory, header, place, content)
        else:
            try:
                if what == TAKE:
                    message = reader.take()
                    assert message is None or len(message) <= RING_MESSAGE_MAX
                elif what == RELEASE:
                    reader.release()
                else:
                    writer.put(bytes(number % RING_SIZE))
            except BadRing:
                return


def _put(memory: Memory, header: Memory, place: int, content: bytes) -> int:
    """Write a message at offset `place` as libqb does; return the next offset."""
    for offset, word in enumerate(struct.pack("=II", len(content), ring.CHUNK_COMMITTED) + content):
        memory.change((place + offset) % RING_SIZE, bytes([word]))
    count = Count(header)
    with contextlib.suppress(BadRing):
        count.post(1)
    return (place + ring.CHUNK_HEADER.size + -(-len(content) // ring.WORD) * ring.WORD) % RING_SIZE


# Requests

RAW_REQUEST, TOKEN, STALLED, SECOND = 8, 16, 32, 64
"""Flags in a chunk's kind, next to the service number.

RAW_REQUEST: the client supplies the header (otherwise the first byte is the request id). TOKEN: the token rotates
afterwards. STALLED: the client does not read meanwhile. SECOND: another client of the service sends the request.
"""


class Client:
    """A fake client connection. Asserts that each message's header has the correct size."""

    message_max = MESSAGE_SIZE_MAX

    def __init__(self) -> None:
        self.stalled = False
        self.responses = 0

    def put_response(self, message: bytes) -> bool:
        self.responses += not self.stalled
        return self._put(message)

    def put_event(self, message: bytes) -> bool:
        return self._put(message)

    def put_events(self, messages: Sequence[bytes]) -> int:
        return sum(self._put(message) for message in messages)

    def has_unread_events(self) -> bool:
        return self.stalled

    def set_flow(self, word: int) -> None:
        assert word in (0, 2)

    def _put(self, message: bytes) -> bool:
        assert RESPONSE_HEADER.unpack_from(message)[1] == len(message) <= self.message_max
        return not self.stalled


class Buffer:
    """A client's fake buffer file, filled with repetitions of its path."""

    def __init__(self, content: bytes) -> None:
        self._content = bytearray(content)

    def read(self, offset: int, size_bytes: int) -> bytes:
        return bytes(self._content[offset : offset + size_bytes])

    def write(self, offset: int, data: bytes) -> None:
        self._content[offset : offset + len(data)] = data

    def close(self) -> None:
        pass


class Buffers:
    """Opens a fake buffer for any path."""

    def open(self, path: bytes, size_bytes: int, owner: Credentials) -> Buffer:
        return Buffer(path * 40)


def library_requests(data: bytes) -> None:
    """Fuzz all services of a running single-node cluster.

    Each request gets at most one response, queues stay bounded, and the clients leave no state behind unless they have
    shut the node down.
    """
    host, now = lone_node()
    node = host.node
    node.api.shared_buffers = Buffers()
    services = list(QB_SERVICES.values())
    links = [Client() for _ in range(2 * len(services))]
    sessions = [
        node.qb.open(services[number % len(services)], Credentials(4711 + number, 0, 0), link)
        for number, link in enumerate(links)
    ]
    for kind, content in chunks(data, 64):
        number = (kind & 7) % len(services) + (len(services) if kind & SECOND else 0)
        link, session = links[number], sessions[number]
        link.stalled = bool(kind & STALLED)
        node.set_time(now)
        if session.accepts:
            before = link.responses
            session.receive_all([_request(kind, content)])
            assert link.responses <= before + 1
        if kind & TOKEN:
            now = _go_on(host, now)
            if node.ended:
                break
        _flush(host, sessions)
    for session in sessions:
        node.qb.close(session)
    settle(host, now)
    assert not node.qb.sessions
    assert not node.qb.with_work
    assert node.ended or not node.cpg.groups()


def _request(kind: int, content: bytes) -> bytes:
    if kind & RAW_REQUEST:
        return content
    ident, body = content[0] if content else 0, content[1:]
    return REQUEST_HEADER.pack(ident, REQUEST_HEADER.size + len(body)) + body


def _go_on(host: Host, now: float) -> float:
    """Complete any requested configuration reload, and let the token rotate."""
    effects = host.take()
    if any(isinstance(effect, ReadConfiguration) for effect in effects):
        host.node.configuration_read(configuration(1, 1), now)
    return settle(host, now)


def _flush(host: Host, sessions: list[QbSession]) -> None:
    host.node.qb.update_flow_control()
    for session in list(host.node.qb.with_work):
        if session.flush():
            del host.node.qb.with_work[session]
    for session in sessions:
        assert session.queued_bytes <= CLIENT_BACKLOG_BYTES_MAX + MESSAGE_SIZE_MAX
