"""Chooses the undo log's records that go when it is full, so that busy paths displace only their own past.

First the busiest names lose their oldest records. Then the names that no longer exist do, taken together by directory,
because a spool or a temporary file uses a new name each time.

The table `history_cuts` names the directories whose listing is no longer known exactly, up to which version.
"""

import sqlite3
from bisect import bisect_left
from typing import Final

from totemd.files.core.entry import DIRECTORY

CUTS_TABLE: Final = "CREATE TABLE IF NOT EXISTS history_cuts (directory INTEGER PRIMARY KEY, version INTEGER NOT NULL)"

SHARE_MIN: Final = 2

# If no share frees enough, a group is still busy if it has this many records, and this part of the excess.
BUSY_RECORDS: Final = 8
BUSY_PART: Final = 1 / 2000

_TEMPORARY: Final = {
    "births": "(parent INTEGER, ident INTEGER, PRIMARY KEY (parent, ident)) WITHOUT ROWID",
    "moves": "(ident INTEGER PRIMARY KEY, number INTEGER)",
    "names": "(parent INTEGER, name TEXT, PRIMARY KEY (parent, name)) WITHOUT ROWID",
    "shares": "(parent, name, records, newest, PRIMARY KEY (parent, name)) WITHOUT ROWID",
    "doomed": "(number INTEGER PRIMARY KEY)",
}

_PREPARATIONS: Final = (
    "INSERT OR IGNORE INTO births SELECT parent, ident FROM entries UNION ALL SELECT parent, ident FROM history",
    "INSERT OR IGNORE INTO names SELECT parent, name FROM entries",
    f"""INSERT INTO moves SELECT h.ident, max(number) FROM history h LEFT JOIN entries e ON e.ident = h.ident
    WHERE h.kind = {DIRECTORY} AND (e.parent, e.name) IS NOT (h.parent, h.name) GROUP BY h.ident
    HAVING e.ident IS NOT NULL OR min(h.name) != max(h.name) OR min(h.parent) != max(h.parent)""",
)

# A quiet file needs two things from the records of a busy directory: where that was, and when the file was created.
_IS_SPARE: Final = f"""h.number <= :last AND (h.kind != {DIRECTORY} OR (
    NOT EXISTS (SELECT 1 FROM moves m WHERE m.ident = h.ident AND m.number >= h.number) AND NOT EXISTS (
    SELECT 1 FROM births b WHERE b.parent = h.ident AND b.ident > h.version AND b.ident <= h.until_version)))"""

_IS_GONE: Final = "NOT EXISTS (SELECT 1 FROM names n WHERE n.parent = h.parent AND n.name = h.name)"

# The unary plus removes the columns' affinity, which would keep SQLite from using the key of `shares`.
_BY_NAME: Final = "+h.parent, +h.name"
_BY_DIRECTORY: Final = "coalesce((SELECT ident FROM entries WHERE ident = h.parent), 0), ''"

_DOOMED: Final = "FROM history WHERE number IN doomed"


def thin(connection: sqlite3.Connection, excess: int, last: int) -> tuple[int, int] | None:
    """Delete at most `excess` records, up to the number `last`. Return the latest time and version among them."""
    run = connection.execute
    for name, columns in _TEMPORARY.items():
        run(f"CREATE TEMP TABLE {name} {columns}")
    for statement in _PREPARATIONS:
        run(statement)
    excess -= _choose(connection, _BY_NAME, _IS_SPARE, excess, last)
    if excess:
        _choose(connection, _BY_DIRECTORY, f"{_IS_SPARE} AND {_IS_GONE} AND number NOT IN doomed", excess, last)
    time_ns, version = run(f"SELECT max(until_ns), max(until_version) {_DOOMED}").fetchone()
    run(
        f"INSERT INTO history_cuts SELECT parent, until_version {_DOOMED}"
        f" UNION ALL SELECT ident, until_version {_DOOMED} AND kind = {DIRECTORY}"
        " ON CONFLICT (directory) DO UPDATE SET version = max(version, excluded.version)"
    )
    run(f"DELETE {_DOOMED}")
    run("DELETE FROM history_cuts WHERE directory NOT IN (SELECT ident FROM births)")
    for name in _TEMPORARY:
        run(f"DROP TABLE temp.{name}")
    return None if version is None else (time_ns, version)


def _choose(connection: sqlite3.Connection, group: str, condition: str, excess: int, last: int) -> int:
    """Add the oldest records of the largest groups to `doomed`, and return their number."""
    run = connection.execute
    run("DELETE FROM shares")
    run(
        f"INSERT INTO shares SELECT {group}, count(*), max(number) FROM history h WHERE {condition}"
        f" GROUP BY 1, 2 HAVING count(*) > {SHARE_MIN}",
        {"last": last},
    )
    sizes = run("SELECT records, count(*) FROM shares GROUP BY records").fetchall()

    def is_too_large(share: int) -> bool:
        return bool(sum(max(0, records - share) * groups for records, groups in sizes) < excess)

    shares = range(SHARE_MIN, last + 1)
    sufficient = bisect_left(shares, True, key=is_too_large)
    share = shares[sufficient - 1] if sufficient else max(BUSY_RECORDS, int(excess * BUSY_PART))
    run("DELETE FROM shares WHERE records <= ?", (share,))
    return run(
        f"INSERT INTO doomed SELECT number FROM history h WHERE {condition}"
        f" AND number < (SELECT newest FROM shares s WHERE (s.parent, s.name) = ({group}))"
        " ORDER BY number LIMIT :excess",
        {"last": last, "excess": excess},
    ).rowcount
