"""Applies this process's umask to new shared files, as the kernel does to local ones."""

import os
from collections.abc import Mapping
from contextlib import suppress
from threading import Lock
from typing import Final

_FIELD: Final = b"\nUmask:\t"
_STATUS_BYTES: Final = 256
_SWAPPING: Final = Lock()


def current_umask() -> int:
    """Return this process's umask."""
    # os.umask can read it only by changing it for all threads.
    with suppress(OSError, ValueError):
        descriptor = os.open("/proc/thread-self/status", os.O_RDONLY)
        try:
            status = os.read(descriptor, _STATUS_BYTES)
        finally:
            os.close(descriptor)
        return int(status.partition(_FIELD)[2][:4], 8)
    with _SWAPPING:
        umask = os.umask(0o077)
        os.umask(umask)
    return umask


def with_umask(step: Mapping[str, object]) -> dict[str, object]:
    """Return a copy of `step`, with a mode if it names none and the umask narrows the store's default."""
    is_directory = step.get("do") == "directory"
    may_create = is_directory or (step.get("do") == "put" and isinstance(step.get("path"), str))
    if not may_create or step.get("mode") is not None:
        return dict(step)
    default = 0o755 if is_directory else 0o644
    if step.get("secret"):
        default &= 0o700
    mode = default & ~current_umask()
    return dict(step) if mode == default else {**step, "mode": mode}
