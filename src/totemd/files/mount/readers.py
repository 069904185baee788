"""Finds editors' swap, backup and temporary files: what a process creates beside a secret that it has opened."""

from posixpath import dirname
from threading import Lock
from typing import Final

REMEMBERED_MAX: Final = 10_000


class SecretReaders:
    """The processes that have last opened secrets, with the secrets' directories. Thread-safe."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._started: dict[tuple[int, str], bytes] = {}

    def add(self, process: int, path: str) -> None:
        """Note that a process has opened the secret at `path`."""
        key = process, dirname(path)
        started = _start_time(process)
        with self._lock:
            self._started.pop(key, None)
            self._started[key] = started
            if len(self._started) > REMEMBERED_MAX:
                del self._started[next(iter(self._started))]

    def has_read_beside(self, process: int, path: str) -> bool:
        """Return whether a process has opened a secret in the directory of `path`."""
        started = self._started.get((process, dirname(path)))
        return started is not None and _start_time(process) in (started, b"")


def _start_time(process: int) -> bytes:
    """Return what tells a process from an earlier one with its id; empty if it is hidden or gone."""
    try:
        with open(f"/proc/{process}/stat", "rb") as file:
            return file.read().rpartition(b")")[2].split()[19]
    except (OSError, IndexError):
        return b""
