"""The undo log of a replica, used to restore files to a past time.

The log records each file's metadata as it was before each change, with a timestamp from this node's clock. File
contents are stored elsewhere in the database. The tree at a past time is the current tree with all later changes
undone. Periods whose changes were not all recorded are marked as gaps.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Final

from totemd.files.core.entry import ROOT, Entry
from totemd.files.core.retention import AWAY, PRUNED, RETENTION_S, THINNED
from totemd.files.store.change_times import ChangeTimes
from totemd.files.store.reads.past_paths import LISTED, concerned, listed
from totemd.files.store.tables.redating import is_in_doubt
from totemd.files.store.tables.schema import Connection
from totemd.files.store.tables.slices import run_for
from totemd.files.store.tables.thinning import SLICE_ROWS, Thinning, drop_notes
from totemd.files.store.unwritten import Unwritten
from totemd.record import record, replace

CLOCK: Final = "clock"
"""Reason code: files cannot be restored exactly to the requested time, because the system clock was stepped."""

# Omitting further gaps is harmless: one is enough to show that a restore would be inexact.
GAPS_MAX: Final = 100
"""A reply to a history query lists at most this many gaps, which are periods whose changes were not logged."""

PORTION_ROWS: Final = 16_384
"""How many rows one call of `History.limit` examines."""

_SAME_AS: Final = "coalesce((SELECT e.version FROM entries e WHERE e.ident = h.ident AND e.content = h.content), 0)"


@record
class Gap:
    """A period for which this node's history of file changes is incomplete, for example because the node was down.

    `version` is the value of the file system's change counter at the end of the period.
    """

    reason: str
    since_ns: int
    until_ns: int
    version: int


@record
class PastEntry:
    """A record of the file history: the metadata that a file, directory or link had before a change."""

    # `until_version` is the version of that change. If the file's content is still the same today, `same_as` is the
    # file's current version; otherwise `same_as` is 0.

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
    secret: int
    """1 if it had the attribute "secret"."""
    same_as: int


@record
class Page:
    """One page of the answer to the query "which files have changed since a given time?".

    `entries` holds the metadata that the files had before each change.
    """

    # `version` is a version that the file system had reached by that time. `after` is the cursor for the next page, or
    # 0 on the last page.

    entries: list[PastEntry]
    version: int
    gaps: list[Gap]
    after: int


@record
class PathPast:
    """What is needed to rebuild one path as it was at `version`."""

    version: int
    gaps: list[Gap]
    idents: set[int]
    """The entries that are or may have been above, at or below the path."""
    entries: list[PastEntry]
    """The first record of each entry that has changed."""
    cut: list[int]
    """The directories in which records have been thinned out since."""


class History:
    """The undo log of file changes, kept in the replica's SQLite database. The caller manages the transactions."""

    def __init__(self, connection: Connection) -> None:
        """Open the log of past file changes. Nothing is written, so that totemd-files can start on a full disk."""
        self._connection = connection
        self._holes = 0
        """How many numbers are known to be unused between the first record and the last. This saves counting."""
        self._cutting: Iterator[int] | None = None
        """The remaining steps of a cut. Each yields the number of rows that it has examined."""
        self.latest_at_start_ns = self._query_int("SELECT until_ns FROM history ORDER BY number DESC LIMIT 1")

    def _query_int(self, query: str, *values: int) -> int:
        row = self._connection.execute(query, values).fetchone()
        return 0 if row is None else int(row[0] or 0)

    @property
    def _records(self) -> str:
        """The query for the fields of `PastEntry`."""
        metadata = self._connection.layout.metadata
        return f"SELECT number, until_version, ident, parent, name, {metadata}, {_SAME_AS} FROM history h"

    def change_times(self) -> ChangeTimes:
        """Load the ctime (as in stat(2)) of every file, directory and link from the database."""
        query = "SELECT ident, CAST(ctime_ns AS INTEGER) FROM change_times JOIN entries USING (ident, version)"
        shared: dict[int, int] = {}
        times = {ident: shared.setdefault(time, time) for ident, time in self._connection.execute(query)}
        return ChangeTimes(times, self._connection.number("unrecorded_ns"))

    def write(self, new: Unwritten, digest_of: Callable[[bytes], bytes]) -> None:
        """Append the changes in `new` to the undo log. `digest_of` hashes a file's content."""
        connection = self._connection
        values = connection.layout.values
        insert = f"INSERT INTO history (until_ns, until_version, {connection.entry_columns()}) {{}}"
        if new.dropped is not None:
            connection.add_gap(PRUNED, *new.dropped)
        for is_late, run in groupby(new.changes, lambda change: change.is_late):
            changes = list(run)
            if is_late:
                connection.add_gap(AWAY, changes[-1].time_ns, changes[-1].version)
            rows = (
                (change.time_ns, change.version, one.ident, one.parent, one.name, *values(one), digest_of(one.data))
                for change in changes
                for one in change.former_entries()
            )
            run_for(connection, insert, rows)

    @property
    def is_cutting(self) -> bool:
        """Whether `limit` has more to do."""
        return self._cutting is not None

    def limit(self, records_max: int) -> None:
        """Do a portion of cutting a log of more than `records_max` records to 75 % of that, busy paths first."""
        last = self._query_int("SELECT max(number) FROM history")
        span = last + 1 - self._query_int("SELECT min(number) FROM history")
        if self._cutting is None and span - self._holes > records_max:
            count = self._query_int("SELECT count(*) FROM history")
            self._holes = span - count
            if count > records_max:
                self._cutting = self._cut(count - records_max * 3 // 4, last - records_max // 4)
        if self._cutting is None:
            return
        # Writes that outrun the portions have to wait, or the log would fill the disk.
        is_outrun = span - self._holes > 2 * records_max
        examined = 0
        for rows in self._cutting:
            examined += rows
            if examined >= PORTION_ROWS and not is_outrun:
                return
        self.abandon_cut()

    def _cut(self, excess: int, last: int) -> Iterator[int]:
        thinning = Thinning(self._connection, excess, last)
        yield from thinning.steps()
        for left in range(thinning.excess, 0, -SLICE_ROWS):
            rows = min(left, SLICE_ROWS)
            self._drop(self._query_int("SELECT number FROM history ORDER BY number LIMIT 1 OFFSET ?", rows - 1))
            yield rows

    def abandon_cut(self) -> None:
        """Make `limit` start anew. Call this after a rollback, and after anything else has deleted records."""
        self._holes = 0
        if self._cutting is not None:
            self._cutting = None
            with suppress(sqlite3.Error):
                drop_notes(self._connection)

    def expire(self, last_aged: int, before_ns: int, now_ns: int) -> None:
        """Delete the leading records up to number `last_aged` that are dated before `before_ns`, or in the future."""
        kept = self._query_int("SELECT min(number) FROM history WHERE until_ns BETWEEN ? AND ?", before_ns, now_ns)
        last = min(last_aged, kept - 1) if kept else last_aged
        self._drop(self._query_int("SELECT max(number) FROM history WHERE number <= ?", last))
        self.abandon_cut()

    def _drop(self, number: int) -> None:
        """Delete the oldest records from the log of past file changes, up to and including the record `number`.

        The period that they covered is marked as a gap, for which files can no longer be restored exactly.
        """
        run = self._connection.execute
        last = run("SELECT until_ns, until_version FROM history WHERE number = ?", (number,)).fetchone()
        if last is not None:
            run("DELETE FROM history WHERE number <= ?", (number,))
            run("DELETE FROM history_gaps WHERE version <= ?", (last[1],))
            run("DELETE FROM clock_doubts WHERE upto < ?", (last[1],))
            run("INSERT INTO history_gaps VALUES (?, 0, ?, ?)", (PRUNED, *last))

    def since(self, time_ns: int, after: int, limit: int, now_ns: int) -> Page:
        """Return up to `limit` undo log records for the file changes made after `time_ns`, starting with the oldest.

        `after` is the cursor from the previous page, or 0. The page also lists the gaps in the log that would make a
        restore to `time_ns` inexact.
        """
        if after:
            version = 0
            gaps = self._gaps_since(time_ns)
        else:
            after, version, gaps = self._position(time_ns, now_ns)
        gaps = [replace(gap, reason=PRUNED) if gap.reason == THINNED else gap for gap in gaps]
        rows = self._connection.execute(
            f"{self._records} WHERE number > ? ORDER BY number LIMIT ?", (after, limit)
        ).fetchall()
        # Only the first record of an entry says how it was at that time.
        first = {row[2]: row for row in reversed(rows)}
        return Page(
            [PastEntry(*row) for row in first.values()], version, gaps, rows[-1][0] if len(rows) == limit else 0
        )

    def _earliest_credible_ns(self, time_ns: int) -> int:
        """Return the date before which a record must stem from a wrong clock, because the log begins much later."""
        first_ns = self._query_int("SELECT until_ns FROM history ORDER BY number LIMIT 1")
        return first_ns - RETENTION_S * 10**9 if first_ns <= time_ns else 0

    def of_path(self, names: Sequence[str], tree: Collection[Entry], time_ns: int, now_ns: int) -> PathPast:
        """Return the part of the log since `time_ns`, and of the current `tree`, that concerns the path `names`."""
        run = self._connection.execute
        after, version, gaps = self._position(time_ns, now_ns)
        last_ident = max(ROOT, version, *(gap.version for gap in gaps if gap.reason != THINNED))
        idents = concerned(self._connection, after, names, tree, last_ident)
        wanted = listed(idents)
        firsts = f"SELECT min(number) FROM history WHERE number > ? AND ident IN {LISTED} GROUP BY ident"
        entries = [PastEntry(*row) for row in run(f"{self._records} WHERE number IN ({firsts})", (after, wanted))]
        cut: list[int] = []
        if any(gap.reason == THINNED for gap in gaps):
            query = f"SELECT directory FROM history_cuts WHERE version > ? AND directory IN {LISTED}"
            cut = [directory for (directory,) in run(query, (version, wanted))]
        return PathPast(version, gaps, idents, entries, cut)

    def _gaps_since(self, time_ns: int) -> list[Gap]:
        # An absence that began later does not matter: the state before it is recorded.
        query = "SELECT * FROM history_gaps WHERE until_ns > ?1 AND (reason != ?2 OR since_ns <= ?1) ORDER BY version"
        return [Gap(*row) for row in self._connection.execute(f"{query} LIMIT {GAPS_MAX}", (time_ns, AWAY))]

    def _position(self, time_ns: int, now_ns: int) -> tuple[int, int, list[Gap]]:
        """Return the number of the last record up to `time_ns`, the version reached by then, and the later gaps."""
        gaps = self._gaps_since(time_ns)
        period = self._earliest_credible_ns(time_ns), time_ns
        after = self._query_int(
            "SELECT number FROM history WHERE until_ns BETWEEN ? AND ? ORDER BY number DESC LIMIT 1", *period
        )
        version = max(
            self._query_int("SELECT until_version FROM history WHERE number = ?", after),
            self._query_int("SELECT max(version) FROM history_gaps WHERE until_ns BETWEEN ? AND ?", *period),
        )
        # A gap that a wrong clock has dated in the future was over by the next change.
        gaps = [gap for gap in gaps if gap.until_ns <= now_ns or gap.version >= version]
        if self._is_ambiguous(time_ns, after, now_ns) or is_in_doubt(self._connection, after, time_ns, now_ns):
            gaps.append(Gap(CLOCK, time_ns, now_ns, version))
        return after, version, gaps

    def _is_ambiguous(self, time_ns: int, number: int, now_ns: int) -> bool:
        """Return whether a backward clock jump makes it unclear which file changes happened before `time_ns`."""
        # `number` is the last record with a timestamp up to `time_ns`. Timestamps that are out of order or in the
        # future reveal the clock change.
        next_ns = self._query_int("SELECT until_ns FROM history WHERE number > ? ORDER BY number LIMIT 1", number)
        later = "SELECT 1 FROM history WHERE number < ? AND until_ns > ? AND until_ns <= ? LIMIT 1"
        is_next_wrong = next_ns > now_ns or 0 < next_ns <= time_ns
        return is_next_wrong or self._query_int(later, number, time_ns, now_ns) > 0

    def contents(self, records: Sequence[tuple[int, int]], bytes_max: int) -> list[bytes | None]:
        """Return the contents of old file versions, with None for each one that is no longer kept.

        `records` identifies each old version as (row number in the history table, version number). The result is cut
        short to fit `bytes_max`, but always includes the first item.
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
