"""The TCP connection of a live move. Both QEMUs get it ready-made, so neither listens on the network.

The functions raise OSError.
"""

import errno
import hmac
import selectors
import socket
import struct
import time
from contextlib import suppress
from typing import Final, Self

from totemd.ownership.migration import MIGRATION_PORTS

SILENCE_S: Final = 10
"""How long the other side may accept no data."""
CALLERS_MAX: Final = 64
QUEUE_S: Final = 0.005
"""How long the memory may delay other packets at the slowest link."""
WINDOW_BYTES_MIN: Final = 64 << 10
WINDOW_BYTES_MAX: Final = 16 << 20

_SO_SNDBUFFORCE: Final = getattr(socket, "SO_SNDBUFFORCE", 32)
_TCP_USER_TIMEOUT: Final = getattr(socket, "TCP_USER_TIMEOUT", 18)
_SO_MAX_PACING_RATE: Final = 47
_CLASS_BULK: Final = 0x20
"""DSCP CS1."""
_PRIORITY_BULK: Final = 2
_TCP_INFO: Final = struct.Struct("=120xQ20xI")
"""tcpi_bytes_acked and tcpi_min_rtt."""


def _greeting(key: bytes) -> bytes:
    return hmac.digest(key, b"totemd migration greeting", "sha256")


def connect(address: str, port: int, key: bytes) -> socket.socket:
    """Connect to a Listener, which need not be in `accept` yet."""
    with socket.create_connection((address, port), SILENCE_S) as connection:
        connection.sendall(_greeting(key))
        _configure(connection)
        return connection.dup()


class Listener:
    """Listens on the first free one of MIGRATION_PORTS."""

    def __init__(self, address: str) -> None:
        self._callers: list[socket.socket] = []
        for port in MIGRATION_PORTS:
            family, *_, place = socket.getaddrinfo(address, port, flags=socket.AI_NUMERICHOST)[0]
            try:
                self._socket = socket.create_server(place, family=family, backlog=socket.SOMAXCONN)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
            else:
                self._socket.setblocking(False)
                self.port = port
                return
        raise OSError(f"the TCP ports {MIGRATION_PORTS[0]} to {MIGRATION_PORTS[-1]} of {address} are in use")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Free the port."""
        self._socket.close()
        while self._callers:
            self._callers.pop().close()

    def accept(self, key: bytes, timeout_s: float) -> socket.socket:
        """Return the connection of the caller that knows the key, and stop listening. Others cannot hold it up."""
        expected = _greeting(key)
        deadline = time.monotonic() + timeout_s
        while (left_s := deadline - time.monotonic()) > 0:
            for caller in self._wait_for_greetings(len(expected), left_s):
                self._callers.remove(caller)
                with caller, suppress(OSError):
                    if hmac.compare_digest(caller.recv(len(expected)), expected):
                        caller.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 1)
                        _configure(caller)
                        self.close()
                        return caller.dup()
            if len(self._callers) > CALLERS_MAX:
                self._callers.pop(0).close()
        raise TimeoutError(f"the other node has not connected to TCP port {self.port} within {timeout_s:g} s")

    def _wait_for_greetings(self, size: int, timeout_s: float) -> list[socket.socket]:
        """Admit one new caller. Return those that have sent `size` bytes, or have hung up."""
        with selectors.PollSelector() as selector:
            for waiting in (self._socket, *self._callers):
                selector.register(waiting, selectors.EVENT_READ)
            ready = [entry.fileobj for entry, _ in selector.select(timeout_s)]
        with suppress(BlockingIOError, ConnectionError):
            newcomer, _ = self._socket.accept()
            self._callers.append(newcomer)
            newcomer.setblocking(False)
            newcomer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, size)
        return [caller for caller in self._callers if caller in ready]


def _configure(connection: socket.socket) -> None:
    if connection.family == socket.AF_INET6:
        connection.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, _CLASS_BULK)
    else:
        connection.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, _CLASS_BULK)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, _PRIORITY_BULK)
    # A QEMU that is blocked on the last pages answers no command. The kernel frees it, even if totemd was killed.
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
    connection.setsockopt(socket.IPPROTO_TCP, _TCP_USER_TIMEOUT, (SILENCE_S + 2) * 1000)


def window_bytes(bytes_per_s: float, round_trip_s: float) -> int:
    """Return how much may be in flight, given the achieved rate and the round trip of the idle path.

    As in FAST TCP, the window grows until it adds a set delay. Moves that share a link share that delay too.
    """
    return min(max(int(bytes_per_s * (round_trip_s + QUEUE_S)), WINDOW_BYTES_MIN), WINDOW_BYTES_MAX)


class Flow:
    """Keeps a sender from filling the queues that it shares with the ring, whatever the speed of the path.

    The kernel enforces the limits. So they cover the last pages, which QEMU does not limit, and outlive this process.
    """

    def __init__(self, connection: socket.socket, limit_bytes_per_s: int) -> None:
        self._connection = connection
        self._delivered_bytes = 0
        self._measured_at = time.monotonic()
        self._delivered_at = self._measured_at
        self._set_window(WINDOW_BYTES_MIN)
        if limit_bytes_per_s:
            connection.setsockopt(socket.SOL_SOCKET, _SO_MAX_PACING_RATE, struct.pack("Q", limit_bytes_per_s))

    @property
    def is_stalled(self) -> bool:
        """Whether nothing has been delivered for SILENCE_S."""
        return self._measured_at - self._delivered_at > SILENCE_S

    def adjust(self) -> None:
        """Fit the window to the rate since the last call."""
        now = time.monotonic()
        info = self._connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
        delivered_bytes, round_trip_us = _TCP_INFO.unpack(info)
        if delivered_bytes > self._delivered_bytes:
            self._delivered_at = now
        bytes_per_s = (delivered_bytes - self._delivered_bytes) / (now - self._measured_at)
        self._set_window(window_bytes(bytes_per_s, round_trip_us / 1e6))
        self._delivered_bytes = delivered_bytes
        self._measured_at = now

    def _set_window(self, size: int) -> None:
        # Data stays in the send buffer until it is acknowledged. The kernel doubles the number.
        try:
            self._connection.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, size // 2)
        except PermissionError:
            self._connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, size // 2)
