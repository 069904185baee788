"""Time that has been seen to pass (protocol/, chapter "Irreversible actions", section "Wrong clocks").

A wall clock can be wrong by years, so the difference between two of its readings proves nothing. Here, `now` is always
a reading of a monotonic clock, in seconds.
"""

from collections.abc import Hashable, Iterable
from typing import Final, Generic, TypeVar

K = TypeVar("K", bound=Hashable)

DRIFT: Final = 1.01
"""How much faster than true time a monotonic clock may run."""
STEP_MIN_S: Final = 5.0
SLEW_MAX: Final = 0.11
"""The share by which NTP can change the rate of the wall clock."""
SKEW_S: Final = 60.0
"""How far a date may be off before it counts as wrong."""


class Ages(Generic[K]):
    """How long each of some things has been seen to exist. That is never more than its true age."""

    def __init__(self) -> None:
        self._first_seen: dict[K, float] = {}

    def see(self, key: K, now: float, earlier_s: float = 0.0) -> float:
        """Return the age of `key`. A new one starts at `earlier_s`, the age that an earlier process has stored."""
        return now - self._first_seen.setdefault(key, now - earlier_s)

    def keep_only(self, keys: Iterable[K]) -> None:
        """Forget all other things."""
        self._first_seen = {key: self._first_seen[key] for key in keys if key in self._first_seen}


def storing_interval_s(lifetime_s: float) -> float:
    """Return how often the age of a credential is stored while its date is ahead."""
    return max(SKEW_S / 2, lifetime_s / 100)


def must_store_age(age_s: float, stored_s: float, by_date_s: float, lifetime_s: float) -> bool:
    """Return whether a restart would lengthen a credential's life, because it is older than its date says."""
    is_date_ahead = age_s / DRIFT > by_date_s + SKEW_S
    return is_date_ahead and age_s - stored_s >= storing_interval_s(lifetime_s)


class ClockSteps:
    """Tells the steps of a wall clock from the passing of time."""

    def __init__(self) -> None:
        self.total_s = 0.0
        """The sum of all steps. The wall clock minus this is a steady time, which follows only NTP's slews."""
        self._last: tuple[float, float] | None = None

    def observe(self, unix_time: float, now: float) -> float:
        """Take a reading of both clocks. Return the step since the last one: 0 for none, and negative if backwards."""
        last_unix_time, last_now = self._last or (unix_time, now)
        self._last = unix_time, now
        passed_s = now - last_now
        step_s = unix_time - last_unix_time - passed_s
        if abs(step_s) <= min(SKEW_S, STEP_MIN_S + SLEW_MAX * abs(passed_s)):
            return 0.0
        self.total_s += step_s
        return step_s
