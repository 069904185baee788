"""Chooses the undo log's records that go when it is full, so that busy paths displace only their own past.

First the busiest names lose their oldest records. Then the names that no longer exist do, taken together by directory,
because a spool or a temporary file uses a new name each time.

The table `history_cuts` names the directories whose listing is no longer known exactly, up to which version.

The work is done in slices. Between two, the log is fit for a restore, and changes may be appended to it.
"""

import sqlite3
from bisect import bisect_left
from collections.abc import Iterator
from typing import Final

from totemd.files.core.entry import DIRECTORY
from totemd.files.core.retention import THINNED

SLICE_ROWS: Final = 8192

SHARE_MIN: Final = 2

# If no share frees enough, a group is still busy if it has this many records, and this part of the excess.
BUSY_RECORDS: Final = 8
BUSY_PART: Final = 1 / 2000

_TEMPORARY: Final = {
    "births": "(parent INTEGER, ident INTEGER, PRIMARY KEY (parent, ident)) WITHOUT ROWID",
    "places": "(ident INTEGER, parent INTEGER, name TEXT, newest, PRIMARY KEY (ident, parent, name)) WITHOUT ROWID",
    "names": "(parent INTEGER, name TEXT, PRIMARY KEY (parent, name)) WITHOUT ROWID",
    "shares": "(parent, name, records, newest, PRIMARY KEY (parent, name)) WITHOUT ROWID",
    "doomed": "(number INTEGER PRIMARY KEY)",
}

_ENTRIES: Final = "FROM entries WHERE ident > :after AND ident <= :upto"
_RECORDS: Final = "FROM history h WHERE number > :after AND number <= :upto"

_CURRENT: Final = 2**63 - 1
"""Stands for the number of a record that a current entry will leave."""

_SURVEY_ENTRIES: Final = (
    f"INSERT OR IGNORE INTO births SELECT parent, ident {_ENTRIES}",
    f"INSERT OR IGNORE INTO names SELECT parent, name {_ENTRIES}",
    f"INSERT INTO places SELECT ident, parent, name, {_CURRENT} {_ENTRIES} AND kind = {DIRECTORY}",
)
_SURVEY_RECORDS: Final = (
    f"INSERT OR IGNORE INTO births SELECT parent, ident {_RECORDS}",
    f"""INSERT INTO places SELECT ident, parent, name, number {_RECORDS} AND kind = {DIRECTORY}
    ON CONFLICT (ident, parent, name) DO UPDATE SET newest = max(newest, excluded.newest)""",
)

# A quiet file needs two things from the records of a busy directory: where that was, and when the file was created.
_IS_SPARE: Final = f"""(h.kind != {DIRECTORY} OR (NOT EXISTS (
    SELECT 1 FROM places p WHERE p.ident = h.ident AND p.newest > h.number AND (p.parent, p.name) != (h.parent, h.name)
    ) AND NOT EXISTS (
    SELECT 1 FROM births b WHERE b.parent = h.ident AND b.ident > h.version AND b.ident <= h.until_version)))"""

_IS_GONE: Final = "NOT EXISTS (SELECT 1 FROM names n WHERE n.parent = h.parent AND n.name = h.name)"

# The unary plus removes the columns' affinity, which would keep SQLite from using the key of `shares`.
_BY_NAME: Final = "+h.parent, +h.name"
_BY_DIRECTORY: Final = "coalesce((SELECT ident FROM entries WHERE ident = h.parent), 0), ''"

_DOOMED: Final = "FROM history WHERE number IN doomed"


class Thinning:
    """One pass over the log. It deletes at most `excess` records, up to the number `last`."""

    def __init__(self, connection: sqlite3.Connection, excess: int, last: int) -> None:
        self._run = connection.execute
        self._connection = connection
        self._last = last
        self.excess = excess
        """How many records have yet to go."""

    def steps(self) -> Iterator[int]:
        """Do the work, and yield the number of rows that each step has examined."""
        drop_notes(self._connection)
        for name, columns in _TEMPORARY.items():
            self._run(f"CREATE TEMP TABLE {name} {columns}")
        # In this order, because a change in between moves a state from the entries to the log.
        yield from self._survey("entries", _SURVEY_ENTRIES)
        yield from self._survey("history", _SURVEY_RECORDS)
        self._run("DELETE FROM history_cuts WHERE NOT EXISTS (SELECT 1 FROM places WHERE ident = directory)")
        yield from self._cut_largest(_BY_NAME, _IS_SPARE)
        if self.excess:
            yield from self._cut_largest(_BY_DIRECTORY, f"{_IS_SPARE} AND {_IS_GONE}")
        drop_notes(self._connection)

    def _slices(self, table: str, last: int) -> Iterator[dict[str, int]]:
        keys = f"SELECT rowid AS key FROM {table} WHERE rowid > ? AND rowid <= ? ORDER BY rowid LIMIT {SLICE_ROWS}"
        after = 0
        while True:
            upto, rows = self._run(f"SELECT max(key), count(*) FROM ({keys})", (after, last)).fetchone()
            if not rows:
                return
            yield {"after": after, "upto": upto, "rows": rows}
            after = upto

    def _survey(self, table: str, statements: tuple[str, ...]) -> Iterator[int]:
        (last,) = self._run(f"SELECT max(rowid) FROM {table}").fetchone()
        for bounds in self._slices(table, last):
            for statement in statements:
                self._run(statement, bounds)
            yield bounds["rows"]

    def _cut_largest(self, group: str, condition: str) -> Iterator[int]:
        """Delete the oldest records of the largest groups."""
        self._run("DELETE FROM shares")
        for bounds in self._slices("history", self._last):
            self._run(
                f"INSERT INTO shares SELECT {group}, 1, number {_RECORDS} AND {condition} ON CONFLICT (parent, name)"
                " DO UPDATE SET records = records + 1, newest = max(newest, excluded.newest)",
                bounds,
            )
            yield bounds["rows"]
        newest = f"SELECT newest FROM shares s WHERE (s.parent, s.name) = ({group}) AND records > {self._share()}"
        for bounds in self._slices("history", self._last):
            chosen = f"SELECT number {_RECORDS} AND {condition} AND number < ({newest}) ORDER BY number LIMIT :excess"
            count = self._run(f"INSERT INTO doomed {chosen}", bounds | {"excess": self.excess}).rowcount
            if count:
                self._delete_doomed()
                self.excess -= count
            yield bounds["rows"]
            if not self.excess:
                return

    def _share(self) -> int:
        """Return the number of records above which a group is busy."""
        sizes = self._run("SELECT records, count(*) FROM shares WHERE records > ? GROUP BY 1", (SHARE_MIN,)).fetchall()

        def is_too_large(share: int) -> bool:
            return bool(sum(max(0, records - share) * groups for records, groups in sizes) < self.excess)

        shares = range(SHARE_MIN, self._last + 1)
        sufficient = bisect_left(shares, True, key=is_too_large)
        return shares[sufficient - 1] if sufficient else max(BUSY_RECORDS, int(self.excess * BUSY_PART))

    def _delete_doomed(self) -> None:
        """Delete the chosen records, and note what is no longer known."""
        run = self._run
        run(
            f"INSERT INTO history_cuts SELECT parent, until_version {_DOOMED}"
            f" UNION ALL SELECT ident, until_version {_DOOMED} AND kind = {DIRECTORY}"
            " ON CONFLICT (directory) DO UPDATE SET version = max(version, excluded.version)"
        )
        run(f"INSERT INTO history_gaps SELECT ?, 0, max(until_ns), max(until_version) {_DOOMED}", (THINNED,))
        merged = run("SELECT max(until_ns), max(version) FROM history_gaps WHERE reason = ?", (THINNED,)).fetchone()
        run("DELETE FROM history_gaps WHERE reason = ?", (THINNED,))
        run("INSERT INTO history_gaps VALUES (?, 0, ?, ?)", (THINNED, *merged))
        run(f"DELETE {_DOOMED}")
        run("DELETE FROM doomed")


def drop_notes(connection: sqlite3.Connection) -> None:
    """Free the temporary tables of a pass."""
    for name in _TEMPORARY:
        connection.execute(f"DROP TABLE IF EXISTS temp.{name}")
