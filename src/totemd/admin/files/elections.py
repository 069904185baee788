"""Finds the files of leader elections, which restores and imports leave alone.

A candidate that starts after such a file was removed or rolled back cannot know that a leader still runs.
"""

from collections.abc import Mapping

from totemd.client import FileEntry, Files
from totemd.client.errors import Refused
from totemd.documents import BLOCK_BYTES, InvalidDocument, decode
from totemd.errors import printable
from totemd.ownership.rules import OwnerRecord


def is_election(files: Files, path: str, entry: FileEntry) -> bool:
    """Return whether this is the file of an election. One without a leader counts, since it may get one at any time."""
    # Candidates pad it, so that few other files have to be read.
    if entry.kind != "file" or not entry.size or entry.size % BLOCK_BYTES:
        return False
    try:
        decode(OwnerRecord, files.get(path).data or b"")
    except InvalidDocument:
        return False
    except Refused as error:
        if error.code not in ("access", "not_found"):
            raise
        return False
    return True


def find(files: Files, entries: Mapping[str, FileEntry]) -> set[str]:
    """Return the paths of the elections' files among `entries`."""
    return {path for path, entry in entries.items() if is_election(files, path, entry)}


def refusal(path: str) -> str:
    return f"cannot restore {printable(path)}: it is the file of an election, so an old version could allow two leaders"
