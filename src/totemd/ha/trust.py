"""Selects the files about services that only root can have written. Runners act on them with root's privileges."""

from collections.abc import Sequence

from totemd.client.files import FileEntry


def root_only(entries: Sequence[FileEntry]) -> list[FileEntry]:
    """Return the entries that only root can write, and that are not below a listed directory that others can write."""
    exposed = tuple(f"{entry.path}/" for entry in entries if entry.owner != "root" or entry.mode & 0o022)
    return [entry for entry in entries if not f"{entry.path}/".startswith(exposed)]
