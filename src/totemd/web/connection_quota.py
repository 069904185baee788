"""A connection limit that keeps a client with many connections from locking out the others.

This module is needed because the underlying HTTP server would accept any number of connections, and wait a long time
for each to complete its request.
"""

import os
import socket
import stat
from collections import defaultdict
from contextlib import suppress
from typing import Final

from totemd.web.http.connection import CONNECTIONS

SCAN_INTERVAL_S: Final = 1.0


class ConnectionQuota:
    """Limits the browser connections on `port` to `connections_max`.

    It finds them by scanning this process's file descriptors, from 0 to `files_max` - 1.
    """

    def __init__(self, port: int, files_max: int, connections_max: int) -> None:
        self._port = port
        self._files_max = files_max
        self._connections_max = connections_max
        self._first_scan: dict[int, int] = {}
        """When each browser connection was first seen, by socket inode, so that the oldest can be dropped first.

        Connections are found by repeatedly scanning the process's file descriptors. The value is the number of the scan
        that first found the connection, so lower means older.
        """
        self._scans = 0

    def make(self) -> None:
        """Close connections until their number is within the limit.

        Each step closes the oldest connection of the IP address that has the most connections. A connection that
        waits for the outcome of a change is spared.
        """
        self._scans += 1
        by_address: dict[str, list[tuple[int, int, int]]] = defaultdict(list)
        for descriptor in range(self._files_max):
            found = _connection(descriptor, self._port)
            if found is not None:
                address, inode = found
                by_address[address].append((self._first_scan.get(inode, self._scans), inode, descriptor))
        self._first_scan = {inode: since for connections in by_address.values() for since, inode, _ in connections}
        for connections in by_address.values():
            connections[:] = sorted((one for one in connections if not _is_changing(one[2])), reverse=True)
        for _ in range(min(len(self._first_scan) - self._connections_max, sum(map(len, by_address.values())))):
            _, _, descriptor = max(by_address.values(), key=len).pop()
            _disconnect(descriptor)


def _connection(descriptor: int, port: int) -> tuple[str, int] | None:
    """Return the peer address and the inode if the descriptor is a connection to our port, else None."""
    # Do not open anything here, because the process may be out of descriptors.
    with suppress(OSError):
        found = os.fstat(descriptor)
        if stat.S_ISSOCK(found.st_mode):
            sock = socket.socket(fileno=descriptor)
            try:
                if sock.family in (socket.AF_INET, socket.AF_INET6) and sock.getsockname()[1] == port:
                    return str(sock.getpeername()[0]), found.st_ino
            finally:
                sock.detach()
    return None


def _is_changing(descriptor: int) -> bool:
    return descriptor in CONNECTIONS and CONNECTIONS[descriptor].is_changing


def _disconnect(descriptor: int) -> None:
    """Shut down the connection. The HTTP server then reads end-of-file and closes the descriptor."""
    if descriptor in CONNECTIONS:
        # A request that has already arrived can still be read.
        CONNECTIONS[descriptor].is_closing = True
    sock = socket.socket(fileno=descriptor)
    with suppress(OSError):
        sock.shutdown(socket.SHUT_RDWR)
    sock.detach()
