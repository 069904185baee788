"""Rate limiting for repeated history events, so that a flapping link cannot fill the whole history.

The first few occurrences of an event are recorded at once. After that, only the latest occurrence in each interval is
recorded.
"""

from collections.abc import Callable
from typing import Final

from totemd.services.base import Host

BURST_EVENTS: Final = 20
"""Number of occurrences of a repeating event that are recorded immediately, before rate limiting starts."""

# Rate limiting ends when the event has not occurred for this long.
RATE_LIMIT_INTERVAL_S: Final = 300.0
"""The minimum interval between two history entries for an event that is being rate-limited."""

KNOWN_MAX: Final = 256

_TIMER: Final = "repetitions"

type Note = Callable[[int], None]
"""The type of a callback that writes a recurring event, such as a link failure, to the cluster's event log.

Rate limiting may merge several occurrences into one log entry. The argument says how many the entry stands for.
"""


class _Repeated:
    """The rate-limiting state of one recurring history event, such as one link going down."""

    def __init__(self) -> None:
        self.count = 0
        self.noted_at = 0.0
        self.missed = 0
        self.latest: Note | None = None


class EventRateLimiter:
    """Limits how often this node records a repeating event, such as a link failure, in the cluster history."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._known: dict[object, _Repeated] = {}

    def record_occurrence(self, what: object, note: Note) -> None:
        """Record an event in the cluster history. The entry is delayed if the event repeats too often.

        `note` is the callback that writes the entry. Calls with an equal `what` count as repeats of one event.
        """
        # Frequent repeats are combined into one delayed call of the latest `note`.
        now = self._host.now
        repeated = self._known.get(what)
        if repeated is None or (repeated.latest is None and now - repeated.noted_at > RATE_LIMIT_INTERVAL_S):
            self._evict_if_full()
            repeated = self._known[what] = _Repeated()
        if repeated.count < BURST_EVENTS:
            repeated.count += 1
            repeated.noted_at = now
            note(1)
            return
        repeated.missed += 1
        repeated.latest = note
        self._arm_timer()

    def _arm_timer(self) -> None:
        due = [repeated.noted_at for repeated in self._known.values() if repeated.latest is not None]
        if due:
            self._host.set_timer(
                _TIMER, max(0.0, min(due) + RATE_LIMIT_INTERVAL_S - self._host.now), self._record_deferred
            )

    def _record_deferred(self) -> None:
        """Write to the history the events that rate limiting held back and whose delay has now passed."""
        now = self._host.now
        for repeated in self._known.values():
            if repeated.latest is not None and now >= repeated.noted_at + RATE_LIMIT_INTERVAL_S:
                note, repeated.latest = repeated.latest, None
                missed, repeated.missed = repeated.missed, 0
                repeated.noted_at = now
                note(missed)
        self._arm_timer()

    def _evict_if_full(self) -> None:
        if len(self._known) >= KNOWN_MAX:
            oldest = min(self._known, key=lambda what: self._known[what].noted_at)
            del self._known[oldest]
