"""msgpack encoding of values that end with a large byte string, without copying that string.

The msgpack library would copy the string twice.
"""

from struct import Struct
from typing import Final

import msgpack

_BYTES_8: Final = Struct(">BB")
_BYTES_16: Final = Struct(">BH")
_BYTES_32: Final = Struct(">BI")
"""The layout of msgpack's bin 32 header: a type code and a 32-bit length."""


def packed_up_to_bytes(value: object, size: int) -> bytes:
    """Return the msgpack encoding of `value`, up to the content of its final byte string.

    The last item in `value` must be the placeholder b"". The caller completes the encoding by appending `size` bytes of
    content.
    """
    packed: bytes = msgpack.packb(value)
    return packed[: -_BYTES_8.size] + bytes_head(size)


def bytes_head(size: int) -> bytes:
    """Return the msgpack header for a byte string of `size` bytes."""
    if size < 1 << 8:
        return _BYTES_8.pack(0xC4, size)
    if size < 1 << 16:
        return _BYTES_16.pack(0xC5, size)
    return _BYTES_32.pack(0xC6, size)
