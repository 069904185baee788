"""A replica's on-disk state: one SQLite database, updated in atomic transactions.

File contents are stored apart from the metadata, keyed by their hash. When a file is overwritten, its previous content
stays in place, so older versions are kept without being copied.
"""

import shutil
import sqlite3
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from totemd.errors import BadPacket, DamagedFile, MachineError
from totemd.files.core.entry import Entry
from totemd.files.core.operations import REPLICA_ID_BYTES
from totemd.files.core.reads.committed import Overlay
from totemd.files.core.retention import RETENTION_S
from totemd.files.core.state import State
from totemd.files.core.tree import LARGE_BYTES, bucket_of
from totemd.files.erasures import Erasure
from totemd.files.rescued import erase_rescued
from totemd.files.store import migrations
from totemd.files.store.change_times import ChangeTimes
from totemd.files.store.conflict_copies import ConflictCopies
from totemd.files.store.history import History, Page, PathPast
from totemd.files.store.reads.restart import read_overlay, write_overlay
from totemd.files.store.secrets.past import SecretPaths
from totemd.files.store.secrets.trails import withheld_versions
from totemd.files.store.tables.aging import AgeMarks
from totemd.files.store.tables.erasing import delete_versions, rewrite
from totemd.files.store.tables.redating import Redating, store_redating
from totemd.files.store.tables.schema import LAYOUT, Connection, entry_in
from totemd.files.store.tables.shares import shrink, used_bytes
from totemd.files.store.tables.slices import insert_contents, run_for, slices
from totemd.files.store.unwritten import OLD_COST_BYTES, Unwritten
from totemd.host.clock import clock
from totemd.host.state import sync_directory
from totemd.record import record

_CORRUPTION_ERRORS: Final = sqlite3.Error, ValueError, TypeError, OverflowError
"""The exceptions that a corrupt database can cause."""

OLD_S: Final = RETENTION_S

OLD_BYTES_MAX: Final = 512 * 1024 * 1024
"""Size limit for all retained older file versions, counting their contents plus a fixed overhead for each."""

# All nodes keep the same older versions. Without this limit, small disks would all fill up at once and block writes.
OLD_DISK_SHARE: Final = 0.25
"""The largest fraction of the disk that older versions of files may use."""

# The allowance is that for older file versions. A record itself takes about 100 bytes.
HISTORY_RECORD_BYTES: Final = 512
"""The disk space budgeted for one record of the undo log, with which files can be restored to a past time.

The log's maximum number of records is the space allowed for older file versions divided by this value.
"""

_PAGE_BYTES: Final = 16 * 1024
"""The SQLite page size. With the default of 4 KiB, writing a large file takes twice as long."""

# Large enough to hold the index on content hashes, whose updates are scattered over all its pages.
_CACHE_KIB: Final = 12 * 1024
"""The SQLite cache size in KiB."""


@record
class OldVersion:
    """The metadata that a file or directory had until it was changed or removed, at the wall-clock time `until_ns`."""

    path: str
    kind: int
    version: int
    mtime_ns: int
    mode: int
    owner: str
    group: str
    secret: int
    """1 if it had the attribute "secret"."""
    until_ns: int
    size: int


@record
class Loaded:
    """The contents of a replica's database, as read at startup.

    - `copy`: the id of this replica.
    - `store`: the id of the replicated file system as a whole.
    - `promised`: the highest epoch that this replica has accepted. An epoch is like a Raft term; a new one starts after
      each change of membership or quorum.
    """

    state: State
    copy: bytes
    store: bytes
    promised: int
    ctimes: ChangeTimes
    overlay: Overlay | None = None
    """None if the database does not say what is committed."""


class Database:
    """The SQLite database of a replica. Only one thread may use it at a time."""

    def __init__(self, path: Path) -> None:
        """Open or create the database. Raise MachineError if it cannot be opened, is corrupt or is too new."""
        self.path = path
        self.conflict_copies = ConflictCopies(path.parent)
        self._expired = 0
        """How many older versions were deleted for their age since the last `tidy`."""
        self._displaced = 0
        """The same for lack of space."""
        self._unkept_bytes = 0
        self.periods_at_start = b""
        """What the last process has stored with `redate`."""
        try:
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            self._connection = sqlite3.connect(
                path, check_same_thread=False, isolation_level=None, timeout=1.0, factory=Connection
            )
            path.chmod(0o600)
            self._marks = AgeMarks(self._connection)
            self._disk_bytes = shutil.disk_usage(path).total
            run = self._connection.execute
            # Lock out other stores and external readers. Backups go through the store.
            run("PRAGMA locking_mode = EXCLUSIVE")
            run(f"PRAGMA page_size = {_PAGE_BYTES}")
            # Otherwise SQLite writes the pages that each row changes to a file, in case the statement fails.
            run("PRAGMA temp_store = MEMORY")
            run(f"PRAGMA cache_size = -{_CACHE_KIB}")
            # A rollback journal writes contents only once, because new pages need no backup.
            run("PRAGMA journal_mode = TRUNCATE")
            run("PRAGMA synchronous = FULL")
            # A file larger than one page once had tables, so it is corrupt if it has none now. The query comes first,
            # because it rolls back a creation that a crash has interrupted.
            if not self._query_int("SELECT count(*) FROM sqlite_master") and path.stat().st_size <= _PAGE_BYTES:
                # The state directory may be new as well. Of those above it, some are unreadable or read-only.
                for above in path.resolve().parents[1:]:
                    with suppress(OSError):
                        sync_directory(above)
                migrations.create_database(self._connection)
            migrations.open_database(self._connection, path, time.time_ns())
            self.has_digest = self._connection.fact("digest") is not None
            """Whether the database had a checksum at the start. If not, those in its journal mean nothing."""
            self._old_bytes = used_bytes(self._connection)
        except MachineError:
            self._connection.close()
            raise
        except (OSError, *_CORRUPTION_ERRORS) as error:
            raise self.failure(error) from error
        self.secret_paths = SecretPaths(self._connection)

    def failure(self, error: Exception) -> MachineError:
        """Convert an error that makes the replica unusable into a MachineError for the operator."""
        # The low byte is SQLite's primary result code.
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            return MachineError(f"{self.path}: in use by another totemd-files process; only one may open this database")
        if isinstance(error, OSError) or code == sqlite3.SQLITE_FULL:
            return MachineError(f"{self.path}: {getattr(error, 'strerror', None) or error}")
        return DamagedFile(f"{self.path} is damaged: {error}", str(self.path))

    @property
    def _old_bytes_max(self) -> int:
        # Some file systems report a size of 0.
        return min(OLD_BYTES_MAX, int(OLD_DISK_SHARE * self._disk_bytes) or OLD_BYTES_MAX)

    def _query_int(self, query: str, values: tuple[object, ...] = ()) -> int:
        return int(self._connection.execute(query, values).fetchone()[0])

    @property
    def has_current_format(self) -> bool:
        """Whether `migrate` has nothing to do."""
        return self._connection.layout is LAYOUT

    def migrate(self) -> None:
        """Convert to the current format, which the previous release refuses. Raise OSError if the disk fails."""
        with self._transaction():
            migrations.migrate_database(self._connection)
        with self._disk_errors():
            migrations.follow_format(self._connection)

    def close(self) -> None:
        """Close the database. Closing is optional: commits are already durable."""
        if self._marks.unsaved:
            with suppress(OSError), self._transaction():
                self._marks.save()
        with suppress(sqlite3.Error):
            self._connection.close()

    def load(self, new_copy: bytes) -> Loaded:
        """Load the replica's state. Raise MachineError if the database is corrupt.

        `new_copy` is a fresh replica id. It is used and saved only if the database holds none.
        """
        try:
            connection = self._connection
            self._history = History(connection)
            database_id = connection.fact("copy")
            if database_id is None or len(database_id) != REPLICA_ID_BYTES:
                database_id = new_copy
                connection.execute("INSERT OR REPLACE INTO main.facts VALUES ('copy', ?)", (database_id,))
            self._gmac = AESGCM(database_id)
            buckets: dict[int, list[Entry]] = {}
            parents: dict[object, object] = {}
            for row in connection.execute(connection.entries_in("entries")):
                if row[-1] is None:
                    raise BadPacket("content", text=f"the data of file {row[2]} is missing from the database")
                ident, parent, *rest = row
                entry = entry_in([ident, parents.setdefault(parent, parent), *rest])
                buckets.setdefault(bucket_of(entry.ident), []).append(entry)
            rows = connection.execute("SELECT name, value FROM items")
            items = {str(name): bytes(value) for name, value in rows}
            state = State()
            if items:
                state.load(connection.number("version"), items, buckets)
            if self.has_digest and connection.fact("digest") != state.digest():
                raise BadPacket("digest", text="the database is corrupt: its data does not match its checksum")
            self.secret_paths.load()
            # The table need not have every current secret.
            self.secret_paths.note_entries(state.tree, state.tree.entries(), state.version)
            self.periods_at_start = connection.fact("clock_periods") or b""
            store, promised = connection.fact("store") or b"", connection.number("promised_epoch")
            return Loaded(state, database_id, store, promised, self._history.change_times(), read_overlay(connection))
        except (BadPacket, *_CORRUPTION_ERRORS) as error:
            raise self.failure(error) from error

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """Run the block in one transaction. Raise OSError if the disk fails."""
        run = self._connection.execute
        pruned_before = self._expired, self._displaced
        try:
            run("BEGIN IMMEDIATE")
            try:
                migrations.begin_transaction(self._connection)
                yield
                noted = self.secret_paths.save()
                run("COMMIT")
                self.secret_paths.saved(noted)
            except BaseException:
                self._expired, self._displaced = pruned_before
                if self._connection.in_transaction:
                    run("ROLLBACK")
                self._history.abandon_cut()
                self._old_bytes = used_bytes(self._connection)
                raise
        except sqlite3.Error as error:
            raise OSError(f"{self.path}: {error}") from error

    def write(self, new: Unwritten, now_ns: int) -> None:
        """Write the batch of changes `new` to the database atomically. Raise OSError, and change nothing, if the disk
        fails."""
        # A state transfer bypasses the journal, so this is where it would destroy the only copy.
        self.conflict_copies.flush()
        with self._transaction():
            if new.promise is not None:
                self._connection.set_fact("promised_epoch", new.promise.epoch)
                self._connection.set_fact("store", new.promise.store)
            if new.version is not None:
                self._marks.before_insertion()
                self._write_changes(new, new.version)
                self._connection.set_fact("version", new.version)
            if new.digest:
                self._connection.set_fact("digest", new.digest)
            # A change of metadata leaves a row in `authors` behind, but no older version.
            self._unkept_bytes += new.unkept_bytes + sum(len(change.author) for change in new.changes)
            if self._old_bytes > self._old_bytes_max or self._unkept_bytes > self._old_bytes_max // 8:
                self._prune(now_ns)
            self._history.limit(self._old_bytes_max // HISTORY_RECORD_BYTES)

    @property
    def is_cutting_history(self) -> bool:
        """Whether a write has begun to cut the undo log, and has left the rest to `cut_history`."""
        return self._history.is_cutting

    def cut_history(self) -> None:
        """Do the next portion. Raise OSError if the disk fails."""
        with self._transaction():
            self._history.limit(self._old_bytes_max // HISTORY_RECORD_BYTES)

    def _digest_of(self, content: bytes) -> bytes:
        """Return the hash under which a file's content is stored in the database."""
        # Large contents are hashed with GMAC, which is thirty times as fast as an unkeyed hash. Forging a collision
        # requires the GMAC key. That key is the database's id, which never leaves this node.
        if len(content) < LARGE_BYTES:
            return blake2b(content, digest_size=16).digest()
        return self._gmac.encrypt(bytes(12), b"", content)

    def _store_contents(self, entries: Sequence[Entry]) -> list[bytes]:
        """Save the entries' contents, and return their keys."""
        contents = [one.data for one in entries]
        digests = list(map(self._digest_of, contents))
        insert_contents(self._connection, zip(digests, contents, strict=True))
        return digests

    def _rows_of(self, entries: Sequence[Entry]) -> list[tuple[object, ...]]:
        pairs = zip(entries, self._store_contents(entries), strict=True)
        values = self._connection.layout.values
        return [(one.ident, one.parent, one.name, *values(one), digest) for one, digest in pairs]

    def _write_entries(self, entries: Mapping[int, Entry | None], ctimes: Mapping[int, int]) -> None:
        insert = f"INSERT OR FAIL INTO entries ({self._connection.entry_columns()}) {{}}"
        # Write in key order, to avoid rewriting the same pages repeatedly.
        for idents in slices(sorted(entries)):
            self._delete_entries(ident for ident in idents if not entries[ident])
            present = [one for ident in idents if (one := entries[ident])]
            run_for(self._connection, "DELETE FROM entries WHERE ident IN ({})", [(one.ident,) for one in present])
            run_for(self._connection, insert, self._rows_of(present))
            times = [(one.ident, one.version, ctimes[one.ident]) for one in present if one.ident in ctimes]
            run_for(self._connection, "INSERT OR REPLACE INTO change_times {}", times)

    def _delete_entries(self, idents: Iterable[int]) -> None:
        for rows in slices(zip(idents)):
            run_for(self._connection, "DELETE FROM entries WHERE ident IN ({})", rows)
            run_for(self._connection, "DELETE FROM change_times WHERE ident IN ({})", rows)

    def _write_older_versions(self, new: Unwritten) -> None:
        connection = self._connection
        values = connection.layout.values
        insert = f"INSERT OR FAIL INTO old (path, {connection.layout.columns}, until_ns, bytes, content) {{}}"
        for some in slices((*pair, change.time_ns) for change in new.changes for pair in change.older_versions()):
            for path, entry, _ in some:
                self.secret_paths.note_replaced(path, entry)
            # Contents that were replaced within this batch have not been written yet.
            pairs = zip(some, self._store_contents([one for _, one, _ in some]), strict=True)
            rows = [(path, *values(one), until_ns, len(one.data), digest) for (path, one, until_ns), digest in pairs]
            run_for(connection, insert, rows)
            self._old_bytes += sum(len(one.data) + OLD_COST_BYTES for _, one, _ in some)
        authors = ((version, change.author) for change in new.changes for version in change.written)
        run_for(connection, "INSERT OR REPLACE INTO authors {}", authors)
        moved = ((version,) for change in new.changes for version in change.moved)
        run_for(connection, "INSERT OR IGNORE INTO moved {}", moved)

    def _write_changes(self, new: Unwritten, version: int) -> None:
        connection = self._connection
        if new.overlay is not None:
            write_overlay(connection, new.overlay, version, self._rows_of)
        self._write_older_versions(new)
        for entries, removal in new.removals:
            self._write_entries(entries, new.ctimes)
            self._delete_entries(one.ident for one in removal.entries())
        self._write_entries(new.entries, new.ctimes)
        gone = ((name,) for name, value in new.items.items() if value is None)
        run_for(connection, "DELETE FROM items WHERE name IN ({})", gone)
        run_for(connection, "INSERT OR REPLACE INTO items {}", (row for row in new.items.items() if row[1] is not None))
        self._history.write(new, self._digest_of)
        migrations.note_recorded(connection, version)
        if new.undone:
            connection.executemany("DELETE FROM old WHERE version > ? AND version <= ?", new.undone)
            connection.executemany("DELETE FROM history WHERE version > ? AND version <= ?", new.undone)
            self._history.abandon_cut()
            self._old_bytes = used_bytes(connection)

    def release_memory(self) -> None:
        """Empty the page cache."""
        with suppress(sqlite3.Error):
            self._connection.execute("PRAGMA shrink_memory")

    @property
    def latest_change_ns(self) -> int:
        """The date of the last change before `load`."""
        return self._history.latest_at_start_ns

    def redate(self, periods: bytes, due: list[Redating]) -> list[Redating]:
        """Store `periods`, and apply and return the corrections whose changes are all here. May raise OSError."""
        with self._transaction():
            self._connection.set_fact("clock_periods", periods)
            version = self._connection.number("version")
            complete = [redating for redating in due if redating.upto <= version]
            for redating in complete:
                store_redating(self._connection, redating)
        return complete

    def tidy(self, now_ns: int) -> str:
        """Delete the older file versions that were seen to outlast their retention. Raise OSError if the disk fails.

        Return a line for the log about all that were deleted since the last call, or "".
        """
        with self._transaction():
            self._marks.advance(self._connection.number("version"), clock(), OLD_S)
            self._prune(now_ns)
            self._history.expire(self._marks.last_aged("history", OLD_S), now_ns - OLD_S * 10**9, now_ns)
        if not (self._expired or self._displaced):
            return ""
        text = f"deleted older versions of files: {self._expired} for their age, {self._displaced} for lack of space"
        self._expired = self._displaced = 0
        return text

    def _prune(self, now_ns: int) -> None:
        run = self._connection.execute
        bounds = self._marks.last_aged("old", OLD_S), now_ns - OLD_S * 10**9, now_ns
        self._expired += run("DELETE FROM old WHERE number <= ? AND until_ns NOT BETWEEN ? AND ?", bounds).rowcount
        self._old_bytes, displaced = shrink(self._connection, self._old_bytes_max * 3 // 4)
        self._displaced += displaced
        self.secret_paths.prune()
        self._delete_unused()

    def _delete_unused(self) -> None:
        run = self._connection.execute
        run(
            "DELETE FROM contents WHERE digest NOT IN (SELECT content FROM entries)"
            " AND digest NOT IN (SELECT content FROM old)"
            " AND digest NOT IN (SELECT content FROM overlay_entries WHERE content IS NOT NULL)"
        )
        run("DELETE FROM authors WHERE version NOT IN (SELECT version FROM entries UNION SELECT version FROM old)")
        self._unkept_bytes = 0

    def secrets_among(self, contents: Iterable[bytes | None]) -> set[bytes]:
        """Return those contents of older versions that are secret. Raise OSError if the disk fails."""
        is_secret = self.secret_paths.is_secret_content
        with self._disk_errors():
            return {data for data in set(contents) if data and is_secret(data, self._digest_of(data))}

    def withheld_among(self, versions: Sequence[int]) -> set[int]:
        """Return those older versions that no API token may read. Raise OSError if the disk fails."""
        with self._transaction():
            return withheld_versions(self._connection, self.secret_paths, versions)

    @contextmanager
    def _disk_errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as error:
            raise OSError(f"{self.path}: {error}") from error

    def erased_version(self) -> int:
        """Return the `version` of the last `erase` that was completed."""
        with self._disk_errors():
            return self._connection.number("erased")

    def erase(self, orders: Mapping[Erasure, set[int]], version: int) -> None:
        """Carry out the orders up to `version`, each with the idents at its path. Raise OSError if the disk fails."""
        with self._transaction():
            for erasure, idents in orders.items():
                self.conflict_copies.erase(erasure.pattern())
                erase_rescued(self.path.parent, erasure.pattern())
                delete_versions(self._connection, erasure, idents)
            self._delete_unused()
            self._old_bytes = used_bytes(self._connection)
        with self._disk_errors():
            # Rewriting drops all temporary tables.
            self._history.abandon_cut()
            rewrite(self._connection, self.path.parent)
            self._connection.set_fact("erased", version)

    def authors(self, versions: Sequence[int]) -> dict[int, str]:
        """Return who made each of these versions of files and links, as far as this node has seen it."""
        run = self._connection.execute
        return dict(row for one in versions for row in run("SELECT * FROM authors WHERE version = ?", (one,)))

    def entries(self, idents: Sequence[int]) -> tuple[int, dict[int, Entry]]:
        """Return (saved file system version, entries by id) for the files and directories with the ids `idents`.

        Missing and invalid rows are skipped. Raise OSError if the database is corrupt.
        """
        placeholders = ", ".join("?" * len(idents))
        query = f"{self._connection.entries_in('entries')} WHERE ident IN ({placeholders})"
        found: dict[int, Entry] = {}
        try:
            for row in self._connection.execute(query, tuple(idents)):
                with suppress(BadPacket):
                    found[row[0]] = entry_in(row)
            return self._connection.number("version"), found
        except sqlite3.Error as error:
            raise OSError(f"{self.path}: {error}") from error

    def mend(self, entries: Sequence[Entry]) -> None:
        """Overwrite corrupt files and directories in the database with intact copies. Raise OSError if the disk
        fails.
        """
        lost = [(self._digest_of(one.data),) for one in entries]
        with self._transaction():
            self._connection.executemany("DELETE FROM contents WHERE digest = ?", lost)
            self._write_entries({one.ident: one for one in entries}, {})

    def history(self, time_ns: int, after: int, limit: int, now_ns: int) -> Page:
        """Return one page of undo log records for the changes made after `time_ns`.

        A record describes a file or directory as it was before a change. Raise OSError if the disk fails.
        """
        with self._transaction():
            return self._history.since(time_ns, after, limit, now_ns)

    def past(self, names: Sequence[str], tree: Sequence[Entry], time_ns: int, now_ns: int) -> PathPast:
        """Return what is needed to rebuild the path `names` as of `time_ns`. Raise OSError if the disk fails."""
        with self._transaction():
            return self._history.of_path(names, tree, time_ns, now_ns)

    def history_contents(self, records: Sequence[tuple[int, int]], bytes_max: int) -> list[bytes | None]:
        """Return the old file content for each undo log record, or None where it is no longer kept.

        The list is cut short to fit `bytes_max`, but always covers the first record. Raise OSError if the disk fails.
        """
        with self._transaction():
            return self._history.contents(records, bytes_max)

    @property
    def _old(self) -> str:
        """The query for the fields of `OldVersion`."""
        return f"SELECT path, {self._connection.layout.metadata}, until_ns, bytes FROM old"

    def old_versions(self, path: str, limit: int) -> list[OldVersion]:
        """Return up to `limit` older versions of the files at or below `path`, newest first."""
        rows = self._connection.execute(
            f"{self._old} WHERE path = ? OR (path > ? AND path < ?) ORDER BY +number DESC LIMIT ?",
            (path, *_subtree_bounds(path), limit),
        )
        return [OldVersion(*row) for row in rows]

    def old_at(self, path: str, time_ns: int, after: str, paths: int) -> tuple[list[OldVersion], str]:
        """Return one page of the old file versions that were current at `time_ns`, at or below `path`.

        Only files that have since been replaced or removed are included. `paths` limits how many paths one call
        examines.

        The result is (versions, cursor). Pass the cursor as `after` to get the next page. The last page has an empty
        cursor.
        """
        first, end = _subtree_bounds(path)
        found = [] if after else self._old_version_at(path, time_ns)
        after = max(after, first)
        for _ in range(paths):
            # Step from path to path, because each may have thousands of versions.
            row = self._connection.execute(
                "SELECT min(path) FROM old WHERE path > ? AND path < ?", (after, end)
            ).fetchone()
            if row[0] is None:
                return found, ""
            after = str(row[0])
            found += self._old_version_at(after, time_ns)
        return found, after

    def _old_version_at(self, path: str, time_ns: int) -> list[OldVersion]:
        rows = self._connection.execute(
            f"{self._old} WHERE path = ? AND until_ns > ? ORDER BY until_ns, number LIMIT 1", (path, time_ns)
        )
        return [OldVersion(*row) for row in rows]

    def old_content(self, path: str, version: int) -> bytes | None:
        """Return a file's content at an older version, or None if it is not kept."""
        row = self._connection.execute(
            "SELECT data FROM old JOIN contents ON content = digest WHERE path = ? AND version = ?", (path, version)
        ).fetchone()
        return None if row is None else bytes(row[0])


def _subtree_bounds(path: str) -> tuple[str, str]:
    """Return the lower and upper string bounds for an SQL range query that matches all paths below a directory."""
    above = path.rstrip("/")
    return f"{above}/", f"{above}0"
