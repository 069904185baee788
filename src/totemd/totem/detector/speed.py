"""Measures the speed of a slow link from pairs of probes (protocol/, chapter "Failure detection").

A peer sends a full-size probe right behind a small one. The slowest link on the path needs the time between their
arrivals to carry the second, however long both have waited in its queue.
"""

from math import inf
from typing import Final

PAIR_PADDING: Final = 1
"""The padding of a small probe that a full-size one follows at once."""
SLOW_KBIT: Final = 2000
"""Only slower links are measured. For faster ones, the time between the probes is mostly scheduling."""
PAIRS: Final = 3
AGREEMENT: Final = 1.25
"""The last PAIRS results must lie within this factor. Jitter spreads them further."""
VALID_S: Final = 600.0
"""This outlasts the longest quarantine, during which nothing is measured."""
_HEADERS_BYTES: Final = 100
"""About what Totem, encryption, UDP, IP and Ethernet add to a probe's padding."""


class Speed:
    """The speed of the path from one peer, if it is slow."""

    def __init__(self) -> None:
        self._last = (-1, 0, -inf)
        """The number, the padding and the arrival time of the last probe."""
        self._results: list[float] = []
        self._kbit = 0
        self.measured_at = -inf

    def probe_arrived(self, number: int, padding: int, now: float) -> None:
        """Note a probe, which may begin or complete a pair."""
        (first, first_padding, first_at), self._last = self._last, (number, padding, now)
        kbit = 8 * (max(padding, first_padding) + _HEADERS_BYTES) / 1000 / (now - first_at) if now > first_at else inf
        is_reordered = padding == PAIR_PADDING and number == first - 1
        if is_reordered and self._results and kbit < 2 * max(self._results):
            # A slow link does not hold up a small probe for so long, so this path has jitter.
            self._results, self._kbit, self.measured_at = [], 0, -inf
        if first_padding != PAIR_PADDING or number != first + 1:
            return
        self._results = [*self._results, kbit][-PAIRS:]
        if len(self._results) < PAIRS:
            return
        # Other traffic can only get between the two, so the best result is the truest.
        best, worst = max(self._results), min(self._results)
        if worst >= SLOW_KBIT:
            self._kbit, self.measured_at = 0, now
        elif best < SLOW_KBIT and best <= AGREEMENT * worst:
            self._kbit, self.measured_at = max(1, round(best)), now

    def kbit(self, now: float) -> int:
        """Return the speed in kbit/s; 0 unless the path is known to be slow."""
        return self._kbit if now - self.measured_at <= VALID_S else 0
