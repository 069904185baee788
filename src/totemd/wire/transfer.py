"""Chunks of data that is too large for one message (protocol/, chapter "Services", section transfer)."""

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
    """The chunk at `offset` of a transfer with a total of `size` bytes and the SHA-256 hash `digest`."""

    digest: bytes
    offset: int
    size: int
    data: bytes


def encode_piece(service: int, function: int, piece: Piece) -> bytes:
    """Encode a chunk as a whole message of the given service and function."""
    header = encode_service_header(service, function, _HEAD_SIZE + len(piece.data))
    return header + _PIECE.pack(piece.digest, piece.offset, piece.size) + piece.data


def decode_piece(message: bytes) -> Piece:
    """Decode a message with a chunk. Raise BadPacket if it is malformed."""
    if len(message) < _HEAD_SIZE:
        raise BadPacket("transfer: piece truncated", f"{len(message)} bytes, expected at least {_HEAD_SIZE}")
    digest, offset, size = _PIECE.unpack_from(message, SERVICE_HEADER_SIZE)
    data = message[_HEAD_SIZE:]
    if size > TRANSFER_BYTES_MAX or offset + len(data) > size or not data:
        raise BadPacket(
            "transfer: piece beyond the contents", f"invalid chunk of {len(data)} bytes at offset {offset} of {size}"
        )
    return Piece(digest, offset, size, data)
