"""Decides which older versions an API token may read, by following each file through its renames ([FIL-39]).

The contents of different files are never compared: a token could otherwise test a guess by writing it somewhere.
"""

from collections.abc import Sequence
from typing import Final

from totemd.files.core.entry import FILE
from totemd.files.store.reads.past_paths import LISTED, listed
from totemd.files.store.secrets.past import SecretPaths
from totemd.files.store.tables.schema import Connection

_RECORDS: Final = f"SELECT version, ident, content FROM history WHERE kind = {FILE} AND version IN {LISTED}"
_OLD: Final = "old.version IN moved, old.version, old.content, path"


class _Trail:
    """What is known of one file. `contents` are the digests of its versions that are asked for."""

    def __init__(self) -> None:
        self.contents: set[bytes] = set()
        self.secret_until = 0
        self._last_version = 0
        self._has_moved_away = False
        self._kept_until: dict[bytes, int] = {}
        self._moved_secrets: set[bytes] = set()

    def add(self, version: int, content: bytes, *, is_secret: bool, was_moved: bool) -> None:
        """Note an older version, or the current one."""
        if is_secret:
            self.secret_until = max(self.secret_until, version)
        if version > self._last_version:
            self._last_version = version
            self._has_moved_away = was_moved
        if content in self.contents:
            self._kept_until[content] = max(self._kept_until.get(content, 0), version)
            if is_secret and was_moved:
                self._moved_secrets.add(content)

    def withholds(self, version: int, content: bytes) -> bool:
        """Return whether a version is secret, or may be."""
        # Such a content exists only if another file has it too.
        was_deleted = version > self._kept_until.get(content, 0)
        is_secret = version <= self.secret_until or content in self._moved_secrets
        return is_secret or was_deleted or self._has_moved_away


def withheld_versions(connection: Connection, paths: SecretPaths, versions: Sequence[int]) -> set[int]:
    """Return those of these older versions of files that are secret, or may be. Call it within a transaction."""
    run = connection.execute
    records = run(_RECORDS, (listed(versions),)).fetchall()
    trails = {ident: _Trail() for _, ident, _ in records}
    for _, ident, content in records:
        trails[ident].contents.add(content)
    _follow(connection, paths, trails)
    withheld = {version for version, ident, content in records if trails[ident].withholds(version, content)}
    unrecorded = set(versions) - {version for version, _, _ in records}
    if unrecorded:
        columns = f"{_OLD}, {connection.layout.rights}"
        rows = run(f"SELECT {columns} FROM old WHERE kind = {FILE} AND version IN {LISTED}", (listed(unrecorded),))
        for was_moved, version, _, path, *rights in rows:
            if was_moved or paths.was_secret(path, version, FILE, *rights):
                withheld.add(version)
    return withheld


def _follow(connection: Connection, paths: SecretPaths, trails: dict[int, _Trail]) -> None:
    run = connection.execute
    layout = connection.layout
    run("CREATE TEMP TABLE trail (version INTEGER PRIMARY KEY, ident INTEGER, was_marked INTEGER)")
    records = f"SELECT version, ident, {layout.secret} FROM history WHERE kind = {FILE} AND ident IN {LISTED}"
    run(f"INSERT OR IGNORE INTO trail {records}", (listed(trails),))
    for ident, version in run("SELECT ident, max(version) FROM trail WHERE was_marked GROUP BY ident"):
        trails[ident].secret_until = version
    rows = run(f"SELECT ident, {_OLD}, {layout.rights} FROM old CROSS JOIN trail USING (version) WHERE kind = {FILE}")
    for ident, was_moved, version, content, path, *rights in rows:
        is_secret = paths.was_secret(path, version, FILE, *rights)
        trails[ident].add(version, content, is_secret=is_secret, was_moved=was_moved)
    run("DROP TABLE trail")
    current = f"SELECT ident, version, content FROM entries WHERE ident IN {LISTED}"
    for ident, version, content in run(current, (listed(trails),)).fetchall():
        trails[ident].add(version, content, is_secret=paths.is_current_secret(ident), was_moved=False)
