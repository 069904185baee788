"""The ways to read the contended files."""

from collections.abc import Iterable
from dataclasses import dataclass
from hashlib import blake2b
from random import Random

from totemd.client import FileEntry, Files, Refused, files
from totemd_chaos.file_views import ABSENT, Read

WEIGHTS = {"get": 8, "stat": 2, "list": 3, "read_tree": 3, "copy": 1}


def identity(data: bytes) -> str:
    """Return a short hash that distinguishes the content from other or truncated content."""
    return blake2b(data, digest_size=6).hexdigest()


@dataclass(frozen=True)
class Reads:
    """Reads the files `paths`, which are in `directory`."""

    directory: str
    paths: tuple[str, ...]

    def choose(self, random: Random, *, consistent: bool) -> str:
        """Draw a kind of read."""
        kinds = [how for how in WEIGHTS if not (consistent and how == "copy")]
        return random.choices(kinds, [WEIGHTS[how] for how in kinds])[0]

    def read(
        self, store: Files, how: str, path: str, *, consistent: bool, stale: bool = False
    ) -> tuple[dict[str, Read], int]:
        """Read `path`, or all files if that kind of read does. Also return the reply's version, or 0 without one."""
        match how:
            case "list":
                part = store.call(files.entries(self.directory, consistent=consistent, stale=stale))
                return self._all(part.entries), part.version
            case "read_tree":
                tree = store.read_tree(self.directory, consistent=consistent, stale=stale)
                return self._all(tree.entries), tree.version
            case "copy":
                return self._all(store.copy(stale=stale)), 0
        try:
            entry = (store.get if how == "get" else store.stat)(path, consistent=consistent, stale=stale)
        except Refused as error:
            if error.code != "not_found":
                raise
            return {path: ABSENT}, 0
        return {path: _read(entry)}, 0

    def _all(self, entries: Iterable[FileEntry]) -> dict[str, Read]:
        found = {entry.path: _read(entry) for entry in entries if entry.path in self.paths}
        return dict.fromkeys(self.paths, ABSENT) | found


def _read(entry: FileEntry) -> Read:
    return Read(None if entry.data is None else identity(entry.data), entry.version)
