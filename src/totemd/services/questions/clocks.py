"""Measures a time that begins on one host and ends on another, by the members that ran throughout ([IRR-5])."""

from collections.abc import Iterable
from math import isfinite
from struct import Struct
from typing import Final

from totemd.elapsed import DRIFT, ClockSettings
from totemd.record import record

_ANSWER: Final = Struct("<16sdd")


@record
class Reading:
    """The clocks of one run of a daemon. `date` leaves out the corrections forwards, in which no time has passed."""

    incarnation: str
    monotonic_s: float
    date: float


def encode_reading(incarnation: str, clock: ClockSettings, unix_time: float, now: float) -> bytes:
    """Return a daemon's answer."""
    clock.observe(unix_time, now)
    return _ANSWER.pack(incarnation.encode(), now, unix_time - clock.made_up_s)


def decode_readings(answers: Iterable[bytes]) -> tuple[Reading, ...]:
    """Return the valid answers."""
    rows = [_ANSWER.unpack(data) for data in answers if len(data) == _ANSWER.size]
    return tuple(Reading(name.hex(), now, date) for name, now, date in rows if isfinite(date) and 0 <= now < 2**36)


def time_between(earlier: Iterable[Reading], later: Iterable[Reading]) -> float | None:
    """Return how long it was at most, or None if no daemon has given both readings."""
    starts = {reading.incarnation: reading for reading in earlier}
    pairs = [(starts[end.incarnation], end) for end in later if end.incarnation in starts]
    if not pairs:
        return None
    seen_s = max(end.monotonic_s - start.monotonic_s for start, end in pairs)
    # If all dates have moved further, all hosts may have been paused.
    by_date_s = min(end.date - start.date for start, end in pairs)
    return max(DRIFT * seen_s, by_date_s)
