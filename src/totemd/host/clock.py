"""The clock of all leases, which NTP does not slew (protocol/, chapter "Quorum lease").

To correct the time of day, NTP changes the rate of CLOCK_MONOTONIC and CLOCK_BOOTTIME by up to 10 %. Leases allow 1 %,
so they are measured on CLOCK_MONOTONIC_RAW. The kernel has no timers on that clock: wait for a deadline with
`sleep_s`, in a loop that reads the clock again.
"""

import time
from math import floor, inf
from typing import Final

from totemd.host.portability import CLOCK_BOOTTIME, CLOCK_MONOTONIC_RAW

SLOWEST_RATE: Final = 0.899
"""The lowest rate of the slewed clocks and their timers. adjtimex(2) allows 10 % by tick, and 0.1 % by other means."""
OVERSLEEP_S: Final = 0.003
"""How late a timer may fire because of a slew. This tolerance saves a series of ever shorter sleeps."""
_ROUNDING: Final = 1e-6
"""A multiple that is this share of a period away is the present one: a division may round it down."""

_suspended_s = -inf


def clock() -> float:
    """Return the unslewed time in seconds, including host suspends. All processes of a host get the same value."""
    global _suspended_s
    # The two clocks differ by the time spent in suspend. A delay between the readings only lowers their difference.
    _suspended_s = max(_suspended_s, boot_time() - time.monotonic())
    return time.clock_gettime(CLOCK_MONOTONIC_RAW) + _suspended_s


def suspended_s() -> float:
    """Return for how long the host has been suspended since it booted."""
    clock()
    return _suspended_s


def boot_time() -> float:
    """Return the seconds since the host booted, by the slewed CLOCK_BOOTTIME."""
    return time.clock_gettime(CLOCK_BOOTTIME)


def earliest_boot_time(deadline: float) -> float:
    """Return a `boot_time` that is reached no later than `deadline` on `clock`, whatever NTP does meanwhile."""
    now, left_s = boot_time(), deadline - clock()
    return now + min(left_s, left_s * SLOWEST_RATE)


def sleep_s(left_s: float, late_s: float = OVERSLEEP_S) -> float:
    """Return a timeout that ends at most `late_s` after a deadline that is `left_s` away, and perhaps before it."""
    safe_s = (left_s + late_s) * SLOWEST_RATE
    return safe_s if safe_s < left_s else left_s


def next_multiple(now: float, period_s: float) -> float:
    """Return the first multiple of `period_s` after `now`. Periodic work that waits for it shares its wake-ups."""
    return (floor(now / period_s + _ROUNDING) + 1) * period_s
