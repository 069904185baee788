"""The estimates of time that the sequencer protocol uses. They affect only its speed."""

from math import inf
from typing import Final

US_PER_S: Final = 1_000_000

ROUND_TRIP_MIN_S: Final = 0.0005
PATIENCE_S: Final = 0.1
"""The scheduling delay that a healthy member may have."""

# Readings of the sequencer's clock are kept for two periods, so that the estimate follows drift and changes of route.
PERIOD_READINGS: Final = 32
PERIOD_S: Final = 0.5


def _smoothed(estimate_s: float, sample_s: float, weight: float) -> float:
    if not estimate_s:
        return sample_s
    # One stall must not inflate the estimate.
    return estimate_s + weight * (min(sample_s, 2 * estimate_s) - estimate_s)


class RoundTrip:
    """The time that an answer takes, from the token's rotations and from this node's own requests."""

    def __init__(self) -> None:
        self.lap_s = 0.0
        self._mean_s = 0.0
        self._own_s = 0.0

    @property
    def seconds(self) -> float:
        # The path to the sequencer may be longer than the ring's average link.
        return max(ROUND_TRIP_MIN_S, max(self._mean_s, self._own_s))

    def note_lap(self, seconds: float, members: int) -> None:
        self.lap_s = min(seconds, _smoothed(self.lap_s, seconds, 0.5))
        self._mean_s = 2 * self.lap_s / members
        self._own_s = min(self._own_s, 2 * self.lap_s)

    def note_answer(self, seconds: float) -> None:
        self._own_s = _smoothed(self.seconds, seconds, 0.25)


class Retry:
    """The timer for one kind of awaited answer, with exponential backoff."""

    def __init__(self, round_trip: RoundTrip) -> None:
        self.deadline = inf
        self._round_trip = round_trip
        self._awaited = -1
        self._interval_s = 0.0
        self._give_up_at = inf
        self.expiries = 0

    def expect(self, awaited: int, now: float, *, repeats: bool = True, usual_s: float = 0.0) -> None:
        """Start the timer, unless it was started for the same item. Without `repeats` it expires only to give up.

        `usual_s` is the time that such an answer has lately taken, if that is known.
        """
        if awaited != self._awaited:
            self._awaited, self.expiries = awaited, 0
            self._interval_s = max(1.5 * self._round_trip.seconds, 2 * usual_s)
            self._give_up_at = now + PATIENCE_S + 2 * (self._round_trip.lap_s + usual_s)
            self.deadline = now + self._interval_s if repeats else self._give_up_at

    @property
    def has_given_up(self) -> bool:
        return self._awaited >= 0 and self.deadline == inf

    @property
    def is_overdue(self) -> bool:
        return self.expiries > 0

    def stop(self) -> None:
        self._awaited, self.deadline, self.expiries = -1, inf, 0

    def back_off(self, now: float, at_least_s: float = 0.0) -> bool:
        """Handle the timer's expiry. Return whether to try again; otherwise the timer stays off for this item."""
        self.expiries += 1
        self._interval_s = max(self._interval_s, at_least_s)
        if self.deadline >= self._give_up_at:
            self.deadline = inf
            return False
        # Time for which this node was not scheduled says nothing about the peer.
        self._give_up_at += now - self.deadline
        self.deadline = min(now + self._interval_s, self._give_up_at)
        self._interval_s *= 2
        return True


class TermClock:
    """The sequencer's time since its term began, as the messages that arrive here show it."""

    def __init__(self, now: float) -> None:
        self._began_at = now
        self._earliest_in_period = inf
        self._period_ends_at = -inf
        self._readings = 0
        self._last_us = -1

    def note(self, clock_us: int, now: float) -> None:
        """Take a reading from a message. The least delayed recent one counts."""
        # The messages of a burst are one reading, however they are handed over.
        if clock_us == self._last_us:
            return
        self._last_us = clock_us
        self._readings += 1
        if self._readings >= PERIOD_READINGS or now >= self._period_ends_at:
            self._began_at = self._earliest_in_period if now < self._period_ends_at + PERIOD_S else inf
            self._earliest_in_period, self._period_ends_at, self._readings = inf, now + PERIOD_S, 0
        self._earliest_in_period = min(self._earliest_in_period, now - clock_us / US_PER_S)
        self._began_at = min(self._began_at, self._earliest_in_period)

    def microseconds(self, now: float) -> int:
        return max(0, int((now - self._began_at) * US_PER_S))
