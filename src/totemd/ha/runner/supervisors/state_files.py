"""Reads files that an engine or the kernel may remove at any moment. Any other error is raised."""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

SETTLE_S: Final = 2.0
"""Two writes this close together may leave a file with the same timestamps."""


def text_of(path: str | Path) -> str:
    with suppress(FileNotFoundError, NotADirectoryError, ProcessLookupError), open(path, errors="replace") as file:
        return file.read()
    return ""


def names_in(directory: str | Path) -> list[str]:
    with suppress(FileNotFoundError, NotADirectoryError):
        return sorted(os.listdir(directory))
    return []


def stamp(path: str | Path) -> object:
    """Return a value that equals a later one only if the file or directory has not changed."""
    try:
        status = os.stat(path)
    except FileNotFoundError:
        return None
    except OSError:
        return object()
    if abs(time.time() - status.st_ctime) < SETTLE_S:
        return object()
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
