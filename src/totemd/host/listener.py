"""The native socket's place in the file system: one daemon has it, and what a dead one left there is replaced."""

import errno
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
"""Connections that wait to be accepted."""

LOCK_SUFFIX: Final = ".lock"
"""Behind the socket's name: the file that its daemon has locked."""

STARTING_S: Final = 1.0
"""How long a daemon may take from its lock on the directory until it listens."""


class Listener:
    """The listening socket at `path`. A file beside it, which nobody else may open, is locked for as long, so that no
    other daemon takes the name: a lock ends with its process, however that ends, and unlike a name two daemons cannot
    find it free at once."""

    def __init__(self, path: Path, mode: int = 0o666) -> None:
        """Lock and bind; MachineError says what is in the way. By its `mode` everybody may connect: who may do anything
        is decided by the kernel's word on who it is."""
        self.path = path
        self._mode = mode
        with ExitStack() as opened:
            try:
                self.socket = self._open(path, opened)
            except OSError as error:
                raise MachineError(f"cannot listen on {path}: {error.strerror or error}") from error
            self._opened = opened.pop_all()

    def _open(self, path: Path, opened: ExitStack) -> socket.socket:
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o755)
        if not _lock_file(path.with_name(path.name + LOCK_SUFFIX), opened) or not _lock_directory(path, opened):
            raise MachineError(f"another totemd serves {path}; stop it or choose another --run-dir")
        _remove_stale(path)
        listener = opened.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        listener.setblocking(False)
        listener.bind(str(path))
        opened.callback(_unlink, path)
        path.chmod(self._mode)
        listener.listen(BACKLOG)
        return listener

    def close(self) -> None:
        """Remove the name, stop listening and let another daemon have the place, in this order."""
        self._opened.close()


def _lock(path: Path, flags: int) -> int | None:
    """The descriptor of a file or directory that is locked until it is closed; None: another process has the lock.
    OSError."""
    descriptor = os.open(path, flags | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        return None
    return descriptor


def _lock_file(path: Path, opened: ExitStack) -> bool:
    """False: another daemon has it. The file goes with us."""
    while (descriptor := _lock(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW)) is not None:
        opened.callback(os.close, descriptor)
        # Whoever had the lock may have removed the file after we opened it.
        if os.fstat(descriptor).st_nlink:
            opened.callback(_unlink, path)
            return True
    return False


def _lock_directory(path: Path, opened: ExitStack) -> bool:
    """False: an earlier totemd serves `path`. It locks the directory and nothing else, and sees by that lock that we
    are here. But anybody may lock a directory that he can read: only who listens as well is a daemon."""
    end = time.monotonic() + STARTING_S
    while (descriptor := _lock(path.parent, os.O_RDONLY | os.O_DIRECTORY)) is None:
        if _is_served(path):
            return False
        if time.monotonic() > end:
            return True
        time.sleep(0.02)
    opened.callback(os.close, descriptor)
    return True


def _is_served(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
        client.setblocking(False)
        # EAGAIN: so many others wait already.
        return client.connect_ex(str(path)) in (0, errno.EAGAIN)


def _remove_stale(path: Path) -> None:
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise MachineError(f"{path} is in the way: it is no socket; remove it or choose another --run-dir")
    path.unlink()


def _unlink(path: Path) -> None:
    # The directory may have become read-only, or be gone.
    with suppress(OSError):
        path.unlink()
