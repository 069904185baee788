"""The socket path that a client keeps for its later connections, and the wait for a server to appear there."""

import os
import stat
import time
from contextlib import suppress
from math import inf
from typing import Final

from totemd.client.errors import CannotConnect, ConnectionLost, NotCurrent
from totemd.client.protocol import TOTEMD, ServerInfo, socket_path
from totemd.host.clock import clock

PATH_BYTES_MAX: Final = 107
"""The longest path of a Unix socket."""

POLL_S: Final = 0.2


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


class Arrival:
    """The wait for a server that has not started yet. A `wait_s` of None is unlimited."""

    def __init__(self, wait_s: float | None) -> None:
        if wait_s is not None and not wait_s >= 0:
            raise ValueError(f"wait_s must be None or at least 0, not {wait_s}")
        self._deadline = inf if wait_s is None else clock() + wait_s

    def pause_s(self, error: CannotConnect | ConnectionLost | NotCurrent) -> float:
        """Return the seconds until the next attempt. Raise `error` if the time is up, or if waiting cannot help."""
        left_s = self._deadline - clock()
        if left_s <= 0 or (isinstance(error, CannotConnect) and not _may_be_served(error.path)):
            raise error
        return min(POLL_S, left_s)


def _may_be_served(path: str) -> bool:
    """Return whether this process could connect once a server listens at `path`."""
    if len(os.fsencode(path)) > PATH_BYTES_MAX:
        return False
    if path.startswith("\0"):
        return True
    try:
        found = os.stat(path)
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    # A server opens its socket to all users just after it has created it.
    is_new = abs(time.time() - found.st_ctime) < 1.0
    return stat.S_ISSOCK(found.st_mode) and (is_new or os.access(path, os.W_OK, effective_ids=True))


def _working_directory() -> tuple[int, int] | None:
    try:
        found = os.stat(".")
    except OSError:
        return None
    return found.st_dev, found.st_ino
