"""The libqb handshake: a client's connection request, and the reply with the paths of its ring buffers or sockets."""

from enum import IntEnum
from struct import Struct
from typing import Final

from totemd.errors import BadRing
from totemd.limits import MESSAGE_SIZE_MAX

AUTHENTICATE: Final = -1
"""The message id of a libqb client's connection request, and of the daemon's reply to it."""
DISCONNECT: Final = -3
"""The message id with which a libqb client announces that it is disconnecting."""

_REQUEST: Final = Struct("=i4xi4xI4x")
REQUEST_SIZE: Final = _REQUEST.size
_REPLY: Final = Struct("=i4xi4xi4xiIQ4096s4096s4096s")
# Also the lowest value to which a connection's message size limit is set.
REPLY_SIZE: Final = _REPLY.size
"""The size of the libqb handshake reply, in bytes."""


class ConnectionType(IntEnum):
    """How a libqb connection carries its messages after the handshake: over sockets or through shared memory."""

    SOCKET = 0
    SHARED_MEMORY = 1


def decode_request(data: bytes) -> int:
    """Decode a libqb connection request, and return the maximum message size that the client asks for.

    The size is clamped to the allowed range. Raise BadRing if `data` is not a connection request.
    """
    ident, size, wanted = _REQUEST.unpack(data)
    if ident != AUTHENTICATE or size != REQUEST_SIZE:
        raise BadRing(f"invalid libqb handshake: got message id {ident} of {size} bytes, expected a connection request")
    message_max: int = wanted
    return min(max(message_max, REPLY_SIZE), MESSAGE_SIZE_MAX)


def accept(kind: ConnectionType, message_max: int, connection: int, *paths: str) -> bytes:
    """Encode the libqb handshake reply that accepts a client.

    `*paths` must be three file paths: those of the client's request, response and event channels.
    """
    request, response, event = (path.encode() for path in paths)
    return _REPLY.pack(AUTHENTICATE, REPLY_SIZE, 0, kind, message_max, connection, request, response, event)


def refuse(error: int) -> bytes:
    """Encode the reply to a rejected client. `error` is a positive errno(3)."""
    return _REPLY.pack(AUTHENTICATE, REPLY_SIZE, -error, 0, 0, 0, b"", b"", b"")
