"""Helpers for absolute paths in the shared files."""

from collections.abc import Sequence

from totemd.client import FileEntry, Files
from totemd.client.errors import Refused
from totemd.files.core.entry import split
from totemd.files.core.errors import FileError


def normalized(path: str) -> str:
    """Return `path` as the store spells it. Raise Refused if it is invalid."""
    try:
        return "/" + "/".join(split(path))
    except FileError as error:
        raise Refused(error.code, str(error)) from None


def parent(path: str) -> str:
    """Return the parent directory of `path`."""
    return path.rpartition("/")[0] or "/"


def ancestors(path: str) -> list[str]:
    """Return the directories above `path`, nearest first."""
    found = []
    while path != "/":
        path = parent(path)
        found.append(path)
    return found


def below(directory: str, name: str) -> str:
    """Return the path of `name` in `directory`."""
    return f"{directory.rstrip('/')}/{name}"


def no_more_open(mode: int, limit: int) -> int:
    """Return `mode` without the access of the group and of others that `limit` denies them."""
    for shift in (0, 3):
        allowed = limit >> shift & 0o7
        # Whoever may read a file can run a copy of it.
        if allowed & 0o4:
            allowed |= 0o1
        mode &= ~((0o7 & ~allowed) << shift)
    return mode


def kind_of(files: Files, path: str) -> str:
    """Return the type of `path` in the replicated file system: "file", "directory", "link" (symbolic), or "" if
    missing.
    """
    return entry.kind if (entry := find(files, path)) else ""


def find(files: Files, path: str) -> FileEntry | None:
    """Return the entry at `path`, or None if it is missing."""
    try:
        return files.stat(path)
    except Refused as error:
        if error.code != "not_found":
            raise
        return None


def unreadable_directories(files: Files, entries: Sequence[FileEntry]) -> list[str]:
    """Return the directories in the recursive listing `entries` that look empty because the user may not read them."""
    non_empty = {parent(entry.path) for entry in entries}
    unreadable = []
    for entry in entries:
        if entry.kind == "directory" and entry.path not in non_empty:
            try:
                files.list(entry.path)
            except Refused as error:
                if error.code == "access":
                    unreadable.append(entry.path)
                elif error.code != "not_found":
                    raise
    return unreadable
