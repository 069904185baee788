"""A flight recorder with per-second token statistics for the last few minutes.

Each token visit costs one addition and two comparisons, and a row is stored once a second. The fast path for messages
does not touch the recorder.
"""

from collections import deque
from typing import Final

from totemd.totem.stats import RingStats

SECONDS_MAX: Final = 600
"""Number of seconds of token statistics that are kept. Seconds without a token visit are not stored."""

type Second = tuple[float, int, int, int, int, int]
"""The token statistics of one second.

The fields are: end time by the node's clock, token visits, longest time between visits (in 0.1 ms), message packets
sent, message packets received, and retransmissions requested.
"""


class Recorder:
    """A flight recorder that keeps token statistics in a circular buffer, with one entry per second.

    Each time the token arrives, the caller must:
    - Call `turn` to begin the next entry, if the current entry's end time (`ends_at`) has passed.
    - Increment `visits`, the number of token arrivals.
    - Update `longest_s`, the longest time between two arrivals.
    """

    __slots__ = ("_counted", "_stats", "ends_at", "longest_s", "seconds", "visits")

    def __init__(self, stats: RingStats) -> None:
        self._stats = stats
        self._counted = 0, 0, 0
        self.seconds: deque[Second] = deque(maxlen=SECONDS_MAX)
        self.ends_at = 0.0
        self.visits = 0
        self.longest_s = 0.0

    def turn(self, now: float) -> None:
        """Store the token statistics of the second that has ended, and reset the counters for the next second."""
        stats = self._stats
        before, self._counted = self._counted, (stats.mcast_tx, stats.mcast_rx, stats.retransmits_requested)
        if self.visits:
            sent, received, missed = self._counted
            longest = round(self.longest_s * 10000)
            self.seconds.append(
                (self.ends_at, self.visits, longest, sent - before[0], received - before[1], missed - before[2])
            )
        self.ends_at = now + 1.0
        self.visits = 0
        self.longest_s = 0.0
