"""Encodes and decodes the chunks in which large payloads are sent (protocol/, chapter "Services", section transfer)."""

from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.limits import TRANSFER_BYTES_MAX
from totemd.record import record
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

_PIECE: Final = Struct("<32sQQ")
_HEAD_SIZE: Final = SERVICE_HEADER_SIZE + _PIECE.size


@record
class Piece:
    """A message that carries one chunk of a large payload.

    `offset` is the chunk's position. `size` and `digest` are the length and the SHA-256 hash of the whole payload.
    """

    digest: bytes
    offset: int
    size: int
    data: bytes


def encode_piece(service: int, function: int, piece: Piece) -> bytes:
    """Encode one chunk of a large data transfer as a message with the given service and function ids."""
    header = encode_service_header(service, function, _HEAD_SIZE + len(piece.data))
    return header + _PIECE.pack(piece.digest, piece.offset, piece.size) + piece.data


def decode_piece(message: bytes) -> Piece:
    """Decode a message that carries one chunk of a large data transfer. Raise BadPacket if it is malformed."""
    if len(message) < _HEAD_SIZE:
        raise BadPacket(
            "transfer: piece truncated",
            text=f"truncated data transfer message: {len(message)} bytes, expected at least {_HEAD_SIZE}",
        )
    digest, offset, size = _PIECE.unpack_from(message, SERVICE_HEADER_SIZE)
    data = message[_HEAD_SIZE:]
    if size > TRANSFER_BYTES_MAX or offset + len(data) > size or not data:
        raise BadPacket(
            "transfer: piece beyond the contents",
            text=f"invalid chunk of {len(data)} bytes at offset {offset} of a {size}-byte transfer: "
            f"expected a non-empty chunk inside a transfer of at most {TRANSFER_BYTES_MAX} bytes",
        )
    return Piece(digest, offset, size, data)
