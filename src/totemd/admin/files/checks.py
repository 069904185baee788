"""Checks made before a directory tree is uploaded to the shared files: valid entries, and enough free space."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from totemd.admin.errors import CommandError
from totemd.admin.files.sources import OTHER, Item
from totemd.client import FileEntry
from totemd.errors import printable
from totemd.files.core.entry import DIRECTORY, FILE, LINK, check_length, check_name, is_safe_link, size_of, split
from totemd.files.core.errors import FileError
from totemd.files.core.marked_groups import marked_group
from totemd.files.core.operations import NAME_MAX
from totemd.record import record

NAMED_MAX: Final = 20
"""The maximum number of paths or problems listed in one message."""


def listed(texts: Sequence[str], separator: str = ", ") -> str:
    """Join `texts` into a list for a message. A long list is cut short and ends with "and N more"."""
    more = [f"and {len(texts) - NAMED_MAX} more"] if len(texts) > NAMED_MAX else []
    return separator.join([*map(printable, texts[:NAMED_MAX]), *more])


def check_items(items: Sequence[Item], path: str, status: Mapping[str, Any]) -> None:
    """Validate the files, links and directories that are about to be uploaded to the directory `path`.

    Raise CommandError for an invalid name, type, size, owner or link target. The size limit is taken from `status`, the
    status report of the replicated file system.
    """
    found = list(_problems(items, path, status["limits"]["file_bytes"]))
    if found:
        raise CommandError(f"nothing was changed because some entries are invalid: {listed(found, '; ')}")


def _problems(items: Sequence[Item], path: str, file_bytes: int) -> Iterator[str]:
    kinds = {item.names: item.kind for item in items}
    seen = set()
    for item in items:
        name = "/".join(item.names) or "."
        try:
            for one in item.names:
                check_name(one)
            names = (*split(path), *item.names)
            check_length(len(names), size_of(names))
        except FileError as error:
            yield f"{name}: {error}"
            continue
        if item.kind == OTHER:
            yield f"{name} is not a file, directory or link"
        elif item.kind == LINK and not _is_text(target := item.read().decode(errors="surrogateescape")):
            yield f"{name} is a link whose target is not UTF-8"
        elif item.kind == LINK and not is_safe_link(names, target):
            yield f"{name} points outside the shared files: only relative links that stay inside are supported"
        elif item.kind == FILE and item.size > file_bytes:
            yield f"{name} has {item.size} bytes, but the limit per file is {file_bytes}"
        elif not all(
            _is_text(one) and len(one) <= NAME_MAX for one in (item.owner, marked_group(item.group, item.secret))
        ):
            yield f"{name} has an invalid owner or group: expected 1 to {NAME_MAX} characters of UTF-8"
        elif kinds.get(item.names[:-1], DIRECTORY) != DIRECTORY:
            yield f"{name} has a parent that is not a directory"
        elif item.names in seen:
            yield f"{name} occurs twice"
        seen.add(item.names)


def _is_text(text: str) -> bool:
    return text != "" and not any(letter == "\0" or "\ud800" <= letter <= "\udfff" for letter in text)


@record
class Usage:
    """An amount of space in the shared files: a count of files, links and directories, and their total bytes."""

    entries: int
    size: int = 0

    @staticmethod
    def of(entries: Iterable[Item | FileEntry]) -> Usage:
        """Return the count and total size of the given files, links and directories."""
        sizes = [entry.size for entry in entries]
        return Usage(len(sizes), sum(sizes))

    def __add__(self, other: Usage) -> Usage:
        return Usage(self.entries + other.entries, self.size + other.size)

    def __sub__(self, other: Usage) -> Usage:
        return Usage(self.entries - other.entries, self.size - other.size)

    def fits(self, status: Mapping[str, Any]) -> bool:
        """Return whether the shared files have room for another `self.entries` entries and `self.size` bytes.

        `status` is the file system's status report, which gives the limits and the space already used.
        """
        limits = status["limits"]
        # The cluster's own records can take the usage beyond the limits.
        free_entries = max(0, limits["entries"] - status["entries"])
        free_bytes = max(0, limits["total_bytes"] - status["bytes"])
        return bool(self.entries <= free_entries and self.size <= free_bytes)

    def check(self, status: Mapping[str, Any]) -> None:
        """Raise CommandError unless the shared files have room for these additional entries and bytes."""
        if not self.fits(status):
            limits = status["limits"]
            raise CommandError(
                "nothing was changed because there is no room: the shared files would have "
                f"{status['entries'] + self.entries} entries with {status['bytes'] + self.size} bytes, and the limits "
                f"are {limits['entries']} entries and {limits['total_bytes']} bytes. Raise them with totemctl files "
                "limits"
            )
