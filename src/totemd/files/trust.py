"""The permission check for the files that define highly available services.

totemd-services acts on these files as root, so it must ignore any that another user could have written.
"""

from collections.abc import Sequence

from totemd.client.files import FileEntry


def root_only(entries: Sequence[FileEntry]) -> list[FileEntry]:
    """Return those of the files and directories in `entries` that only root can modify.

    If other users can write to a directory in `entries`, everything below that directory is left out too.
    """
    exposed = tuple(f"{entry.path}/" for entry in entries if entry.owner != "root" or entry.mode & 0o022)
    return [entry for entry in entries if not f"{entry.path}/".startswith(exposed)]


def private_directory(path: str) -> list[dict[str, object]]:
    """Return the steps of a transaction that make `path` a directory that only root can enter."""
    return [
        {"do": "directory", "path": path, "may_exist": True, "mode": 0o700},
        {"do": "rights", "path": path, "owner": "root", "mode": 0o700},
    ]
