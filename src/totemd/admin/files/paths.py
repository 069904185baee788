"""Helpers for absolute paths in the shared files."""

from totemd.client import Files
from totemd.client.errors import Refused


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


def kind_of(files: Files, path: str) -> str:
    """Return the type of `path` in the replicated file system: "file", "directory", "link" (symbolic), or "" if
    missing.
    """
    try:
        return files.stat(path).kind
    except Refused as error:
        if error.code != "not_found":
            raise
        return ""
