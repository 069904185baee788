"""A Unix stream socket for asyncio and trio.

This replaces anyio's Unix stream, which can fail on close under asyncio. The failure occurs if data arrives during the
close, or (until anyio 4.15) if the reading task was just cancelled. This module avoids it by using a plain socket, and
relies on anyio only to wait until the socket is readable or writable.
"""

import select
import socket

import anyio

from totemd.client.sockets import new_socket

RETRY_DELAY_S = 0.01
"""Delay before retrying `connect` when the listen backlog is full."""


class LocalStream:
    """A connected Unix socket. At most one task may receive, and one may send, at a time."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection

    async def receive(self, size_bytes: int) -> bytes:
        """Return the next chunk of data, or b"" at the end of the stream. Raises OSError."""
        while True:
            if self._socket.fileno() < 0:
                # This is a forked child.
                return b""
            await anyio.wait_readable(self._socket)
            try:
                return self._socket.recv(size_bytes)
            except BlockingIOError:
                continue

    async def stays_silent(self, timeout_s: float) -> bool:
        """Wait until there is something to receive. Return True if there is still nothing after `timeout_s`."""
        if self._socket.fileno() < 0:
            return False
        poll = select.poll()
        poll.register(self._socket, select.POLLIN)
        if poll.poll(0):
            return False
        with anyio.move_on_after(timeout_s):
            await anyio.wait_readable(self._socket)
            return False
        # If this process was stalled, the timeout can fire although data has arrived.
        return self._socket.fileno() >= 0 and not poll.poll(0)

    def send_now(self, data: bytes) -> int:
        """Send without blocking and return the number of bytes sent. No other task may be sending."""
        try:
            return self._socket.send(data)
        except OSError:
            # The reader will see the error.
            return 0

    async def send(self, data: bytes) -> None:
        """Send all of `data`. Raise OSError if only part of it could be sent."""
        rest = memoryview(data)
        while rest:
            try:
                rest = rest[self._socket.send(rest) :]
            except BlockingIOError:
                await anyio.wait_writable(self._socket)

    def close(self) -> None:
        """Close the socket. No task may still be waiting on it."""
        self._socket.close()


async def open_stream(path: str, buffer_bytes: int) -> LocalStream:
    """Connect to the Unix socket at `path`. Raises OSError."""
    connection = new_socket(buffer_bytes)
    try:
        connection.setblocking(False)
        while True:
            try:
                connection.connect(path)
                return LocalStream(connection)
            except BlockingIOError:
                await anyio.sleep(RETRY_DELAY_S)
    except BaseException:
        connection.close()
        raise
