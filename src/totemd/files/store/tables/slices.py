"""Writes any number of rows in slices, with one statement for each.

The database's thread gives up the GIL for every statement, and beside a busy event loop needs milliseconds to get it
back. With a statement per row, as in `executemany`, a large checkpoint takes minutes. If all rows were prepared at
once, the event loop would do the waiting.

Insert into a table with a scattered index by OR FAIL or OR IGNORE. Otherwise SQLite copies each page that the statement
touches, to be able to undo it alone.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Final

ROWS: Final = 512

CONTENT_BYTES: Final = 1024 * 1024
"""The contents in one statement. SQLite copies them, and keeps the copies until the statement is used again."""


def slices[T](values: Iterable[T]) -> Iterator[list[T]]:
    """Yield the values in lists of at most ROWS."""
    rest = iter(values)
    while some := list(islice(rest, ROWS)):
        yield some


def run_for(connection: sqlite3.Connection, statement: str, rows: Iterable[Sequence[object]]) -> None:
    """Run a statement for all rows. They take the place of its `{}`, as a VALUES clause."""
    for some in slices(rows):
        marks = f"({','.join('?' * len(some[0]))})"
        allowed = connection.getlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER) // len(some[0])
        # With so few lengths, all statements stay in the connection's cache.
        for count in (ROWS, 64, 8, 1):
            while count <= min(len(some), allowed):
                text = statement.format("VALUES " + ",".join([marks] * count))
                connection.execute(text, list(chain.from_iterable(some[:count])))
                del some[:count]


def insert_contents(connection: sqlite3.Connection, contents: Iterable[tuple[bytes, bytes]]) -> None:
    """Add (digest, data) pairs to the table of contents."""
    parts: list[list[tuple[bytes, bytes]]] = [[]]
    size = 0
    for pair in contents:
        size += len(pair[1])
        if size > CONTENT_BYTES:
            size = len(pair[1])
            parts.append([])
        parts[-1].append(pair)
    for part in parts:
        run_for(connection, "INSERT OR IGNORE INTO contents {}", part)
