"""Room for new connections: who holds many of them keeps nobody else out.

The HTTP server waits long for who has begun a request, and has no say in how many do that.
"""

import os
import socket
import stat
from collections import defaultdict
from contextlib import suppress
from typing import Final

LOOK_S: Final = 1.0


class Room:
    """Of one process, whose descriptors are below `files_max`. Looks at its connections by itself."""

    def __init__(self, port: int, files_max: int, connections_max: int) -> None:
        self._port = port
        self._files_max = files_max
        self._connections_max = connections_max
        self._seen: dict[int, int] = {}
        """Inodes of connections, and at which look they were there first."""
        self._looks = 0

    def make(self) -> None:
        """While there are too many hang up on the oldest of the address that has most."""
        self._looks += 1
        here: dict[str, list[tuple[int, int, int]]] = defaultdict(list)
        for descriptor in range(self._files_max):
            found = _connection(descriptor, self._port)
            if found is not None:
                address, inode = found
                here[address].append((self._seen.get(inode, self._looks), inode, descriptor))
        self._seen = {inode: since for connections in here.values() for since, inode, _ in connections}
        for connections in here.values():
            connections.sort(reverse=True)
        for _ in range(len(self._seen) - self._connections_max):
            _, _, descriptor = max(here.values(), key=len).pop()
            _hang_up(descriptor)


def _connection(descriptor: int, port: int) -> tuple[str, int] | None:
    """The address at the other end, and the inode, if the descriptor is a connection to our port."""
    # Nothing is opened for that: there may be no descriptor left.
    with suppress(OSError):
        found = os.fstat(descriptor)
        if stat.S_ISSOCK(found.st_mode):
            looked_at = socket.socket(fileno=descriptor)
            try:
                if looked_at.family in (socket.AF_INET, socket.AF_INET6) and looked_at.getsockname()[1] == port:
                    return str(looked_at.getpeername()[0]), found.st_ino
            finally:
                looked_at.detach()
    return None


def _hang_up(descriptor: int) -> None:
    """The server reads the end of the connection, and closes it."""
    looked_at = socket.socket(fileno=descriptor)
    with suppress(OSError):
        looked_at.shutdown(socket.SHUT_RDWR)
    looked_at.detach()
