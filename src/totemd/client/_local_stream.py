"""A local socket as asyncio and trio wait for it.

anyio has a stream of its own for these, whose end trips over itself under asyncio if its reader was just cancelled
(until 4.15), or if something comes at that moment. What it has for waiting alone does not.
"""

import socket

import anyio

from totemd.client.sockets import new_socket

AGAIN_S = 0.01
"""So soon it is tried again to connect, where too many others do."""


class LocalStream:
    """One task at a time may receive, and one send."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection

    async def receive(self, size_bytes: int) -> bytes:
        """What comes next; nothing at the end. OSError."""
        while True:
            await anyio.wait_readable(self._socket)
            try:
                return self._socket.recv(size_bytes)
            except BlockingIOError:
                continue

    def send_now(self, data: bytes) -> int:
        """How many bytes of it the other end takes without a wait; nobody else may be sending."""
        try:
            return self._socket.send(data)
        except OSError:
            # Whoever reads learns why.
            return 0

    async def send(self, data: bytes) -> None:
        """OSError: not all of it was sent."""
        rest = memoryview(data)
        while rest:
            try:
                rest = rest[self._socket.send(rest) :]
            except BlockingIOError:
                await anyio.wait_writable(self._socket)

    def close(self) -> None:
        """Nobody may be waiting any more."""
        self._socket.close()


async def open_stream(path: str, buffer_bytes: int) -> LocalStream:
    """Connect. OSError."""
    connection = new_socket(buffer_bytes)
    try:
        connection.setblocking(False)
        while True:
            try:
                connection.connect(path)
                return LocalStream(connection)
            except BlockingIOError:
                await anyio.sleep(AGAIN_S)
    except BaseException:
        connection.close()
        raise
