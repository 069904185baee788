"""msgpack of what ends with many bytes, without a copy of them: the library makes two."""

from struct import Struct
from typing import Final

import msgpack

_BYTES_8: Final = Struct(">BB")
_BYTES_16: Final = Struct(">BH")
_BYTES_32: Final = Struct(">BI")
"""What msgpack has in front of bytes: their kind, and how many there are."""


def packed_up_to_bytes(value: object, size: int) -> bytes:
    """`value` ends with empty bytes. What it would be packed as with `size` bytes in their place, up to these."""
    packed: bytes = msgpack.packb(value)
    return packed[: -_BYTES_8.size] + bytes_head(size)


def bytes_head(size: int) -> bytes:
    """What is in front of so many bytes."""
    if size < 1 << 8:
        return _BYTES_8.pack(0xC4, size)
    if size < 1 << 16:
        return _BYTES_16.pack(0xC5, size)
    return _BYTES_32.pack(0xC6, size)
