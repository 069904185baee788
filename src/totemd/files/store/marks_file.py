"""Remembers across restarts the highest file system version that each replica is known to have saved.

A replica that later reports a lower version has lost writes, for example because its disk was rolled back. The versions
are kept in a small file beside the database. If that file is lost, outdated or corrupt, the only effect is that such a
rollback may go unnoticed.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final
from zlib import crc32

import trio

from totemd.host.shortage.threads import in_thread
from totemd.host.ticks import next_tick

SAVE_EVERY_S: Final = 2.0

_MARK: Final = Struct(">16sQ")
_CHECKSUM_BYTES: Final = 4

type MarkItems = tuple[tuple[bytes, int], ...]


def _with_checksum(body: bytes) -> bytes:
    return body + crc32(body).to_bytes(_CHECKSUM_BYTES, "big")


class MarksFile:
    """A file that records the version number of the latest write that each replica is known to have saved.

    A replica that later reports a lower number has lost data. The file holds (replica id, version) pairs, followed by a
    CRC-32.
    """

    def __init__(self, database: Path) -> None:
        self._path = Path(f"{database}-marks")
        self.saved: MarkItems = ()
        with suppress(OSError):
            data = self._path.read_bytes()
            body = data[:-_CHECKSUM_BYTES]
            if data == _with_checksum(body) and len(body) % _MARK.size == 0:
                self.saved = tuple(_MARK.iter_unpack(body))

    def save(self, marks: MarkItems) -> None:
        """Save `marks`, the highest file system version that each replica is known to have stored.

        `marks` holds (replica id, version) pairs. Nothing is written if they are unchanged. A write error is ignored,
        and the next call tries again.
        """
        if marks == self.saved:
            return
        new = self._path.with_name(f"{self._path.name}.new")
        with suppress(OSError):
            new.touch(mode=0o600)
            new.write_bytes(_with_checksum(b"".join(_MARK.pack(*mark) for mark in marks)))
            new.replace(self._path)
            self.saved = marks

    async def keep_saved(self, current: Callable[[], MarkItems]) -> None:
        """Update the file of replica versions periodically, and once more when this task is cancelled.

        The callback `current` returns the data to save: a (replica id, file system version) pair for each replica.
        """
        try:
            while True:
                await trio.sleep_until(next_tick(SAVE_EVERY_S))
                if current() != self.saved:
                    await in_thread(self.save, current())
        finally:
            self.save(current())
