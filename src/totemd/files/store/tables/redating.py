"""Corrects the dates in the undo log that a wrong clock has given, and marks those that are in doubt ([IRR-4])."""

import sqlite3

from totemd.elapsed import SETTINGS_MAX, SKEW_S, Boot, ClockSetting, ClockSettings, Dated
from totemd.record import record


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
        self.stored: Redating | None = None


class ClockPeriods:
    """Knows under which setting of the clock the store has dated which changes since the host booted."""

    def __init__(self, version: int, latest_change_ns: int) -> None:
        self._clock = ClockSettings(latest_change_ns / 1e9)
        self._after = version
        """The version at the last step."""
        self._ended: dict[int, _Period] = {}
        """By the version before their first change."""
        self.has_stepped = False
        """Whether the next process must be told. The caller resets it."""

    def observe(self, date_ns: int, now: float, version: int) -> None:
        """Take a reading of both clocks. The changes up to `version` were dated before it."""
        setting = self._clock.setting
        was_suspect = self._clock.is_suspect
        self._clock.observe(date_ns / 1e9, now)
        self.has_stepped |= self._clock.setting is not setting or self._clock.is_suspect != was_suspect
        if self._clock.setting is not setting and version > self._after:
            self._ended[self._after] = _Period(version, setting)
            self._after = version
        while len(self._ended) > SETTINGS_MAX:
            del self._ended[min(self._ended)]

    def hand_over(self, boot: Boot, version: int) -> bytes:
        """Encode the periods for the next process, right after `observe`. Return nothing if no date is suspect."""
        if not self._clock.is_suspect:
            return b""
        dated: list[Dated] = [(period.setting, (after, period.upto)) for after, period in self._ended.items()]
        dated.append((self._clock.setting, (self._after, version)))
        return self._clock.hand_over(boot, dated)

    def take_over(self, boot: Boot, data: bytes) -> None:
        """Continue the periods of the last process, right after the first `observe`."""
        dated = self._clock.take_over(boot, data)
        if not dated:
            return
        self.has_stepped = True
        version = self._after
        setting, (after, _) = dated[-1]
        if setting is self._clock.setting:
            dated.pop()
            self._after = min(after, version)
        for setting, (after, upto) in dated:
            if after < upto <= version:
                self._ended[after] = _Period(upto, setting)

    def due(self) -> list[Redating]:
        """Return what the database has yet to be told."""
        due = []
        for after, period in self._ended.items():
            shift_s = self._clock.correction_s(period.setting)
            unexplained_s = round(self._clock.total_s - period.setting.total_s) - shift_s
            doubt_s = unexplained_s if abs(unexplained_s) > SKEW_S else 0
            redating = Redating(after, period.upto, shift_s, doubt_s)
            if redating != period.stored:
                due.append(redating)
        return due

    def note_stored(self, redating: Redating) -> None:
        """Note that the database has it."""
        if period := self._ended.get(redating.after):
            period.stored = redating


def store_redating(connection: sqlite3.Connection, redating: Redating) -> None:
    """Apply it within the caller's transaction. Repeating it changes nothing."""
    run = connection.execute
    versions = redating.after, redating.upto
    (shifted_s,) = run("SELECT shift_s FROM clock_doubts WHERE after = ? AND upto = ?", versions).fetchone() or (0,)
    row = *versions, redating.shift_s, redating.doubt_s * 10**9
    run("INSERT OR REPLACE INTO clock_doubts VALUES (?, ?, ?, ?)", row)
    if redating.shift_s == shifted_s:
        return
    values = *versions, (redating.shift_s - shifted_s) * 10**9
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
        AND doubt_ns AND until_ns + doubt_ns <= ?3 AND (until_ns + doubt_ns <= ?2) != (number = ?1)"""
    return connection.execute(query, (number, time_ns, now_ns)).fetchone() is not None
