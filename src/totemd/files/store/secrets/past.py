"""Decides which older versions are secret. The attribute also covers the versions from before it was set."""

from collections.abc import Iterable
from threading import Lock
from typing import Final

from totemd.files.core.entry import DIRECTORY, FILE, PRIVATE, Entry
from totemd.files.core.migrations import has_label
from totemd.files.core.secrecy import Secrecy, is_confidential, is_secret, is_secret_at
from totemd.files.core.state import Stored
from totemd.files.core.tree import TreeQueries
from totemd.files.reserved import APPROVALS
from totemd.files.store.tables.schema import Connection

_UNUSED: Final = """SELECT path FROM secret_paths AS s WHERE NOT EXISTS (SELECT 1 FROM old WHERE path = s.path)
    AND NOT EXISTS (SELECT 1 FROM old WHERE path > s.path || '/' AND path < s.path || '0')"""

_CURRENT_PATH: Final = """WITH RECURSIVE up (parent, path, version) AS (
    SELECT parent, '/' || name, version FROM entries WHERE ident = ?
    UNION ALL SELECT e.parent, '/' || e.name || up.path, up.version FROM up JOIN entries e ON e.ident = up.parent
    WHERE up.parent != 1 AND length(up.path) < 4096) SELECT path, version FROM up WHERE parent = 1"""


class SecretPaths:
    """The last version at which this node saw a secret at each path. Thread-safe."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._lock = Lock()
        self._versions: dict[str, int] = {}
        self._unsaved: dict[str, int] = {}

    def load(self) -> None:
        """Read the table."""
        self._versions = dict(self._connection.execute("SELECT path, version FROM secret_paths"))

    def follow(self, tree: TreeQueries, changes: Stored) -> None:
        """Note the secrets that a change has touched. `tree` is as the change has left it."""
        self.note_entries(tree, changes.entries.values(), changes.version)
        for event in changes.events:
            # A directory that moves leaves no older version, and does not change the secrets in it.
            moved = tree.find(event.to) if event.to else None
            if moved is not None and moved.kind == DIRECTORY:
                self._note_moved(tree, moved, event.path, changes.version)
            elif moved is not None and is_secret(tree, moved):
                self._note(event.path, changes.version)

    def _note_moved(self, tree: TreeQueries, directory: Entry, former_path: str, version: int) -> None:
        path = tree.path_of(directory)
        prefix = f"{former_path}/"
        with self._lock:
            inside = [known for known in self._versions if known.startswith(prefix)]
        self.note_entries(tree, (_find(tree, path + known.removeprefix(former_path)) for known in inside), version)
        if is_secret(tree, directory):
            self._note(former_path, version)

    def note_entries(self, tree: TreeQueries, entries: Iterable[Entry | None], version: int) -> None:
        """Note those of these entries of `tree` that are secret."""
        secrecy = Secrecy(tree)
        for entry in entries:
            if entry is not None and secrecy.of(entry):
                self._note(tree.path_of(entry), version)

    def note_replaced(self, path: str, entry: Entry) -> None:
        """Note an older version, if it says itself that it is secret."""
        if entry.secret or has_label(entry.data):
            self._note(path, entry.version)

    def _note(self, path: str, version: int) -> None:
        with self._lock:
            if version > self._versions.get(path, 0):
                self._versions[path] = self._unsaved[path] = version

    def save(self) -> dict[str, int]:
        """Write what is new. Pass the result to `saved` once the transaction is committed."""
        with self._lock:
            rows = dict(self._unsaved)
        if rows:
            self._connection.executemany("INSERT OR REPLACE INTO secret_paths VALUES (?, ?)", rows.items())
        return rows

    def saved(self, rows: dict[str, int]) -> None:
        """Note that the table has these rows."""
        with self._lock:
            self._unsaved = dict(self._unsaved.items() - rows.items())

    def _unused(self) -> list[str]:
        """Return the paths that have no older versions."""
        return [path for (path,) in self._connection.execute(_UNUSED)]

    def prune(self) -> None:
        """Forget the paths that have no older versions, and at which no entry can be."""
        unused = self._unused()
        if not unused:
            return
        paths_by_name: dict[str, list[str]] = {}
        for path in unused:
            paths_by_name.setdefault(path.rpartition("/")[2], []).append(path)
        for (name,) in self._connection.execute("SELECT name FROM entries"):
            paths_by_name.pop(name, None)
        gone = [path for paths in paths_by_name.values() for path in paths]
        self._connection.executemany("DELETE FROM secret_paths WHERE path = ?", zip(gone))
        with self._lock:
            for path in set(gone) - self._unsaved.keys():
                self._versions.pop(path, None)

    def has_confidential_file(self, tree: TreeQueries) -> bool:
        """Return whether `tree` has a confidential file, without visiting all entries. Approvals do not count."""
        with self._lock:
            paths = [f"/{PRIVATE}", *self._versions]
        for path in paths:
            top = None if path.startswith(f"{APPROVALS}/") else _find(tree, path)
            if top is None or not is_confidential(path, is_secret(tree, top)):
                continue
            if any(entry.kind == FILE for entry in tree.below(top)):
                return True
        return False

    def was_secret(self, path: str, version: int, kind: int, mode: int, owner: str, group: str, secret: int) -> bool:
        """Return whether an older version is secret by its place or its metadata."""
        top = "/" + path.split("/")[1]
        return bool(secret) or is_secret_at(top, kind, mode, owner, group) or self._covers(path, version)

    def _covers(self, path: str, version: int) -> bool:
        while path:
            if version <= self._versions.get(path, -1):
                return True
            path = path.rpartition("/")[0]
        return False

    def is_secret_content(self, data: bytes, digest: bytes) -> bool:
        """Return whether a secret has or had this content, in any file. A token must not learn the answer."""
        run = self._connection.execute
        rights = self._connection.layout.rights
        older = run(f"SELECT path, version, kind, {rights} FROM old WHERE content = ?", (digest,)).fetchall()
        if has_label(data) or any(self.was_secret(*row) for row in older):
            return True
        current = run("SELECT ident FROM entries WHERE content = ?", (digest,)).fetchall()
        return any(self.is_current_secret(ident) for (ident,) in current)

    def is_current_secret(self, ident: int) -> bool:
        """Return whether an entry is secret, as the database has it."""
        return any(self._covers(*row) for row in self._connection.execute(_CURRENT_PATH, (ident,)).fetchall())


def _find(tree: TreeQueries, path: str) -> Entry | None:
    """Like `tree.find`, but accept a path that is too long."""
    names = path.split("/")[1:]
    way = list(tree.way(names))
    return tree.get(tree.child(way[-1].ident, names[-1])) if len(way) == len(names) else None
