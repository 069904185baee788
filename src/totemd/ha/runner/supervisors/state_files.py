"""Reads files that an engine or the kernel may remove at any moment. Any other error is raised."""

import os
from contextlib import suppress
from pathlib import Path


def text_of(path: str | Path) -> str:
    with suppress(FileNotFoundError, NotADirectoryError, ProcessLookupError), open(path, errors="replace") as file:
        return file.read()
    return ""


def names_in(directory: str | Path) -> list[str]:
    with suppress(FileNotFoundError, NotADirectoryError):
        return sorted(os.listdir(directory))
    return []
