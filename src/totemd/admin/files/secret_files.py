"""Asks the store which files are secret, for the operations that must name them."""

from collections.abc import Sequence
from typing import Final

from totemd.client import FileEntry, Files
from totemd.diagnosis.names import counted
from totemd.errors import printable
from totemd.files.core.secrecy import is_confidential
from totemd.files.reserved import APPROVALS

NAMED_MAX: Final = 10
_PATH_LENGTH_MAX: Final = 100
"""The API sends warnings in a header."""


def holds_secret(entry: FileEntry) -> bool:
    """Return whether `entry` is a secret file or one in /private. totemd's digests of such files do not count."""
    is_digest = entry.path.startswith(f"{APPROVALS}/")
    return entry.kind == "file" and is_confidential(entry.path, entry.secret) and not is_digest


def confidential_paths(files: Files) -> list[str]:
    """Return the files whose secrets are known to whoever has a node's disk."""
    return [entry.path for entry in files.list(whole=True) if holds_secret(entry)]


def withheld_paths(files: Files) -> list[str]:
    """Return the lasting files that the store keeps from API tokens."""
    return [entry.path for entry in files.list(whole=True) if holds_secret(entry) and entry.secret and not entry.lease]


def about_withheld(paths: Sequence[str]) -> str:
    """Say in few words what a backup by an API token lacks; or return ""."""
    if not paths:
        return ""
    return f"{counted(len(paths), 'secret file')}, which only root on a node can back up: {named(paths)}"


def named(paths: Sequence[str]) -> str:
    """List the first of `paths` for a warning."""
    names = ", ".join(printable(path[:_PATH_LENGTH_MAX]) for path in paths[:NAMED_MAX])
    if len(paths) > NAMED_MAX:
        names += f" and {len(paths) - NAMED_MAX} more"
    return names
