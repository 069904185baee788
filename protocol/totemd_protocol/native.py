"""One frame of the native socket: a big-endian length and a msgpack map (chapter "Native socket")."""

from typing import Any

import msgpack
from construct import Adapter, Bytes, Check, Int32ub, Struct, this

FRAME_SIZE_MAX = 1024 * 1024 + 65536


class _MsgpackMap(Adapter):  # type: ignore[misc]  # construct has no types
    """An adapter between msgpack bytes and a dict with string keys."""

    def _decode(self, obj: bytes, context: Any, path: str) -> dict[str, Any]:
        value = msgpack.unpackb(obj, raw=False, strict_map_key=True)
        if not isinstance(value, dict) or not all(isinstance(key, str) for key in value):
            raise ValueError("invalid frame: expected one msgpack map with string keys")
        return value

    def _encode(self, obj: dict[str, Any], context: Any, path: str) -> bytes:
        packed: bytes = msgpack.packb(obj, use_bin_type=True)
        return packed


FRAME = Struct("length" / Int32ub, Check(this.length <= FRAME_SIZE_MAX), "body" / _MsgpackMap(Bytes(this.length)))
"""A length-prefixed frame. Building it requires the length; `build_frame` computes that."""


def parse_frame(data: bytes) -> dict[str, Any]:
    """Return the map in the first frame of `data`. Raise ValueError, or a construct or msgpack error, if invalid."""
    body: dict[str, Any] = FRAME.parse(data).body
    return body


def build_frame(body: dict[str, Any]) -> bytes:
    """Encode `body` as a length-prefixed msgpack frame."""
    packed: bytes = msgpack.packb(body, use_bin_type=True)
    length: bytes = Int32ub.build(len(packed))
    return length + packed
