"""Finds editors' swap, backup and temporary files: what a process creates beside a secret that it has opened."""

from posixpath import dirname
from threading import Lock
from typing import Final

from totemd.host.processes import process_stat

REMEMBERED_MAX: Final = 10_000
_UNKNOWN: Final = -1


class SecretReaders:
    """The processes that have last opened secrets, with the secrets' directories. Thread-safe."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._started: dict[tuple[int, str], int] = {}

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
        return started is not None and _start_time(process) in (started, _UNKNOWN)


def _start_time(process: int) -> int:
    """Return what tells a process from an earlier one with its id; _UNKNOWN if it is hidden or gone."""
    try:
        return process_stat(process).start_time
    except OSError:
        return _UNKNOWN
