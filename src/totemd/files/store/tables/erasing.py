"""Deletes the older versions of secrets from the database, and from its unused space."""

import sqlite3
from pathlib import Path

from totemd.files.core.entry import FILE
from totemd.files.erasures import Erasure


def delete_versions(connection: sqlite3.Connection, erasure: Erasure, idents: set[int]) -> None:
    """Delete what an order concerns, also under former names. `idents` are the files that are at its path now."""
    run = connection.execute
    pattern = erasure.pattern()
    contents: set[bytes] = set()
    older = f"SELECT path, content FROM old WHERE kind = {FILE} AND bytes > 0 AND version <= ?"
    for path, content in run(older, (erasure.version,)):
        if pattern.fullmatch(path):
            contents.add(content)
    past = f"SELECT ident, content FROM history WHERE kind = {FILE} AND version <= ?"
    contents.update(content for ident, content in run(past, (erasure.version,)) if ident in idents)
    connection.executemany(f"DELETE FROM old WHERE content = ? AND kind = {FILE} AND bytes > 0", zip(contents))
    run("CREATE TEMP TABLE erased (digest BLOB PRIMARY KEY)")
    connection.executemany("INSERT INTO erased VALUES (?)", zip(contents))
    run("DELETE FROM erased WHERE digest IN (SELECT content FROM entries) OR digest IN (SELECT content FROM old)")
    # A digest would confirm a guessed password.
    run("UPDATE history SET content = x'' WHERE content IN erased")
    run("DROP TABLE erased")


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
