"""Corrects the dates in the undo log that a wrong clock has given, and marks those that are in doubt ([IRR-4])."""

import sqlite3
from typing import Final

from totemd.elapsed import SETTINGS_MAX, SKEW_S, ClockSetting, ClockSettings
from totemd.record import record

DOUBTS_TABLE: Final = """CREATE TABLE IF NOT EXISTS clock_doubts (
    after INTEGER PRIMARY KEY, upto INTEGER NOT NULL, doubt_ns INTEGER NOT NULL)"""


@record
class Redating:
    """The changes after the version `after`, up to `upto`, were made `shift_s` later, and perhaps `doubt_s` more."""

    after: int
    upto: int
    shift_s: int
    doubt_s: int


class _Period:
    def __init__(self, upto: int, setting: ClockSetting) -> None:
        self.upto = upto
        self.setting = setting
        self.stored_shift_s = 0
        self.stored_doubt_s = 0


class ClockPeriods:
    """Knows under which setting of the clock this process has dated which changes."""

    def __init__(self, version: int, latest_change_ns: int) -> None:
        self._clock = ClockSettings(latest_change_ns / 1e9)
        self._after = version
        """The version at the last step."""
        self._ended: dict[int, _Period] = {}
        """By the version before their first change."""

    def observe(self, date_ns: int, now: float, version: int) -> None:
        """Take a reading of both clocks. The changes up to `version` were dated before it."""
        setting = self._clock.setting
        self._clock.observe(date_ns / 1e9, now)
        if self._clock.setting is not setting and version > self._after:
            self._ended[self._after] = _Period(version, setting)
            self._after = version
            if len(self._ended) > SETTINGS_MAX:
                del self._ended[min(self._ended)]

    def due(self) -> list[Redating]:
        """Return what the database has yet to be told."""
        due = []
        for after, period in self._ended.items():
            shift_s = self._clock.correction_s(period.setting)
            unexplained_s = round(self._clock.total_s - period.setting.total_s) - shift_s
            doubt_s = unexplained_s if abs(unexplained_s) > SKEW_S else 0
            if shift_s != period.stored_shift_s or doubt_s != period.stored_doubt_s:
                due.append(Redating(after, period.upto, shift_s - period.stored_shift_s, doubt_s))
        return due

    def note_stored(self, redating: Redating) -> None:
        """Note that the database has it."""
        if period := self._ended.get(redating.after):
            period.stored_shift_s += redating.shift_s
            period.stored_doubt_s = redating.doubt_s


def store_redating(connection: sqlite3.Connection, redating: Redating) -> None:
    """Apply it within the caller's transaction."""
    run = connection.execute
    versions = redating.after, redating.upto
    run("INSERT OR REPLACE INTO clock_doubts VALUES (?, ?, ?)", (*versions, redating.doubt_s * 10**9))
    if not redating.shift_s:
        return
    values = *versions, redating.shift_s * 10**9
    records = "until_version > ?1 AND until_version <= ?2"
    dates = f"(SELECT until_ns FROM history WHERE {records})"
    run(f"UPDATE old SET until_ns = until_ns + ?3 WHERE until_ns IN {dates}", values)
    run(f"UPDATE history_gaps SET since_ns = since_ns + ?3 WHERE since_ns IN {dates}", values)
    run("UPDATE history_gaps SET until_ns = until_ns + ?3 WHERE version > ?1 AND version <= ?2", values)
    run(f"UPDATE history SET until_ns = until_ns + ?3 WHERE {records}", values)


def is_in_doubt(connection: sqlite3.Connection, number: int, time_ns: int, now_ns: int) -> bool:
    """Return whether record `number` may be from after `time_ns`, or the next one from before."""
    query = """SELECT 1 FROM history JOIN clock_doubts ON until_version > after AND until_version <= upto
        WHERE number IN (?1, (SELECT min(number) FROM history WHERE number > ?1))
        AND until_ns + doubt_ns <= ?3 AND (until_ns + doubt_ns <= ?2) != (number = ?1)"""
    return connection.execute(query, (number, time_ns, now_ns)).fetchone() is not None
