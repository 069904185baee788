"""Faster ways to encode with msgpack.

Its `packb` allocates a large buffer for each value, and copies a large byte string twice.
"""

from struct import Struct
from typing import Any, Final

import msgpack

_BYTES_8: Final = Struct(">BB")
_BYTES_16: Final = Struct(">BH")
_BYTES_32: Final = Struct(">BI")
"""The layout of msgpack's bin 32 header: a type code and a 32-bit length."""

_REUSED_BYTES_MAX: Final = 64 * 1024
"""A packer's buffer never shrinks, so the packer is dropped after a larger value."""

_idle_packers: Final[list[Any]] = []


def pack(value: object) -> bytes:
    """Return the msgpack encoding of `value`. Any thread may call this."""
    try:
        packer = _idle_packers.pop()
    except IndexError:
        packer = msgpack.Packer()
    packed: bytes = packer.pack(value)
    if len(packed) <= _REUSED_BYTES_MAX:
        _idle_packers.append(packer)
    return packed


def packed_up_to_bytes(value: object, size: int) -> bytes:
    """Return the msgpack encoding of `value`, up to the content of its final byte string.

    The last item in `value` must be the placeholder b"". The caller completes the encoding by appending `size` bytes of
    content.
    """
    return pack(value)[: -_BYTES_8.size] + bytes_head(size)


def bytes_head(size: int) -> bytes:
    """Return the msgpack header for a byte string of `size` bytes."""
    if size < 1 << 8:
        return _BYTES_8.pack(0xC4, size)
    if size < 1 << 16:
        return _BYTES_16.pack(0xC5, size)
    return _BYTES_32.pack(0xC6, size)
