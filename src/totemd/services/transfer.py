"""Sends a service's state in chunks to the members that lack it, when the state is too large for one message.

The transfer runs after synchronization, because synchronization blocks all client messages. During synchronization a
service exchanges only versions and digests. Then one member that has the state calls `send`, and the members that lack
it call `expect`.

Chunks are totally ordered, so every receiver has the whole state before it sees any message sent after the last chunk.
Only a few chunks are in flight at a time, which leaves room for other messages.
"""

from collections.abc import Callable
from hashlib import sha256
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import TRANSFER_BYTES_MAX
from totemd.services.base import Host
from totemd.wire.transfer import Piece, decode_piece, encode_piece

PIECE_BYTES: Final = 32 * 1024
PIECES_IN_FLIGHT_MAX: Final = 8


class Transfer:
    """Sends and receives a service's state in chunks, when that state is too large for one message.

    `function` is the message type that the service uses for chunks. The service must call `receive` for each chunk,
    `retry_pending` when the send queue has room again, and `stop` when the membership changes.
    """

    def __init__(self, host: Host, service_id: int, function: int, received: Callable[[bytes], None]) -> None:
        """Set up state transfer for a service. `received` is called with the data once all its chunks have arrived."""
        self._host = host
        self._service_id = service_id
        self._function = function
        self._received = received
        self._expected: bytes | None = None
        self._parts: list[bytes] = []
        self._size = 0
        self._sending = b""
        self._digest = b""
        self._sent = 0
        self._in_flight = 0

    @staticmethod
    def digest(contents: bytes) -> bytes:
        """Return the SHA-256 digest of `contents`, used to verify data that is transferred between nodes."""
        return sha256(contents).digest()

    @property
    def expecting(self) -> bool:
        """Whether this node is waiting to receive a service's state from another member."""
        return self._expected is not None

    def send(self, contents: bytes) -> None:
        """Multicast a service's state (`contents`) in chunks. Raise ValueError if it exceeds TRANSFER_BYTES_MAX."""
        if len(contents) > TRANSFER_BYTES_MAX:
            raise ValueError(
                f"state transfer too large: {len(contents)} bytes exceed the limit of {TRANSFER_BYTES_MAX} bytes"
            )
        self._sending, self._digest, self._sent, self._in_flight = contents, self.digest(contents), 0, 0
        self._send_chunks()

    def expect(self, digest: bytes) -> None:
        """Start collecting the chunks of a state transfer, identified by the SHA-256 `digest` of the complete data."""
        self._expected, self._parts, self._size = digest, [], 0

    def stop(self) -> None:
        """Abort the transfer after a membership change. The service must choose senders and receivers again."""
        self._expected, self._parts, self._size = None, [], 0
        self._sending, self._sent, self._in_flight = b"", 0, 0

    def retry_pending(self) -> bool:
        """Continue multicasting the service's state. Return False if a full send queue still holds up a chunk."""
        self._send_chunks()
        return self._in_flight >= PIECES_IN_FLIGHT_MAX or self._sent >= len(self._sending)

    def receive(self, sender: NodeId, message: bytes) -> None:
        """Handle a received chunk of a service's state. Raise BadPacket if the chunk is invalid."""
        piece = decode_piece(message)
        if sender == self._host.nodeid and piece.digest == self._digest:
            self._in_flight -= 1
            self._send_chunks()
        if piece.digest != self._expected:
            return
        if piece.offset != self._size:
            # The chunk is from another sender or a restarted transfer of the same data, so it can be ignored.
            return
        self._parts.append(piece.data)
        self._size += len(piece.data)
        if self._size >= piece.size:
            self._complete()

    def _complete(self) -> None:
        contents = b"".join(self._parts)
        if self.digest(contents) != self._expected:
            self._parts, self._size = [], 0
            raise BadPacket(
                "contents are not what was announced",
                text=f"the transferred state ({len(contents)} bytes) does not match its SHA-256 digest",
            )
        self._expected, self._parts = None, []
        self._received(contents)

    def _send_chunks(self) -> None:
        """Multicast further chunks of the state, until the send queue is full or too many chunks await delivery."""
        while self._sent < len(self._sending) and self._in_flight < PIECES_IN_FLIGHT_MAX:
            data = self._sending[self._sent : self._sent + PIECE_BYTES]
            piece = Piece(self._digest, self._sent, len(self._sending), data)
            if not self._host.multicast(encode_piece(self._service_id, self._function, piece)):
                return
            self._sent += len(data)
            self._in_flight += 1
