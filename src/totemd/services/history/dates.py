"""Dates the history's events by this node's present clock, whatever the clock that recorded them showed ([HIS-7])."""

from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Final

from totemd.elapsed import SKEW_S, ClockSteps
from totemd.services.base import Host
from totemd.services.history.event import TIME_MAX
from totemd.services.history.node_log import Entry

LONG_AGO_S: Final = 3600.0
"""An age at which no diagnosis takes an event for recent."""


class Dates:
    """Converts between the wall clock and the steady time of `Entry.seen_at`."""

    def __init__(self, host: Host, unix_time: Callable[[], float]) -> None:
        self._host = host
        self._unix_time = unix_time
        self._steps = ClockSteps()
        self._started_at = inf
        self._settled_before = -inf
        """Earlier events get no later date. A step forwards may only make up for a suspend of the host."""

    def read_clock(self) -> float:
        """Return the steady time, and log a step of the wall clock."""
        unix_time = self._unix_time()
        step_s = self._steps.observe(unix_time, self._host.now)
        steady = unix_time - self._steps.total_s
        self._started_at = min(self._started_at, steady)
        if step_s > SKEW_S:
            self._settled_before = steady - LONG_AGO_S
        if abs(step_s) > SKEW_S:
            direction = "forward" if step_s > 0 else "back"
            self._host.log("notice", f"this host's clock was set {direction} by {abs(step_s):.0f} s")
        return steady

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
        if not is_too_late:
            return entry.time
        return max(0.0, latest - LONG_AGO_S) if previous is None else previous
