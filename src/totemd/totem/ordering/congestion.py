"""The congestion window: how many bytes may be on their way at once (protocol/, chapter "Congestion control").

A *round* is the time that some bytes take to get through the network: a rotation of the token, or the wait for an
acknowledgement. Its excess over the *baseline*, the duration of a round without load, is queueing delay.
"""

from math import inf
from typing import Final

PACKET_BYTES: Final = 1500
"""The smallest window. A round that carries no more than this shows the baseline."""

QUEUEING_S: Final = 0.06
"""The queueing delay that the ring's own traffic may cause."""
QUEUEING_SHARE: Final = 8
"""The queueing delay also stays below the failure timeout divided by this."""
DISTANT_S: Final = 0.1
"""On a distant or busy network the delay may equal the baseline, up to this much."""
SEVERE: Final = 4
"""A round that takes this many times too long shrinks the window without a second one to confirm it."""

# Doubling takes too long where rounds are long. Until the first slow round, the window there grows by the baseline over
# GROWTH_UNIT_S, if the round has met hardly any queue, and as far as the shallowest queue of a switch could take it.
GROWTH_UNIT_S: Final = 0.003
GROWTH_MAX: Final = 6.0
SHALLOW_QUEUE_BYTES: Final = 60_000

# Isolated losses are noise on the wire, and sending less would not prevent them.
LOSS_BYTES_MIN: Final = 2 * 1300
LOSS_SHARE_MIN: Final = 0.03
LOSS_FACTOR: Final = 0.7
FIRST_LOSS_FACTOR: Final = 0.5
"""Until the first loss the window doubles, so it may be twice too large."""
REPAIR_ROUNDS: Final = 4
"""For so many rounds, retransmissions still belong to the last overflow."""
CEILING_GROWTH: Final = 0.003
"""After an overflow the window grows by this share per round, times the number of rounds since."""
# An overflow often costs the token, which is last in its burst. So the next attempt waits, also if rounds are short.
PLATEAU_FACTOR: Final = 1.2
PLATEAU_S: Final = 0.25

USE_PERIOD_S: Final = 1.0
"""A window that is not used for this long shrinks, because the network may have changed."""


class Baseline:
    """The duration of one kind of round without load; 0 until it is known."""

    def __init__(self) -> None:
        self.seconds = 0.0

    def note(self, seconds: float, size_bytes: int) -> None:
        if seconds < self.seconds:
            self.seconds += (seconds - self.seconds) / 2
        elif size_bytes <= PACKET_BYTES:
            # One stall must not inflate the estimate.
            rise_s = min(seconds - self.seconds, 2 * self.seconds + 0.002) / 4
            self.seconds = self.seconds + rise_s if self.seconds else seconds


class CongestionWindow:
    """Doubles while rounds are quick, shrinks to what slow rounds have carried, and backs off after an overflow."""

    def __init__(self, largest_bytes: int) -> None:
        self.target_s = QUEUEING_S
        self._largest = largest_bytes
        self._ceiling = float(largest_bytes)
        self._plateau = self._plateau_ends_at = 0.0
        self._calm_rounds = inf
        """The rounds since the last overflow, counting only full ones after the repair."""
        self.restart(PACKET_BYTES)

    def restart(self, initial_bytes: int) -> None:
        """Begin again in a new ring. Only the size at which a queue overflowed is remembered."""
        self._initial = self.size_bytes = max(PACKET_BYTES, initial_bytes)
        self._slow_at = inf
        self._is_starting = True
        self._peak_bytes = 0
        self._period_ends_at = self._round_ended_at = self._excess_ends_at = -inf
        self._excess_s = 0.0
        self._loss_seq = 0

    def refresh(self, now: float) -> int:
        """Shrink the window to what has lately been used of it, and return its size."""
        if now >= self._period_ends_at:
            used = self._peak_bytes if now < self._period_ends_at + USE_PERIOD_S else 0
            self.size_bytes = min(self.size_bytes, max(self._initial, 2 * used))
            self._is_starting = self._is_starting or used <= PACKET_BYTES
            self._peak_bytes, self._period_ends_at = 0, now + USE_PERIOD_S
        return self.size_bytes

    def allowed_s(self, baseline_s: float) -> float:
        """Return how long a round may take."""
        return baseline_s + max(self.target_s, min(baseline_s, DISTANT_S))

    def queueing_s(self, now: float) -> float:
        """Return the queueing delay of the last loaded rounds, unless the queue has long been empty."""
        return self._excess_s if now < self._excess_ends_at else 0.0

    def note_round(self, began_at: float, now: float, size_bytes: int, baseline_s: float, *, may_grow: bool) -> None:
        """Adapt to a round that has carried `size_bytes`."""
        seconds, allowed_s = now - began_at, self.allowed_s(baseline_s)
        # Rounds overlap if several acknowledgements are awaited.
        share = 1.0 if began_at >= self._round_ended_at else (now - self._round_ended_at) / seconds
        self._round_ended_at = now
        if 2 * size_bytes > PACKET_BYTES:
            self._excess_s = max(seconds - baseline_s, self.queueing_s(now) * (1 - share / 4))
            self._excess_ends_at = now + 4 * max(seconds, self._excess_s)
        self._peak_bytes = max(self._peak_bytes, size_bytes)
        if self._calm_rounds < REPAIR_ROUNDS:
            self._calm_rounds += share
        if seconds <= allowed_s:
            self._slow_at = inf
            if may_grow:
                if 2 * size_bytes >= self._ceiling and (self._ceiling < self._plateau or now >= self._plateau_ends_at):
                    self._calm_rounds += share
                    growth = min(1.0, CEILING_GROWTH * self._calm_rounds)
                    self._ceiling = min(float(self._largest), self._ceiling * (1 + growth * share))
                self._grow(size_bytes, seconds, baseline_s)
        elif size_bytes > PACKET_BYTES:
            # A single slow round may be a member that waited for a CPU.
            if began_at >= self._slow_at or seconds > SEVERE * allowed_s:
                self.size_bytes = max(PACKET_BYTES, min(self.size_bytes, int(size_bytes * allowed_s / seconds)))
            self._slow_at, self._is_starting = min(self._slow_at, now), False

    def _grow(self, size_bytes: int, seconds: float, baseline_s: float) -> None:
        allowed_s, tested = self.allowed_s(baseline_s), min(size_bytes, self.size_bytes)
        fitting = min(size_bytes * allowed_s / max(seconds, allowed_s / 2), 2.0 * self.size_bytes)
        if self._is_starting:
            queueing_s = max(seconds - baseline_s, self.target_s / (2 * GROWTH_MAX))
            factor = min(baseline_s / GROWTH_UNIT_S, self.target_s / (2 * queueing_s))
            fitting = max(fitting, min(tested * factor, float(SHALLOW_QUEUE_BYTES)))
        self.size_bytes = max(self.size_bytes, int(min(fitting, self._ceiling)))

    def is_overflow(self, lost_bytes: int) -> bool:
        """Return whether one member's loss in one round is too large for noise."""
        return lost_bytes >= LOSS_BYTES_MIN and lost_bytes >= LOSS_SHARE_MIN * self.size_bytes

    def note_overflow(self, stable: int, high: int) -> None:
        """Back off, once for all messages up to `high`. All members have those up to `stable`."""
        if stable >= self._loss_seq and self._calm_rounds >= REPAIR_ROUNDS:
            self._loss_seq, self._calm_rounds = high, 0.0
            factor = FIRST_LOSS_FACTOR if self.size_bytes < LOSS_FACTOR * self._ceiling else LOSS_FACTOR
            self._ceiling = max(float(self._initial), factor * self.size_bytes)
            self.size_bytes = min(self.size_bytes, int(self._ceiling))
            self._plateau, self._plateau_ends_at = PLATEAU_FACTOR * self._ceiling, self._round_ended_at + PLATEAU_S

    def note_timeout(self) -> None:
        self.size_bytes = min(self.size_bytes, self._initial)
