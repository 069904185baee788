"""Reads length-prefixed frames from a trio stream."""

import trio

from totemd.host.tls_frames import frame_size
from totemd.managed.join.messages import LENGTH_SIZE


class FrameReader:
    """Splits a trio byte stream into messages (frames), each of which is prefixed with its length."""

    def __init__(self, stream: trio.abc.ReceiveStream) -> None:
        self._stream = stream
        self._buffer = bytearray()

    async def take(self, size_max: int) -> bytes:
        """Return the next frame's body. Raise BadPacket if it exceeds `size_max`, and BrokenResourceError at EOF."""
        await self._fill(LENGTH_SIZE)
        end = LENGTH_SIZE + frame_size(bytes(self._buffer[:LENGTH_SIZE]), size_max)
        await self._fill(end)
        body = bytes(self._buffer[LENGTH_SIZE:end])
        del self._buffer[:end]
        return body

    async def _fill(self, size: int) -> None:
        while len(self._buffer) < size:
            data = await self._stream.receive_some(65536)
            if not data:
                raise trio.BrokenResourceError
            self._buffer += data
