"""Reads a subtree with its contents at one version, and keeps what does not fit in one reply."""

import time
from collections.abc import Callable
from typing import Final

from totemd.files.core.entry import DIRECTORY, FILE, LINK, Entry
from totemd.files.core.errors import FileError
from totemd.files.core.reads.committed import CommittedView
from totemd.files.core.rights import READ, RECURSIVE_ENTRIES_MAX, SEARCH, Caller, may
from totemd.files.core.secrecy import Secrecy
from totemd.files.store.change_times import ChangeTimes
from totemd.files.store.secrets.copies import Copies

PAGE_BYTES: Final = 512 * 1024

IDLE_S: Final = 30.0
"""An unfinished read whose next page is not fetched for this long may be dropped."""

# Per user other than root. One read may exceed the second limit, because it shares the contents with the tree.
USER_READS_MAX: Final = 1000
USER_BYTES_MAX: Final = 256 * 1024 * 1024

type Row = tuple[int, list[object]]
"""An upper bound for an entry's encoded size, and its fields in the order of the client's `FileEntry`."""

type Owner = tuple[str, int]
"""The user and the number of a connection."""


def subtree_rows(
    view: CommittedView,
    ctimes: ChangeTimes,
    caller: Caller,
    top: Entry,
    path: str,
    as_seen: Callable[[Entry, str], Entry],
    copies: Copies | None = None,
) -> list[Row]:
    """Return `top` and what the caller may see below it, parents first. Without `copies`, omit secret files."""
    rows: list[Row] = []
    waiting, is_root = [(top, path)], caller.is_root
    secrecy = Secrecy(view.tree)
    while waiting:
        entry, place = waiting.pop()
        secret = secrecy.of(entry)
        if secret and entry.kind == FILE:
            if copies is None:
                continue
            copies.served(entry.data, entry.ident, entry.owner)
        entry = as_seen(entry, place)
        data = entry.data if entry.kind == FILE and (is_root or may(caller, entry, READ)) else None
        kind = "file" if entry.kind == FILE else "link" if entry.kind == LINK else "directory"
        fields: list[object] = [
            place,
            kind,
            entry.version,
            len(entry.data),
            entry.mode,
            entry.owner,
            entry.group,
            entry.mtime_ns,
            entry.ident,
            entry.data.decode() if entry.kind == LINK else None,
            data,
            ctimes.of(entry),
            view.lease_of(entry),
            secret,
        ]
        rows.append((4 * (len(place) + len(entry.owner) + len(entry.group)) + len(entry.data) + 100, fields))
        if entry.kind == DIRECTORY and may(caller, entry, READ | SEARCH):
            if not is_root and len(rows) + len(waiting) + len(view.tree.names_in(entry.ident)) > RECURSIVE_ENTRIES_MAX:
                text = f"{path} has more than {RECURSIVE_ENTRIES_MAX} entries: read its subdirectories one by one"
                raise FileError("too_big", text)
            prefix = place.rstrip("/") + "/"
            waiting += [(child, prefix + child.name) for child in reversed(view.tree.children(entry))]
    return rows


class _Unfinished:
    def __init__(self, owner: Owner, version: int, rows: list[Row]) -> None:
        self.owner = owner
        self.version = version
        self.rows = rows[::-1]
        self.size_bytes = sum([size for size, _ in rows])
        self.used_at = 0.0


class Subtrees:
    """The unfinished subtree reads of all clients, by cursor."""

    def __init__(self, buffer_bytes: int = USER_BYTES_MAX) -> None:
        self._bytes_max = min(USER_BYTES_MAX, buffer_bytes)
        self._reads: dict[int, _Unfinished] = {}
        self._last_cursor = 0

    def first_page(self, owner: Owner, version: int, rows: list[Row], *, is_limited: bool) -> dict[str, object]:
        """Begin a read, and return its first reply."""
        read = _Unfinished(owner, version, rows)
        if read.size_bytes > PAGE_BYTES:
            since = time.monotonic() - IDLE_S
            self._reads = {cursor: one for cursor, one in self._reads.items() if one.used_at > since}
            sizes = [one.size_bytes for one in self._reads.values() if one.owner[0] == owner[0]]
            if (
                is_limited
                and sizes
                and (len(sizes) >= USER_READS_MAX or sum(sizes) + read.size_bytes > self._bytes_max)
            ):
                raise FileError("busy", f"user {owner[0]} has too many unfinished reads of large subtrees: try again")
        return self._page(read)

    def next_page(self, owner: Owner, cursor: int) -> dict[str, object]:
        """Return the reply that follows the one with this cursor."""
        read = self._reads.get(cursor)
        if read is None or read.owner != owner:
            raise FileError("busy", "the read of the subtree was interrupted for too long: start again")
        del self._reads[cursor]
        return self._page(read)

    def forget(self, owner: Owner) -> None:
        """Drop the reads of a connection that has ended."""
        self._reads = {cursor: one for cursor, one in self._reads.items() if one.owner != owner}

    def _page(self, read: _Unfinished) -> dict[str, object]:
        entries: list[list[object]] = []
        size_bytes = 0
        while read.rows and (not entries or size_bytes + read.rows[-1][0] <= PAGE_BYTES):
            size, fields = read.rows.pop()
            size_bytes += size
            entries.append(fields)
        cursor = 0
        if read.rows:
            cursor = self._last_cursor = self._last_cursor + 1
            read.size_bytes -= size_bytes
            read.used_at = time.monotonic()
            self._reads[cursor] = read
        return {"version": read.version, "entries": entries, "cursor": cursor}
