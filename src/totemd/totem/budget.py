"""The budget for a ring's background packets (protocol/, chapter "Background packets").

Every packet wakes its receiver, whatever it holds. So the budget counts arrivals, and a multicast counts once for each
receiver. As in RTCP, each kind of packet has a share, from which every node derives its own interval without asking the
others. Intervals vary at random, because the nodes of a ring start their timers in the same instant.

A daemon that is itself late stretches its intervals: its reaction to a lack of CPU time must not need more of it.
"""

from collections.abc import Callable
from math import inf
from typing import Final


class Share:
    """The arrivals per second that one kind of packet may cause in the whole ring: a constant, plus a rate per node."""

    def __init__(self, *, ring: float = 0.0, node: float = 0.0) -> None:
        self._ring = ring
        self._node = node

    def interval_s(self, nodes: int, arrivals: int) -> float:
        """Return how long each of `nodes` waits after a turn that causes `arrivals`, replies included."""
        return arrivals / (self._ring / max(1, nodes) + self._node)


# In a healthy ring. Receivers expect beats and roll calls on time, so these are staggered by rank, and never stretched.
BEATS: Final = Share(node=1.0)
ROLL_CALLS: Final = Share(node=0.1)
GREETINGS: Final = Share(ring=40.0)
HOST_SURVEY: Final = Share(ring=60.0)
# While a fault is investigated.
PATH_PROBES: Final = Share(ring=600.0)
INQUIRIES: Final = Share(ring=200.0)

JITTER: Final = 0.25
"""The share by which an interval varies either way. Peers still recognize such packets as a steady series."""

DELAY_MIN_S: Final = 0.02
"""A timer that runs less late than this shows ordinary scheduling."""
DELAY_MAX_S: Final = 0.1
"""The most that one delay adds to the lateness. One long pause, as for a snapshot, says little about the time after."""
HALF_LIFE_S: Final = 2.0
"""The time in which a delay loses half of its weight."""
LATE_S: Final = 0.2
"""The lateness from which a daemon counts as short of CPU time."""
STRETCH_MAX: Final = 8.0
FADED_S: Final = 20 * HALF_LIFE_S
"""After this long, a millionth of a delay is left."""


class Budget:
    """Spreads one node's background packets, and tracks how late the node itself is."""

    def __init__(self, random: Callable[[], float]) -> None:
        self._random = random
        self._late_s = 0.0
        self._late_at = -inf

    def note_delay(self, now: float, delay_s: float) -> None:
        """Record that the daemon has got to a timer `delay_s` after its deadline."""
        delay_s = min(delay_s, now - self._late_at)
        if delay_s >= DELAY_MIN_S:
            self._late_s, self._late_at = self.lateness_s(now) + min(delay_s, DELAY_MAX_S), now

    def lateness_s(self, now: float) -> float:
        """Return the sum of the daemon's recent delays, each faded by its age."""
        if now > self._late_at + FADED_S:
            return 0.0
        late_s: float = self._late_s * 0.5 ** (max(0.0, now - self._late_at) / HALF_LIFE_S)
        return late_s

    def is_late(self, now: float) -> bool:
        """Return whether the daemon keeps missing its own deadlines."""
        return self.lateness_s(now) >= LATE_S

    def stretch(self, now: float) -> float:
        """Return the factor, from 1 to STRETCH_MAX, for timers that repeat a packet. Never apply it to a lease."""
        return max(1.0, min(STRETCH_MAX, self.lateness_s(now) / DELAY_MAX_S))

    def first_s(self, interval_s: float) -> float:
        """Return the wait for the first packet of a series, which gives the series a random phase."""
        return interval_s * self._random()

    def next_s(self, interval_s: float, now: float) -> float:
        """Return the wait for the next packet of a series: about `interval_s`, or more if the daemon is late."""
        return interval_s * self.stretch(now) * (1 + JITTER * (2 * self._random() - 1))
