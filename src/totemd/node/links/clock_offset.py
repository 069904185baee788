"""Measures the offset of another member's wall clock (protocol/, chapter "Partial connectivity", [CUT-30])."""

from collections import deque
from typing import Final

DATE_MAX: Final = 2**34
"""A Unix time beyond what a kernel's clock can show, which still fits the table of API tokens."""

SAMPLES: Final = 2
"""The number of measurements that are combined into one estimate of a peer's clock offset.

One is not enough, because it is wrong if a daemon stalls while reading its clocks.
"""


class ClockOffset:
    """Estimates how far a peer's wall clock is ahead of the local clock, as a lower and an upper bound.

    Network delay widens that range, but the true offset stays inside it.
    """

    def __init__(self) -> None:
        self._bounds: deque[tuple[float, float]] = deque(maxlen=SAMPLES)

    def add(self, sent: float, received: float, round_trip_s: float) -> None:
        """Update the estimate of the peer's clock offset with the timestamps of one packet.

        `sent` is the send time on the peer's wall clock. `received` is the arrival time on the local wall clock.
        """
        # The packet took between no time and the whole round trip.
        self._bounds.append((sent - received, sent - received + round_trip_s))

    def report(self) -> dict[str, float | None]:
        """Return the estimated offset of the peer's wall clock and its maximum error, for the `status` reply."""
        if len(self._bounds) < SAMPLES:
            return {"clock_offset_s": None, "clock_error_s": None}
        low, high = min(low for low, _ in self._bounds), max(high for _, high in self._bounds)
        return {"clock_offset_s": round((low + high) / 2, 6), "clock_error_s": round((high - low) / 2, 6)}
