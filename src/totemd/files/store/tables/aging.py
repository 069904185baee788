"""Knows which older versions and undo records the store has seen to age, over all its runs.

Rows are numbered in the order of their arrival. A mark holds the last numbers at some moment, and its own age.
"""

import sqlite3
from typing import Literal

from totemd.elapsed import Ages


def _last_number(table: str) -> str:
    return f"(SELECT coalesce(max(number), 0) FROM {table})"


class AgeMarks:
    """The caller manages the transactions."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._run = connection.execute
        self._ages = Ages[int]()
        self.unsaved: dict[int, float] = {}
        """The ages that are not on disk, by version. An idle store writes nothing, and a crash only delays deletion."""

    def advance(self, version: int, now: float, retention_s: float) -> None:
        """Mark the rows that exist at `version`, and update the ages of all marks. `now` is monotonic."""
        numbers = f"{_last_number('old')}, {_last_number('history')}"
        is_new = self._run(f"INSERT OR IGNORE INTO age_marks VALUES (?, {numbers}, 0)", (version,)).rowcount > 0
        young = dict(self._run("SELECT version, age_s FROM age_marks WHERE age_s < ?", (retention_s,)))
        self._ages.keep_only(young)
        self.unsaved = {marked: self._ages.see(marked, now, stored_s) for marked, stored_s in young.items()}
        if is_new or any(age_s >= retention_s for age_s in self.unsaved.values()):
            self.save()
        newest_aged = "SELECT max(version) FROM age_marks WHERE age_s >= ?"
        self._run(f"DELETE FROM age_marks WHERE version < ({newest_aged})", (retention_s,))

    def save(self) -> None:
        """Store the ages as of the last `advance`."""
        for marked, age_s in self.unsaved.items():
            self._run("UPDATE age_marks SET age_s = ? WHERE version = ?", (age_s, marked))
        self.unsaved = {}

    def last_aged(self, table: Literal["old", "history"], retention_s: float) -> int:
        """Return the number up to which the rows of `table` have been seen for `retention_s`."""
        row = self._run(f"SELECT max(last_{table}) FROM age_marks WHERE age_s >= ?", (retention_s,)).fetchone()
        return int(row[0] or 0)

    def before_insertion(self) -> None:
        """Keep new rows from inheriting an age. SQLite reuses the numbers of the last rows once these are deleted."""
        for table in ("old", "history"):
            last = _last_number(table)
            self._run(f"UPDATE age_marks SET last_{table} = {last} WHERE last_{table} > {last}")
