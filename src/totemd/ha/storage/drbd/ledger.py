"""Keeps the record of a DRBD resource, and the finding that its disks differ, in the shared files."""

from collections.abc import Callable
from pathlib import PurePosixPath
from typing import Final

from totemd.client._files import Files, connector
from totemd.client.errors import Refused
from totemd.documents import InvalidDocument, decode, encode
from totemd.files.reserved import NODES, RUNNER_ROLE
from totemd.ha.storage.drbd.core import RESTORED, Look, Record
from totemd.ha.storage.drbd.repairs import Differences
from totemd.wire.epochs import epoch_of, may_span_recovery

DIRECTORY: Final = f"{NODES}/drbd"
"""Below NODES, which users cannot edit, and no release restores from a backup."""
ANSWER_S: Final = 10.0


class Ledger:
    """The record of one resource. The methods block, and raise TotemdClientError."""

    def __init__(self, name: str, socket: str | None = None) -> None:
        self._path = f"{DIRECTORY}/{name}"
        self._differences_path = f"{self._path}@differences"
        self._files = Files(connector(socket, "contender", ANSWER_S, RUNNER_ROLE), ANSWER_S)
        self.is_aging = False
        """Whether the record that was read last is from an earlier epoch of the store."""

    def close(self) -> None:
        self._files.close()

    def read(self, *, consistent: bool = False) -> tuple[Record | None, int]:
        """Return the record and its version. It counts as missing if it is invalid, or under DRBD-8."""
        try:
            entry = self._files.get(self._path, consistent=consistent)
        except Refused as error:
            if error.code != "not_found":
                raise
            return None, 0
        latest = self._files.status()["version"]
        self.is_aging = entry.version < epoch_of(latest)
        try:
            stored = decode(Record, entry.data or b"")
        except InvalidDocument:
            return None, entry.version
        was_ahead = any(generation.is_ahead for generation in stored.generations)
        if may_span_recovery(entry.version, latest) and not was_ahead and stored != RESTORED:
            return None, entry.version
        return stored, entry.version

    def change(self, rule: Callable[[Record | None, Look], Record | None], look: Callable[[], Look]) -> Record | None:
        """Try one of the core's rules once, and return the record afterwards."""
        stored, version = self.read(consistent=True)
        # The look follows the read, so that a fence after it makes the write fail.
        new = rule(stored, look())
        if new is None:
            return stored
        self._write(self._path, new, version)
        return new

    def mark_restored(self) -> None:
        """Apply DRBD-12. A repeated restore keeps what has been recorded since."""
        _, version = self.read(consistent=True)
        if not version:
            self._write(self._path, RESTORED, version)

    def read_differences(self, *, consistent: bool = False) -> tuple[Differences | None, int]:
        """Return the finding and its version. It counts as missing if it is invalid."""
        try:
            entry = self._files.get(self._differences_path, consistent=consistent)
            return decode(Differences, entry.data or b""), entry.version
        except InvalidDocument:
            return None, entry.version
        except Refused as error:
            if error.code != "not_found":
                raise
            return None, 0

    def write_differences(self, new: Differences, version: int) -> None:
        self._write(self._differences_path, new, version)

    def _write(self, path: str, new: Record | Differences, version: int) -> None:
        if not version:
            self._make_directories()
        self._files.put(path, encode(new), if_version=version, mode=0o644)

    def _make_directories(self) -> None:
        _root, *directories = reversed(PurePosixPath(self._path).parents)
        for directory in directories:
            self._files.make_directory(str(directory), may_exist=True, mode=0o755)
