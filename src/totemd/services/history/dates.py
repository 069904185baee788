"""Dates the history's events by this node's present clock, whatever the clock that recorded them showed ([HIS-7])."""

from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Final

import msgpack

from totemd.elapsed import SKEW_S, ClockSettings
from totemd.errors import BadPacket
from totemd.services.base import Host
from totemd.services.history.event import TIME_MAX
from totemd.services.history.node_log import Entry, unpacked

LONG_AGO_S: Final = 3600.0
"""An age at which no diagnosis takes an event for recent."""

SETTLE_S: Final = 30.0
"""For how long the clock must have been steady before dates are stored by it."""


class Dates:
    """Converts between the wall clock and the steady time of `Entry.seen_at`."""

    def __init__(self, host: Host, unix_time: Callable[[], float]) -> None:
        self._host = host
        self._unix_time = unix_time
        self._steps = ClockSettings()
        self._setting = self._steps.setting
        self._total_s = 0.0
        """The setting and the sum of the steps at the last `read_clock`. Others read the same clock."""
        self._started_at = inf
        self._settled_before = -inf
        """Earlier events get no later date. A step forwards may only make up for a suspend of the host."""
        self._stepped_at = inf
        self._longest_s = 0.0
        """The longest time that the clock has run between two steps."""
        self._longest_total_s = 0.0
        """The sum of the steps before that time."""
        self._stored: dict[tuple[int, float], float] = {}
        """The corrected times on disk, by an event's number and recorded time."""
        self._tentative: list[list[float]] = []
        """The rows on disk that hold only if the next start is within their period."""
        self.may_have_changed = False
        """Whether the corrections may differ from those on disk."""

    def begin(self, own: Iterable[Entry]) -> ClockSettings:
        """Note how far the clock had come before this start, and return its observer."""
        self._steps = ClockSettings(*map(self._stored_time, own))
        self._setting = self._steps.setting
        return self._steps

    def read_clock(self) -> float:
        """Return the steady time, and log a step of the wall clock."""
        unix_time = self._unix_time()
        if self._started_at == inf:
            self._take_tentative(unix_time)
        self._steps.observe(unix_time, self._host.now)
        step_s = self._steps.total_s - self._total_s
        is_correction = self._setting.behind_s != 0
        self._total_s = self._steps.total_s
        self._setting = self._steps.setting
        steady = unix_time - self._steps.total_s
        self._started_at = min(self._started_at, steady)
        self._stepped_at = min(self._stepped_at, steady)
        if step_s > SKEW_S and not is_correction:
            self._settled_before = steady - LONG_AGO_S
        if abs(step_s) > SKEW_S:
            direction = "forward" if step_s > 0 else "back"
            self._host.log("notice", f"this host's clock was set {direction} by {abs(step_s):.0f} s")
            self._stepped_at = steady
            self.may_have_changed = True
        if steady - self._stepped_at > self._longest_s:
            self.may_have_changed |= bool(self._tentative)
            self._longest_s = steady - self._stepped_at
            self._longest_total_s = self._steps.total_s
        return steady

    def is_clock_settled(self) -> bool:
        """Return whether the clock has been steady for long enough to store dates by it."""
        return self.read_clock() - self._stepped_at >= SETTLE_S

    def _take_tentative(self, started: float) -> None:
        for number, recorded, time, since, until in self._tentative:
            if since <= started < until:
                self._stored[int(number), recorded] = time

    def store(self, name: str, entries: Iterable[Entry]) -> None:
        """Write the corrected times of `entries` to a state file, if they have changed."""
        self.may_have_changed = False
        corrections = {}
        for entry in entries:
            time = self._date(entry, None) if entry.is_age_known else self._stored_time(entry)
            if time != entry.time:
                corrections[entry.number, entry.time] = time
        tentative: list[list[float]] = []
        stepped_s = self._steps.total_s - self._longest_total_s
        if abs(stepped_s) > SKEW_S:
            # A setting other than the longest may be a brief mistake. The date at the next start shows which has held.
            now = float(self._unix_time()) - SKEW_S
            until = inf if stepped_s > 0 else now - stepped_s
            tentative = [[*key, float(time), now, until] for key, time in corrections.items()]
            corrections = self._stored
        if corrections != self._stored or tentative != self._tentative:
            self._stored = corrections
            self._tentative = tentative
            rows = [[*key, float(time)] for key, time in corrections.items()]
            self._host.persist(name, msgpack.packb(rows + tentative))

    def read(self, data: bytes) -> None:
        """Load what `store` has written. Raise BadPacket if it is invalid."""
        rows = unpacked(data)
        if type(rows) is not list:
            raise BadPacket("bad history", "the corrected dates are not a list")
        for row in rows:
            match row:
                case [int() as number, float() as recorded, float() as time] if 0 <= time <= TIME_MAX:
                    self._stored[number, recorded] = time
                case [int(), float(), float() as time, float(), float()] if 0 <= time <= TIME_MAX:
                    self._tentative.append(row)
                case _:
                    raise BadPacket("bad history", "a corrected date is invalid")

    def _stored_time(self, entry: Entry) -> float:
        return self._stored.get((entry.number, entry.time), entry.time)

    def dated(self, entries: Iterable[Entry]) -> Iterator[tuple[float, Entry]]:
        """Yield consecutive entries of one node's log, each with its Unix time as of the last `read_clock`."""
        previous: float | None = None
        for entry in entries:
            previous = self._date(entry, previous)
            yield previous, entry

    def _date(self, entry: Entry, previous: float | None) -> float:
        seen_at = self._started_at if entry.seen_at is None else entry.seen_at
        latest = min(max(0.0, round(seen_at + self._steps.total_s, 3)), TIME_MAX)
        is_too_late = entry.time > latest + SKEW_S
        if entry.is_age_known:
            is_too_early = entry.time < latest - SKEW_S and seen_at >= self._settled_before
            return latest if is_too_late or is_too_early else entry.time
        if (stored := self._stored_time(entry)) <= latest + SKEW_S:
            return stored
        if not is_too_late:
            return entry.time
        return max(0.0, latest - LONG_AGO_S) if previous is None else previous
