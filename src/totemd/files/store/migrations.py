"""Reads what older releases have stored, so that the other modules see only today's form ([FIL-47]).

Format 3 has the attribute "secret" as a suffix of the group. The tables and facts that it has gained over time may be
missing, or out of date if a release that did not know them has written last. Format 2 also has another checksum.

A store must start on a full disk, so opening writes nothing: temporary tables stand in for what is missing or wrong,
until the first transaction stores it. The result is still format 3, which release 0.6 reads whole. Only
`migrate_database` ends that.
"""

from pathlib import Path
from typing import Any, Final

from totemd.errors import DamagedFile, MachineError
from totemd.files.core.entry import Entry
from totemd.files.core.marked_groups import MARK
from totemd.files.core.retention import UNRECORDED
from totemd.files.core.rules import FIRST_RULES
from totemd.files.store.tables.schema import FORMAT, INDEXES, LAYOUT, SECRET_COLUMN, TABLES, Connection, Layout
from totemd.wire.epochs import BLOCK

_OLDEST_FORMAT: Final = 2
_PREVIOUS_FORMAT: Final = 3

_TABLES_3: Final = {name: columns.replace(f", {SECRET_COLUMN}", "") for name, columns in TABLES.items()}
_OPTIONAL_TABLES: Final = sorted(TABLES.keys() - {"facts", "contents", "entries", "items", "old"})

_IS_MARKED: Final = f"grp GLOB '*{MARK}'"
_PLAIN_GROUP: Final = f"CASE WHEN {_IS_MARKED} THEN substr(grp, 1, length(grp) - {len(MARK)}) ELSE grp END"


def _values_3(entry: Entry) -> tuple[object, ...]:
    # Release 0.6 reads this; it goes with the next release.
    return entry.kind, entry.version, entry.mtime_ns, entry.mode, entry.owner, entry.marked_group()


_LAYOUT_3: Final = Layout(_PLAIN_GROUP, _IS_MARKED, "kind, version, mtime_ns, mode, owner, grp", _values_3)


# The database


def create_database(connection: Connection) -> None:
    """Create the tables. The format is the previous one, because the cluster version is not known yet."""
    # Release 0.6 reads this; it goes with the next release.
    connection.execute("BEGIN")
    for name, columns in _TABLES_3.items():
        connection.execute(f"CREATE TABLE {name} {columns}")
    for name, columns in INDEXES.items():
        connection.execute(f"CREATE INDEX {name} ON {columns}")
    connection.set_fact("format", _PREVIOUS_FORMAT)
    connection.execute("COMMIT")


def open_database(connection: Connection, path: Path, now_ns: int) -> None:
    """Present a database in today's form, without writing to it. Raise MachineError if its format is unknown."""
    if _checked_format(connection, path) == FORMAT:
        return
    connection.layout = _LAYOUT_3
    present = {name for (name,) in connection.execute("SELECT name FROM sqlite_master")}
    for name in _OPTIONAL_TABLES:
        if name not in present:
            connection.execute(f"CREATE TEMP TABLE {name} {_TABLES_3[name]}")
    connection.execute(f"CREATE TEMP TABLE facts {TABLES['facts']}")
    connection.execute("INSERT INTO temp.facts SELECT * FROM main.facts")
    _update_facts(connection, now_ns)


def _checked_format(connection: Connection, path: Path) -> int:
    found = connection.fact("format")
    if found is None or not found.isdigit() or int(found) < _OLDEST_FORMAT:
        raise DamagedFile(f"the database {path} is damaged: it has no valid format number", str(path))
    if int(found) > FORMAT:
        raise MachineError(
            f"the database {path} was written by a newer release of totemd: it has format {int(found)}, "
            f"and this release reads up to format {FORMAT}. Leave it in place, and install the newer release again"
        )
    return int(found)


def begin_transaction(connection: Connection) -> None:
    """Call this first in each transaction. It stores what the temporary tables stand in for; a rollback undoes that."""
    if connection.layout is LAYOUT:
        return
    temporary = {name for (name,) in connection.execute("SELECT name FROM sqlite_temp_master")}
    if "facts" in temporary:
        opened_ns = connection.number("unrecorded_ns")
        for name in temporary.intersection(TABLES):
            connection.execute(f"DROP TABLE temp.{name}")
        if connection.number("format") != FORMAT:
            _complete(connection, opened_ns)
    # A migration can have reached the disk although its commit reported an error.
    follow_format(connection)


def _complete(connection: Connection, opened_ns: int) -> None:
    run = connection.execute
    for name in _OPTIONAL_TABLES:
        run(f"CREATE TABLE IF NOT EXISTS {name} {_TABLES_3[name]}")
    if _has_unrecorded_changes(connection):
        connection.add_gap(UNRECORDED, opened_ns, connection.number("version"))
        run("DELETE FROM change_times WHERE ident NOT IN (SELECT ident FROM entries)")
        run("DELETE FROM age_marks")
    _update_facts(connection, opened_ns)


def _update_facts(connection: Connection, opened_ns: int) -> None:
    """Correct the facts that are missing or out of date. Write nothing if there are none."""
    if connection.number("format") == _OLDEST_FORMAT:
        _delete_fact(connection, "digest")
        connection.set_fact("format", _PREVIOUS_FORMAT)
    # The first releases stored only the number of the promised block.
    promised = connection.number("promised") * BLOCK
    if promised > connection.number("promised_epoch"):
        connection.set_fact("promised_epoch", promised)
    if _has_stale_overlay(connection):
        _delete_fact(connection, "overlay")
    if _has_unrecorded_changes(connection):
        connection.set_fact("unrecorded_ns", opened_ns)
        connection.set_fact("history_version", connection.number("version"))


def _delete_fact(connection: Connection, name: str) -> None:
    connection.execute("DELETE FROM facts WHERE name = ?", (name,))


def _has_stale_overlay(connection: Connection) -> bool:
    """Return whether a release without overlays has written since the overlay was saved, or has pruned its contents."""
    versions = connection.fact("overlay")
    if versions is None:
        return False
    saved_with, _ = map(int, versions.split())
    pruned = "SELECT 1 FROM overlay_entries WHERE parent NOT NULL AND content NOT IN (SELECT digest FROM contents)"
    return saved_with != connection.number("version") or connection.execute(pruned).fetchone() is not None


def _has_unrecorded_changes(connection: Connection) -> bool:
    """Return whether a release without the undo log has changed files since the log's last record."""
    recorded = connection.number("history_version")
    if recorded == connection.number("version"):
        return False
    # Every change leaves an entry with its version. For a removal, that is the parent directory.
    return connection.execute("SELECT 1 FROM entries WHERE version > ?", (recorded,)).fetchone() is not None


def note_recorded(connection: Connection, version: int) -> None:
    """Call this in the transaction that brings the undo log up to `version`."""
    if connection.layout is not LAYOUT:
        # Release 0.6 reads this; it goes with the next release.
        connection.set_fact("history_version", version)


def migrate_database(connection: Connection) -> None:
    """Convert the database to FORMAT within the caller's transaction. Call `follow_format` after the commit."""
    if connection.layout is LAYOUT:
        return
    for name, columns in TABLES.items():
        if SECRET_COLUMN in columns:
            # This rewrites only the rows of secrets.
            connection.execute(f"ALTER TABLE {name} ADD COLUMN {SECRET_COLUMN}")
            connection.execute(f"UPDATE {name} SET secret = 1, grp = {_PLAIN_GROUP} WHERE {_IS_MARKED}")
    _delete_fact(connection, "promised")
    _delete_fact(connection, "history_version")
    connection.set_fact("format", FORMAT)


def follow_format(connection: Connection) -> None:
    """Use today's layout if the database has been migrated."""
    if connection.number("format") == FORMAT:
        connection.layout = LAYOUT


# The journal


def upgraded_record(fields: list[Any]) -> list[Any]:
    """Return the fields of a journal record in today's order."""
    match fields:
        case [before, int(), int(time_ns), _, causes]:
            # It was written after its operations were applied, with the resulting version and digest.
            return [before, time_ns, b"", causes]
    return fields


def upgraded_rules(rules: bytes, causes: int) -> bytes:
    """Return the rules of a journal record's causes. Older releases left them out if all were the first."""
    return rules or bytes([FIRST_RULES] * causes)
