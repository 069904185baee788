"""Deletes the older versions of secrets from the database, and from its unused space."""

import sqlite3
from pathlib import Path
from typing import Final

from totemd.files.core.entry import FILE
from totemd.files.erasures import Erasure

_TEMPORARY: Final = {
    "erased": "(version INTEGER PRIMARY KEY)",
    "lives": "(ident INTEGER PRIMARY KEY, last_version INTEGER)",
}

_STATEMENTS: Final = (
    # The files that were at the path, until they left it.
    f"""INSERT OR IGNORE INTO lives SELECT ident, max(version) FROM history
    WHERE kind = {FILE} AND version IN erased GROUP BY ident""",
    f"""INSERT OR IGNORE INTO erased SELECT version FROM history JOIN lives USING (ident)
    WHERE kind = {FILE} AND version <= last_version""",
    # The log may no longer say where a file was moved. Had it gone elsewhere, its content would be kept there too.
    f"""INSERT OR IGNORE INTO erased SELECT version FROM old WHERE kind = {FILE} AND version IN moved
    AND content IN (SELECT content FROM old WHERE kind = {FILE} AND version IN erased)
    AND version NOT IN (SELECT version FROM history WHERE kind = {FILE}
        AND (ident IN (SELECT ident FROM entries)
        OR number NOT IN (SELECT max(number) FROM history GROUP BY ident)))""",
    f"DELETE FROM old WHERE kind = {FILE} AND bytes > 0 AND version IN erased",
    # A digest would confirm a guessed password.
    f"""UPDATE history SET content = x'' WHERE kind = {FILE} AND version IN erased
    AND content NOT IN (SELECT content FROM entries) AND content NOT IN (SELECT content FROM old)""",
)


def delete_versions(connection: sqlite3.Connection, erasure: Erasure, idents: set[int]) -> None:
    """Delete what an order concerns, also under former names. `idents` are the files that are at its path now."""
    run = connection.execute
    for name, columns in _TEMPORARY.items():
        run(f"CREATE TEMP TABLE {name} {columns}")
    pattern = erasure.pattern()
    older = run(f"SELECT path, version FROM old WHERE kind = {FILE} AND version <= ?", (erasure.version,))
    versions = {version for path, version in older if pattern.fullmatch(path)}
    connection.executemany("INSERT INTO erased VALUES (?)", zip(versions))
    connection.executemany("INSERT INTO lives VALUES (?, ?)", ((ident, erasure.version) for ident in idents))
    for statement in _STATEMENTS:
        run(statement)
    for name in _TEMPORARY:
        run(f"DROP TABLE temp.{name}")


def rewrite(connection: sqlite3.Connection, directory: Path) -> None:
    """Write all pages anew. Deleted rows would otherwise stay in free pages, and between the rows of others."""
    run = connection.execute
    # The temporary copy may not fit in memory, and must not leave the state directory.
    quoted = str(directory.absolute()).replace("'", "''")
    try:
        run("PRAGMA temp_store = FILE")
        run(f"PRAGMA temp_store_directory = '{quoted}'")
        run("VACUUM")
    finally:
        run("PRAGMA temp_store_directory = ''")
        run("PRAGMA temp_store = MEMORY")
