"""Support for libcpg's zero-copy multicasts, whose data is passed in a shared-memory file (protocol/, [LIB-305]).

The client creates the file and sends its path. The daemon opens and unlinks the file, and writes a handle into it. The
client's later requests name the file by that handle.

The client can modify or truncate the file at any time. The daemon therefore does not map the file: it reads each
message into private memory before validating and sending it.
"""

from struct import Struct
from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ipc.libqb.cpg_messages import MULTICAST
from totemd.ipc.native.ports import Credentials, SharedBuffer, SharedBuffers
from totemd.limits import ZERO_COPY_BUFFERS_MAX

_ADDRESS: Final = Struct("=Q")
_ADDRESS_OFFSET: Final = 8
_HEADER_SIZE: Final = 16
"""The size in bytes of a zero-copy buffer's header, which precedes the multicast request in the file."""


class ZeroCopyBuffers:
    """The shared-memory buffers that one libcpg client has allocated for zero-copy multicasts, by handle."""

    def __init__(self, buffers: SharedBuffers, owner: Credentials) -> None:
        self._buffers = buffers
        self._owner = owner
        self._open: dict[int, SharedBuffer] = {}
        self._last_address = 0

    def allocate(self, path: bytes, size_bytes: int) -> None:
        """Open a client's shared-memory file as a zero-copy buffer, and write the buffer's handle into the file.

        Raises ServiceError for a bad path or size (INVALID_PARAM), the wrong owner (ACCESS) or too many buffers
        (NO_RESOURCES).
        """
        if size_bytes < _HEADER_SIZE + MULTICAST.size:
            raise ServiceError(
                Code.INVALID_PARAM, f"a zero-copy buffer of {size_bytes} bytes is too small for a request"
            )
        # Open the file even if there are too many buffers, because the client relies on us to unlink it.
        buffer = self._buffers.open(path, size_bytes, self._owner)
        address = self._last_address + 1
        try:
            if len(self._open) >= ZERO_COPY_BUFFERS_MAX:
                raise ServiceError(
                    Code.NO_RESOURCES, f"too many zero-copy buffers: the limit is {ZERO_COPY_BUFFERS_MAX}"
                )
            buffer.write(_ADDRESS_OFFSET, _ADDRESS.pack(address))
        except ServiceError:
            buffer.close()
            raise
        self._last_address = address
        self._open[address] = buffer

    def free(self, address: int) -> None:
        """Close the zero-copy buffer with the handle `address`. Raise ServiceError (NOT_EXIST) if there is none."""
        buffer = self._open.pop(address, None)
        if buffer is None:
            raise _unknown(address)
        buffer.close()

    def request(self, address: int) -> tuple[int, bytes]:
        """Read the multicast that a client has placed in a zero-copy buffer, and return its delivery guarantee and
        payload.

        Raises ServiceError if the buffer is unknown (NOT_EXIST) or truncated (INVALID_PARAM).
        """
        buffer = self._open.get(address)
        if buffer is None:
            raise _unknown(address)
        head = buffer.read(_HEADER_SIZE, MULTICAST.size)
        if len(head) < MULTICAST.size:
            raise ServiceError(Code.INVALID_PARAM, "the client has truncated its zero-copy buffer")
        guarantee, size_bytes = MULTICAST.unpack(head)
        data = buffer.read(_HEADER_SIZE + MULTICAST.size, size_bytes)
        if len(data) < size_bytes:
            raise ServiceError(
                Code.INVALID_PARAM, f"truncated zero-copy multicast: {len(data)} bytes of data, expected {size_bytes}"
            )
        return guarantee, data

    def close(self) -> None:
        """Release all buffers."""
        for buffer in self._open.values():
            buffer.close()
        self._open.clear()


def _unknown(address: int) -> ServiceError:
    return ServiceError(Code.NOT_EXIST, f"unknown zero-copy buffer handle {address}")
