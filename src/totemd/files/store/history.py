"""The undo log of a replica: every entry as it was before each change, with the time of the change on this node.

The tree at a past time is the current tree with all later changes undone. Periods for which that does not hold are
recorded as gaps. Contents are not stored here: they stay in the database for as long as an older version has them.

The tables are an addition to format 3. Earlier releases ignore them, and do not update the `history_version` fact.
That is how a downgrade is noticed afterwards.
"""

import sqlite3
from collections.abc import Callable, Sequence
from itertools import groupby
from operator import attrgetter
from typing import Final

from totemd.files.core.retention import AWAY, PRUNED, UNRECORDED
from totemd.files.store.change_times import ChangeTimes
from totemd.files.store.unwritten import Unwritten
from totemd.record import record

CLOCK: Final = "clock"
"""A reason for a gap in the undo log: the clock was set back, so the requested time is ambiguous."""

GAPS_MAX: Final = 100
"""Maximum number of undo log gaps reported in one reply. A single gap is enough to make a restore inexact."""

_TABLES: Final = (
    """CREATE TABLE IF NOT EXISTS history (
    number INTEGER PRIMARY KEY, until_ns INTEGER NOT NULL, until_version INTEGER NOT NULL, ident INTEGER NOT NULL,
    parent INTEGER NOT NULL, name TEXT NOT NULL, kind INTEGER NOT NULL, version INTEGER NOT NULL,
    mtime_ns INTEGER NOT NULL, mode INTEGER NOT NULL, owner TEXT NOT NULL, grp TEXT NOT NULL, content BLOB NOT NULL)""",
    """CREATE TABLE IF NOT EXISTS history_gaps (
    reason TEXT NOT NULL, since_ns INTEGER NOT NULL, until_ns INTEGER NOT NULL, version INTEGER NOT NULL)""",
    """CREATE TABLE IF NOT EXISTS change_times (
    ident INTEGER PRIMARY KEY, version INTEGER NOT NULL, ctime_ns INTEGER NOT NULL)""",
)

_FIELDS: Final = attrgetter("ident", "parent", "name", "kind", "version", "mtime_ns", "mode", "owner", "group")


@record
class Gap:
    """A period for which the undo log lacks the individual changes. `version` is the file system's version at its
    end."""

    reason: str
    since_ns: int
    until_ns: int
    version: int


@record
class PastEntry:
    """An undo log record: an entry as it was before the change with the version `until_version`.

    If the entry still has this content, `same_as` is its current version, otherwise 0.
    """

    number: int
    until_version: int
    ident: int
    parent: int
    name: str
    kind: int
    version: int
    mtime_ns: int
    mode: int
    owner: str
    group: str
    same_as: int


@record
class Page:
    """One page of the undo log's records since a requested time.

    `version` is a file system version that had been applied by that time. `after` is the cursor for the next page, or 0
    at the end.
    """

    entries: list[PastEntry]
    version: int
    gaps: list[Gap]
    after: int


class History:
    """The undo log of a `Database`, which owns the connection and the transactions."""

    def __init__(self, connection: sqlite3.Connection, now_ns: int) -> None:
        """Open the log without writing, because a store must be able to start on a full disk."""
        self._connection = connection
        self._started_ns = now_ns
        recorded, self._version = self._fact("history_version"), self._fact("version") or 0
        self._exists = recorded is not None
        # Every change leaves an entry with its version. For a removal, that is the parent directory.
        self._missed_changes = recorded != self._version and (
            self._query_int("SELECT max(version) FROM entries") > (recorded or 0)
        )
        self.is_prepared = self._exists and not self._missed_changes
        """Whether the undo log's tables are ready for use: `prepare` has been committed, or was not needed."""
        self._unrecorded_ns = (self._fact("unrecorded_ns") or 0) if self.is_prepared else now_ns
        if not self._exists and not self._missed_changes:
            self._unrecorded_ns = 0

    def _query_int(self, query: str, *values: int) -> int:
        row = self._connection.execute(query, values).fetchone()
        return 0 if row is None else int(row[0] or 0)

    def _fact(self, name: str) -> int | None:
        row = self._connection.execute("SELECT value FROM facts WHERE name = ?", (name,)).fetchone()
        return None if row is None else int(row[0])

    def _set_fact(self, name: str, value: int) -> None:
        self._connection.execute("INSERT OR REPLACE INTO facts VALUES (?, ?)", (name, str(value).encode()))

    def change_times(self) -> ChangeTimes:
        """Load the ctimes of all entries."""
        query = "SELECT ident, CAST(ctime_ns AS INTEGER) FROM change_times JOIN entries USING (ident, version)"
        shared: dict[int, int] = {}
        rows = self._connection.execute(query) if self._exists else ()
        return ChangeTimes({ident: shared.setdefault(time, time) for ident, time in rows}, self._unrecorded_ns)

    def prepare(self) -> None:
        """Create the undo log's tables, and record a gap if a release without an undo log has changed the database."""
        for table in _TABLES:
            self._connection.execute(table)
        if self._missed_changes:
            self._add_gap(UNRECORDED, self._started_ns, self._version)
            self._connection.execute("DELETE FROM change_times WHERE ident NOT IN (SELECT ident FROM entries)")
        self._set_fact("history_version", self._version)
        self._set_fact("unrecorded_ns", self._unrecorded_ns)

    def _add_gap(self, reason: str, until_ns: int, version: int) -> None:
        """Record a gap (a period without individual records) from the end of the undo log until `until_ns`."""
        since_ns = max(
            self._query_int("SELECT until_ns FROM history ORDER BY number DESC LIMIT 1"),
            self._query_int("SELECT until_ns FROM history_gaps ORDER BY version DESC LIMIT 1"),
        )
        self._connection.execute("INSERT INTO history_gaps VALUES (?, ?, ?, ?)", (reason, since_ns, until_ns, version))

    def write(self, new: Unwritten, version: int, digest_of: Callable[[bytes], bytes]) -> None:
        """Append the changes in the batch `new` to the undo log, and save their ctimes. `version` is the resulting
        version."""
        run_all = self._connection.executemany
        if new.dropped is not None:
            self._add_gap(PRUNED, *new.dropped)
        for is_late, run in groupby(new.changes, lambda change: change.is_late):
            changes = list(run)
            if is_late:
                self._add_gap(AWAY, changes[-1].time_ns, changes[-1].version)
            self._insert(
                [
                    (change.time_ns, change.version, *_FIELDS(entry), digest_of(entry.data))
                    for change in changes
                    for _, entry in change.previous
                    if entry is not None
                ]
            )
        run_all("DELETE FROM change_times WHERE ident = ?", [(ident,) for ident, one in new.entries.items() if not one])
        times = [
            (ident, one.version, time) for ident, time in sorted(new.ctimes.items()) if (one := new.entries[ident])
        ]
        run_all("INSERT OR REPLACE INTO change_times VALUES (?, ?, ?)", times)
        self._set_fact("history_version", version)

    def _insert(self, rows: list[tuple[object, ...]]) -> None:
        self._connection.executemany("INSERT INTO history VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", rows)

    def limit(self, records_max: int) -> None:
        """If there are more than `records_max` records, drop the oldest down to three quarters of that."""
        last = self._query_int("SELECT max(number) FROM history")
        if last - self._query_int("SELECT min(number) FROM history") >= records_max:
            self._drop(last - records_max * 3 // 4)

    def expire(self, before_ns: int) -> None:
        """Drop the records at the start of the log that are older than `before_ns`."""
        kept = self._query_int("SELECT min(number) FROM history WHERE until_ns >= ?", before_ns)
        self._drop(kept - 1 if kept else self._query_int("SELECT max(number) FROM history"))

    def _drop(self, number: int) -> None:
        """Delete the undo log records up to `number`, and mark the whole period that they covered as one gap."""
        run = self._connection.execute
        last = run("SELECT until_ns, until_version FROM history WHERE number = ?", (number,)).fetchone()
        if last is not None:
            run("DELETE FROM history WHERE number <= ?", (number,))
            run("DELETE FROM history_gaps WHERE version <= ?", (last[1],))
            run("INSERT INTO history_gaps VALUES (?, 0, ?, ?)", (PRUNED, *last))

    def since(self, time_ns: int, after: int, limit: int, now_ns: int) -> Page:
        """Return up to `limit` records of changes after `time_ns`, oldest first, and the gaps that affect that time."""
        run = self._connection.execute
        # An absence that began later does not matter: the state before it is recorded.
        query = "SELECT * FROM history_gaps WHERE until_ns > ?1 AND (reason != ?2 OR since_ns <= ?1) ORDER BY version"
        gaps = [Gap(*row) for row in run(f"{query} LIMIT {GAPS_MAX}", (time_ns, AWAY))]
        version = 0
        if not after:
            after = self._query_int(
                "SELECT number FROM history WHERE until_ns <= ? ORDER BY number DESC LIMIT 1", time_ns
            )
            version = max(
                self._query_int("SELECT until_version FROM history WHERE number = ?", after),
                self._query_int("SELECT max(version) FROM history_gaps WHERE until_ns <= ?", time_ns),
            )
            if self._is_ambiguous(time_ns, after, now_ns):
                gaps.append(Gap(CLOCK, time_ns, now_ns, version))
        rows = run(
            "SELECT number, until_version, h.ident, h.parent, h.name, h.kind, h.version, h.mtime_ns, h.mode, h.owner,"
            " h.grp, CASE WHEN e.content = h.content THEN e.version ELSE 0 END"
            " FROM history h LEFT JOIN entries e USING (ident) WHERE number > ? ORDER BY number LIMIT ?",
            (after, limit),
        ).fetchall()
        # Only the first record of an entry says how it was at that time.
        first = {row[2]: row for row in reversed(rows)}
        return Page(
            [PastEntry(*row) for row in first.values()], version, gaps, rows[-1][0] if len(rows) == limit else 0
        )

    def _is_ambiguous(self, time_ns: int, number: int, now_ns: int) -> bool:
        """Return whether a clock change leaves it unclear that record `number` is the last one before `time_ns`.

        A record from the future was written while the clock was ahead, so its true time is unknown.
        """
        next_ns = self._query_int("SELECT until_ns FROM history WHERE number = ?", number + 1)
        later = "SELECT 1 FROM history WHERE number < ? AND until_ns > ? AND until_ns <= ? LIMIT 1"
        return next_ns > now_ns or self._query_int(later, number, time_ns, now_ns) > 0

    def contents(self, records: Sequence[tuple[int, int]], bytes_max: int) -> list[bytes | None]:
        """Return the contents of as many records as fit in `bytes_max`; None for a content that is no longer kept.

        Each record is given by number and version. The first is returned even if it is larger.
        """
        query = "SELECT data FROM history JOIN contents ON content = digest WHERE number = ? AND version = ?"
        found: list[bytes | None] = []
        for key in records:
            row = self._connection.execute(query, key).fetchone()
            data = None if row is None else bytes(row[0])
            bytes_max -= len(data or b"")
            if found and bytes_max < 0:
                break
            found.append(data)
        return found
