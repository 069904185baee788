"""Recognizes failures that a shortage causes, and remembers them for the log and for `totemctl health`."""

import errno
import json
import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

RETRY_S: Final = 0.1
"""The pause before another attempt to get a resource."""

PRESENT_S: Final = 15.0
"""How long after its last failure a shortage counts as present. Only its beginning is logged."""

_FILE: Final = "shortages"
_FILE_BYTES: Final = 512

_RESOURCES: Final[dict[int | None, str]] = {
    errno.EAGAIN: "tasks",
    errno.EMFILE: "file descriptors",
    errno.ENFILE: "file descriptors",
    errno.ENOMEM: "memory",
    errno.ENOBUFS: "memory",
}


def lacking(error: BaseException | None) -> str:
    """Return the resource whose lack caused `error`, or "".

    EAGAIN is taken for a failed fork, so do not pass the errors of non-blocking IO.
    """
    if error is None:
        return ""
    if isinstance(error, BaseExceptionGroup):
        return min(map(lacking, error.exceptions))
    if isinstance(error, MemoryError):
        return "memory"
    if isinstance(error, RuntimeError) and "can't start new thread" in str(error):
        return "tasks"
    if isinstance(error, OSError) and error.errno in _RESOURCES:
        return _RESOURCES[error.errno]
    if isinstance(error, ImportError):
        # The dynamic loader gives only a text.
        texts = {os.strerror(number or 0): name for number, name in _RESOURCES.items()} | {"failed to map": "memory"}
        return next((name for text, name in texts.items() if text in str(error)), "")
    return lacking(error.__cause__)


@contextmanager
def unless_shortage() -> Iterator[None]:
    """Suppress an OSError, except one that a shortage has caused: it says nothing about the file."""
    try:
        yield
    except OSError as error:
        if lacking(error):
            raise


class Shortages:
    """The resources that this process has recently failed to get. Any thread may use it."""

    def __init__(self) -> None:
        self.log: Callable[[str], None] = lambda text: None
        self.lock_refusal = ""
        """Why this process could not lock its memory."""
        self._failed_at: dict[str, float] = {}
        self._file: int | None = None

    def explain(self, error: BaseException) -> bool:
        """Return whether a shortage caused `error`, and if so, report it."""
        if resource := lacking(error):
            self.note(resource, str(error) or "an allocation failed")
        return bool(resource)

    @contextmanager
    def tolerated(self) -> Iterator[None]:
        """Report and suppress an error that a shortage has caused."""
        try:
            yield
        except Exception as error:
            if not self.explain(error):
                raise

    def note(self, resource: str, evidence: str) -> None:
        """Report that `resource` is short."""
        with suppress(OSError, MemoryError):
            is_new = resource not in self.present()
            self._failed_at[resource] = time.monotonic()
            if is_new:
                self.log(f"short of {resource} ({evidence}); retrying")
            self._publish()

    def present(self) -> list[str]:
        """Return the resources that are short."""
        return sorted(name for name, at in self._failed_at.copy().items() if time.monotonic() < at + PRESENT_S)

    def publish_in(self, run_dir: Path) -> None:
        """Keep a copy in a file for the daemon. The file stays open and has a fixed size, so updates need nothing."""
        with suppress(OSError):
            self._file = os.open(run_dir / _FILE, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW)
            os.fchmod(self._file, 0o644)
            self._publish()

    def _publish(self) -> None:
        if self._file is not None:
            os.pwrite(self._file, json.dumps([self.lock_refusal, self._failed_at]).encode().ljust(_FILE_BYTES), 0)

    @classmethod
    def published_in(cls, run_dir: Path) -> Shortages:
        """Return what another process has published, or no shortages."""
        found = cls()
        with suppress(OSError, ValueError, TypeError), (run_dir / _FILE).open("rb") as file:
            refusal, times = json.loads(file.read(_FILE_BYTES))
            found._failed_at = {name: float(times[name]) for name in _RESOURCES.values() if name in times}
            found.lock_refusal = str(refusal)
        return found


SHORTAGES: Final = Shortages()
