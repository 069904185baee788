"""Frames of the native socket: a u32 big-endian length, then one msgpack map (protocol/, chapter "Native socket").

Clients and servers both use this module. `FrameDecoder` accepts bytes in arbitrary pieces, and buffers at most one
incomplete frame plus the last input. Decoding a frame cannot take much more memory than the frame's size, because
container sizes are limited and extension types are rejected. The stream cannot be resynchronized after invalid data, so
`BadFrame` is fatal.
"""

from collections.abc import Mapping
from struct import Struct
from typing import Any, Final, TypeAlias

import msgpack

from totemd.errors import BadFrame
from totemd.limits import FRAME_SIZE_MAX, PROCESSOR_COUNT_MAX
from totemd.record import record

Frame: TypeAlias = dict[str, Any]

_LENGTH: Final = Struct(">I")
LENGTH_SIZE: Final = _LENGTH.size

_TEXT: Final = frozenset((str,))

_pack: Final = msgpack.packb
_unpack: Final = msgpack.unpackb


@record
class FrameBounds:
    """Limits on the number of entries in each msgpack array and map of a received frame."""

    array_entries_max: int
    map_entries_max: int


# msgpack allocates an array's declared length before reading its items, at up to 1024 nesting levels. A small request
# with nested arrays could therefore exhaust memory. The largest map is in the request that adds a link, which has one
# address per node.
REQUEST_BOUNDS: Final = FrameBounds(array_entries_max=0, map_entries_max=PROCESSOR_COUNT_MAX)
"""The size limits for msgpack arrays and maps in a client's request. Arrays are not allowed at all."""

REPLY_BOUNDS: Final = FrameBounds(array_entries_max=FRAME_SIZE_MAX, map_entries_max=FRAME_SIZE_MAX)
"""The limits on arrays and maps in frames from the daemon. They are generous, because the client trusts its daemon."""


class FrameDecoder:
    """Splits a byte stream into length-prefixed msgpack frames. After one invalid frame it always raises BadFrame."""

    def __init__(self, bounds: FrameBounds = REQUEST_BOUNDS) -> None:
        self._bounds = bounds
        # The bytes are copied only if a frame arrives in several pieces, which is rare.
        self._buffer: bytes | bytearray = b""
        """The received bytes from which frames are decoded."""
        self._start = 0
        self._broken: str | None = None

    @property
    def buffered_bytes(self) -> int:
        """The number of received bytes that have not been decoded into frames yet."""
        return len(self._buffer) - self._start

    @property
    def has_frame(self) -> bool:
        """Whether the next frame is complete or known to be invalid, so that `take` would return it or raise
        BadFrame."""
        if self._broken is not None:
            return True
        available = self.buffered_bytes - LENGTH_SIZE
        if available < 0:
            return False
        length = self._next_length()
        return not 0 < length <= FRAME_SIZE_MAX or available >= length

    def feed(self, data: bytes) -> list[Frame]:
        """Append received bytes to the buffer and return all complete frames. Raise BadFrame at the first invalid
        one."""
        self.append(data)
        frames = []
        while (frame := self.take()) is not None:
            frames.append(frame)
        return frames

    def append(self, data: bytes) -> None:
        """Append received bytes to the buffer without decoding them."""
        buffer = self._buffer
        if not buffer:
            self._buffer = bytes(data)
        elif isinstance(buffer, bytearray):
            del buffer[: self._start]
            buffer += data
        else:
            self._buffer = bytearray().join((memoryview(buffer)[self._start :], data))
        self._start = 0

    def take(self) -> Frame | None:
        """Decode the next frame. Return None if it is incomplete; raise BadFrame if it is invalid."""
        if self._broken is not None:
            raise BadFrame(self._broken)
        available = self.buffered_bytes - LENGTH_SIZE
        if available < 0:
            return None
        length = self._next_length()
        if not 0 < length <= FRAME_SIZE_MAX:
            raise self._mark_broken(f"invalid frame length: {length} bytes, expected 1 to {FRAME_SIZE_MAX}")
        if available < length:
            return None
        begin = self._start + LENGTH_SIZE
        self._start = end = begin + length
        buffer = self._buffer
        if end == len(buffer):
            self._buffer, self._start = b"", 0
        return self._decode(memoryview(buffer)[begin:end])

    def _next_length(self) -> int:
        length: int = _LENGTH.unpack_from(self._buffer, self._start)[0]
        return length

    def _decode(self, body: memoryview) -> Frame:
        try:
            frame = _unpack(
                body,
                max_array_len=self._bounds.array_entries_max,
                max_map_len=self._bounds.map_entries_max,
                max_ext_len=0,
            )
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            text = str(error) or type(error).__name__
        else:
            if isinstance(frame, dict):
                if _TEXT.issuperset(map(type, frame)):
                    return frame
                text = "the top-level keys must be strings"
            else:
                text = f"the top level must be a map, not {type(frame).__name__}"
        raise self._mark_broken(f"the received frame is not valid msgpack or has an unsupported structure: {text}")

    def _mark_broken(self, text: str) -> BadFrame:
        self._broken = text
        self._buffer, self._start = b"", 0
        return BadFrame(text)


def encode_frame(frame: Mapping[str, object]) -> bytes:
    """Encode a frame with its length prefix. Raise BadFrame if it exceeds FRAME_SIZE_MAX."""
    body: bytes = _pack(frame)
    if len(body) > FRAME_SIZE_MAX:
        raise BadFrame(
            f"message too large: the frame would have {len(body)} bytes; at most {FRAME_SIZE_MAX} are allowed"
        )
    return _LENGTH.pack(len(body)) + body


def frame_head(size_bytes: int) -> bytes:
    """Return the 4-byte length prefix for a frame body of `size_bytes`. The caller must check the frame size limit."""
    return _LENGTH.pack(size_bytes)
