"""Recognizes failures that a shortage causes, and remembers them for the log and for `totemctl health`."""

import errno
import time
from collections.abc import Callable
from typing import Final

RETRY_S: Final = 0.1
"""The pause before another attempt to get a resource."""

PRESENT_S: Final = 60.0
"""How long after its last failure a shortage counts as present. It is logged once in that time."""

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
    return lacking(error.__cause__)


class Shortages:
    """The resources that this process has recently failed to get. Any thread may use it."""

    def __init__(self) -> None:
        self.log: Callable[[str], None] = lambda text: None
        self._failed_at: dict[str, float] = {}

    def explain(self, error: BaseException) -> bool:
        """Return whether a shortage caused `error`, and if so, report it."""
        resource = lacking(error)
        if resource:
            is_new = resource not in self.present()
            self._failed_at[resource] = time.monotonic()
            if is_new:
                self.log(f"short of {resource} ({str(error) or 'an allocation failed'}); retrying")
        return bool(resource)

    def present(self) -> list[str]:
        """Return the resources that are short."""
        return sorted(name for name, at in self._failed_at.copy().items() if time.monotonic() < at + PRESENT_S)


SHORTAGES: Final = Shortages()
