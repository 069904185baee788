"""The 16-byte header of every service and synchronization message (protocol/, chapter "Services").

`id` is service << 16 | function, and `size` covers the whole message. Both fields are aligned to 8 bytes.
"""

from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.record import record

_HEADER: Final = Struct("<i4xi4x")
SERVICE_HEADER_SIZE: Final = _HEADER.size


@record
class ServiceHeader:
    """A message's service, function and declared size. Receivers use the actual length instead of `size`."""

    service: int
    function: int
    size: int


def encode_service_header(service: int, function: int, size: int) -> bytes:
    """Encode the header of a message whose total size, including the header, is `size` bytes."""
    return _HEADER.pack(service << 16 | function, size)


def decode_service_header(message: bytes) -> ServiceHeader:
    """Decode the header at the start of `message`. Raise BadPacket if the message is too short."""
    if len(message) < SERVICE_HEADER_SIZE:
        raise BadPacket("service header truncated", f"{len(message)} bytes, expected at least {SERVICE_HEADER_SIZE}")
    ident, size = _HEADER.unpack_from(message)
    return ServiceHeader((ident >> 16) & 0xFFFF, ident & 0xFFFF, size)
