"""The listening Unix socket for clients, locked so that only one daemon can use its path.

A socket left by a dead daemon is replaced.
"""

import fcntl
import os
import socket
import stat
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from totemd.errors import MachineError

BACKLOG: Final = 128
"""Maximum number of client connections that may wait to be accepted (see listen(2))."""

LOCK_SUFFIX: Final = ".lock"
"""The suffix appended to the socket's path to name its lock file."""

TIDYING_S: Final = 1.0
"""How long to wait at startup for the lock on the socket's directory."""


class Listener:
    """A listening Unix socket, with a lock file that keeps a second daemon from taking over its path."""

    # Checking whether the path exists would be racy. The lock is not, and the kernel releases it even after a crash.
    # Other users cannot open the lock file.

    def __init__(self, path: Path, mode: int = 0o666, option: str = "--run-dir") -> None:
        """Listen on the Unix socket `path` after acquiring its lock file. Raise MachineError on failure.

        The default `mode` lets everyone connect; authorization uses the peer credentials that the kernel reports. Error
        messages suggest the command-line option `option` for choosing another path.
        """
        self.path = path
        self._mode = mode
        self._option = option
        with ExitStack() as opened:
            try:
                self.socket = self._open(path, opened)
            except OSError as error:
                raise MachineError(f"cannot listen on {path}: {error.strerror or error}") from error
            self._opened = opened.pop_all()

    def _open(self, path: Path, opened: ExitStack) -> socket.socket:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o755)
        if not _lock_file(path.with_name(path.name + LOCK_SUFFIX), opened):
            raise MachineError(f"another totemd serves {path}; stop it or choose another {self._option}")
        _lock_directory(path.parent, opened)
        _remove_stale(path, self._option)
        listener = opened.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        listener.setblocking(False)
        listener.bind(str(path))
        opened.callback(_unlink, path)
        path.chmod(self._mode)
        listener.listen(BACKLOG)
        return listener

    def close(self) -> None:
        """Unlink the socket, stop listening and release the lock, in that order."""
        self._opened.close()


def _lock(path: Path, flags: int) -> int | None:
    """Lock a file or directory and return the descriptor, or None if another process holds the lock. Raises OSError."""
    descriptor = os.open(path, flags | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        return None
    return descriptor


def _lock_file(path: Path, opened: ExitStack) -> bool:
    """Lock the socket's lock file, and arrange for its removal when the listener closes.

    Return False if another daemon holds it.
    """
    while (descriptor := _lock(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW)) is not None:
        opened.callback(os.close, descriptor)
        # The previous holder may have removed the file after we opened it.
        if os.fstat(descriptor).st_nlink:
            opened.callback(_unlink, path)
            return True
    return False


def _lock_directory(directory: Path, opened: ExitStack) -> None:
    """Keep totemd-tidy@.service from emptying `directory`. Any reader can hold that lock, so do not insist on it."""
    end = time.monotonic() + TIDYING_S
    while (descriptor := _lock(directory, os.O_RDONLY | os.O_DIRECTORY)) is None:
        if time.monotonic() > end:
            return
        time.sleep(0.02)
    opened.callback(os.close, descriptor)


def _remove_stale(path: Path, option: str) -> None:
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise MachineError(f"{path} exists and is not a socket; remove it or choose another {option}")
    path.unlink()


def _unlink(path: Path) -> None:
    # The directory may have become read-only, or be gone.
    with suppress(OSError):
        path.unlink()
