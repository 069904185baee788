"""Lets a store that restarts hide the changes on its disk that it does not know to be committed ([FIL-26]).

Each database write includes the overlay that leads back to a committed version. A small file beside the database
follows the commit point from there. If that file is outdated or lost, reads lag behind until the next round.
"""

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final
from zlib import crc32

from totemd.files.core.entry import Entry
from totemd.files.core.reads.committed import Overlay
from totemd.files.store.tables.schema import Connection, entry_in
from totemd.files.store.tables.slices import run_for, slices
from totemd.host.shortage.threads import in_thread

_POINT: Final = Struct(">16sQ")


def write_overlay(
    connection: Connection,
    overlay: Overlay,
    version: int,
    rows_of: Callable[[Sequence[Entry]], list[tuple[object, ...]]],
) -> None:
    """Save the overlay for the state at `version`. `rows_of` stores the contents of entries, and returns their rows."""
    connection.execute("DELETE FROM overlay_entries")
    connection.execute("DELETE FROM overlay_items")
    insert = f"INSERT INTO overlay_entries ({connection.entry_columns()}) {{}}"
    for some in slices(overlay.entries.items()):
        run_for(connection, insert, rows_of([one for _, one in some if one]))
        run_for(connection, "INSERT INTO overlay_entries (ident) {}", [(ident,) for ident, one in some if not one])
    run_for(connection, "INSERT INTO overlay_items {}", overlay.items.items())
    connection.set_fact("overlay", f"{version} {overlay.version}".encode())


def read_overlay(connection: Connection) -> Overlay | None:
    """Load the overlay. Return None if none has been saved."""
    versions = connection.fact("overlay")
    if versions is None:
        return None
    _, committed = map(int, versions.split())
    entries: dict[int, Entry | None] = {}
    for row in connection.execute(connection.entries_in("overlay_entries")):
        entries[row[0]] = None if row[1] is None else entry_in(row)
    items = connection.execute("SELECT name, value FROM overlay_items")
    return Overlay(committed, entries, {str(name): None if value is None else bytes(value) for name, value in items})


class CommitPointFile:
    """The newest committed version, with the database's id and a CRC-32. Errors are ignored."""

    def __init__(self, database: Path, database_id: bytes) -> None:
        self.version = 0
        self._database_id = database_id
        self._synced = 0
        self._file = -1
        with suppress(OSError):
            self._file = os.open(f"{database}-committed", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            data = os.pread(self._file, _POINT.size + 4, 0)
            if len(data) > _POINT.size and data == self._encode(_POINT.unpack_from(data)[1]):
                self.version = _POINT.unpack_from(data)[1]

    def _encode(self, version: int) -> bytes:
        body = _POINT.pack(self._database_id, version)
        return body + crc32(body).to_bytes(4, "big")

    def raise_to(self, version: int) -> None:
        """Write `version` to the page cache, where it outlasts this process."""
        if version > self.version:
            self.version = version
            try:  # noqa: SIM105 - this runs for every write, and `suppress` is slow
                os.pwrite(self._file, self._encode(version), 0)
            except OSError:
                pass

    async def sync(self) -> None:
        """Make the commit point outlast a power cut."""
        if self._synced != self.version and self._file >= 0:
            self._synced = self.version
            with suppress(OSError):
                await in_thread(os.fdatasync, self._file, abandon_on_cancel=True)

    def close(self) -> None:
        """Sync and close the file."""
        if self._file < 0:
            return
        with suppress(OSError):
            try:
                os.fdatasync(self._file)
            finally:
                os.close(self._file)
