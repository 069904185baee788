"""Splitting a fuzz input into several messages."""

import struct
from collections.abc import Iterator


def chunks(data: bytes, most: int = 256) -> Iterator[tuple[int, bytes]]:
    """Split into (kind, bytes). A chunk has a kind byte, a two-byte length and data, which may be truncated."""
    start = 0
    for _ in range(most):
        if start + 3 > len(data):
            return
        kind, length = struct.unpack_from("<BH", data, start)
        yield kind, data[start + 3 : start + 3 + length]
        start += 3 + length


def chunk(kind: int, data: bytes) -> bytes:
    """Encode one chunk of at most 65535 bytes."""
    return struct.pack("<BH", kind, len(data)) + data
