"""Creates the client library's Unix sockets, and keeps a forked child away from those of its parent.

A child closes its copies at once. They would otherwise keep a dead parent in its groups and wait queues.
"""

import os
import socket
import threading
from contextlib import suppress
from typing import Final, Protocol
from weakref import WeakSet


class Inheritable(Protocol):
    """An object with state that a forked child must not use."""

    def _forked(self) -> None:
        """Forget the parent's connections, threads and mutexes. This runs in the child, and does no IO."""


class _Process:
    def __init__(self) -> None:
        self.pid = os.getpid()
        # Held during a fork, so that no socket is inherited between its creation and its registration.
        self.mutex = threading.RLock()

    def __reduce__(self) -> tuple[type, tuple[()]]:
        # A copy equals no process, so a pickled lease or leadership holds nothing.
        return object, ()


_process = _Process()
_sockets: Final[WeakSet[socket.socket]] = WeakSet()
_inheritable: Final[WeakSet[Inheritable]] = WeakSet()


def this_process() -> object:
    """Return an object that identifies the current process. Unlike a pid, it is never reused."""
    # Servers written in C, such as uWSGI, fork without running Python's hooks.
    if _process.pid != os.getpid():
        with _process.mutex:
            if _process.pid != os.getpid():
                _after_fork()
    return _process


def reset_after_fork(owner: Inheritable) -> None:
    """Have `owner._forked` called in each forked child, at the latest when that calls `this_process`."""
    this_process()
    _inheritable.add(owner)


def new_socket(buffer_bytes: int) -> socket.socket:
    """Return an unconnected Unix socket with a send buffer of `buffer_bytes` (0: default), capped by the kernel's
    limit.
    """
    this_process()
    with _process.mutex:
        made = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        _sockets.add(made)
    if buffer_bytes:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
    return made


def _after_fork() -> None:
    global _process
    for inherited in list(_sockets):
        with suppress(OSError):
            inherited.close()
    for owner in list(_inheritable):
        owner._forked()
    _process = _Process()


os.register_at_fork(
    before=lambda: _process.mutex.acquire(),
    after_in_parent=lambda: _process.mutex.release(),
    after_in_child=_after_fork,
)
