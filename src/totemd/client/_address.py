"""The socket path that a client keeps for its later connections."""

import os
from contextlib import suppress

from totemd.client.protocol import TOTEMD, ServerInfo, socket_path


class Address:
    """A socket path that keeps its meaning when the program changes its environment or its working directory.

    Versions and lock tokens mean something else in another cluster.
    """

    def __init__(self, path: str) -> None:
        self._given = self._absolute = path
        self._directory = _working_directory()
        if not path.startswith("\0"):
            with suppress(OSError):
                self._absolute = os.path.join(os.getcwd(), path)

    def __fspath__(self) -> str:
        # The absolute path may be too long for a socket, or lead through a directory that this user cannot search.
        return self._given if _working_directory() == self._directory else self._absolute


def address(path: str | os.PathLike[str] | None, end: ServerInfo = TOTEMD) -> Address:
    """Return the address that `socket_path` names now."""
    return path if isinstance(path, Address) else Address(socket_path(path, end))


def _working_directory() -> tuple[int, int] | None:
    try:
        found = os.stat(".")
    except OSError:
        return None
    return found.st_dev, found.st_ino
