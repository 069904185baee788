"""What this node has multicast as a sequencer and others have yet to acknowledge (protocol/, "The sequencer").

A message is *confirmed* once a majority of the members has it, and *stable* once all have.
"""

from collections import deque
from math import inf
from typing import Final

from totemd.record import record
from totemd.totem.ordering.congestion import Baseline

# The estimate of the quickest confirmation follows a path that has become longer, but hardly a growing queue.
QUICKEST_GROWTH: Final = 1.01
QUICKEST_GROWTH_ALONE: Final = 1.25
"""For a burst that was sent when no other was unconfirmed."""
MEMORY_S: Final = 1.0
"""After a longer silence the estimates begin again, from the token's rotations."""


@record
class Question:
    """A message that asks all members for an acknowledgement."""

    seq: int
    sent_at: float
    flight_bytes: int
    sent_bytes: int


class Flight:
    """This outlasts a term, because the acknowledgements for its last messages arrive in the next."""

    def __init__(self, last_recovered: int) -> None:
        # Congestion control
        self.size_bytes = 0
        """The bytes that may still wait in a queue."""
        self.drained_at = 0.0
        self.sent_bytes = 0
        self.questions: deque[Question] = deque()
        self.asked_seq = last_recovered
        self.asked_bytes = 0
        """`sent_bytes` at the last question."""
        self.baseline = Baseline()
        self.unloaded_s = inf
        """The token's shortest round trip since the last silence. It stands in until `baseline` is known."""
        # Confirmation
        self.confirmed = last_recovered
        self.unconfirmed: deque[tuple[int, float]] = deque()
        """The last message of each burst, and when it was sent."""
        self.own: deque[tuple[int, bool]] = deque()
        """The unconfirmed packets that complete messages of this node, and whether each completes only one."""
        self.quickest_s = 0.0
        self.usual_s = 0.0
        """The smoothed time until an acknowledgement that was asked for is complete."""
        self._confirmed_at = self._answered_at = 0.0

    def drain(self, now: float, bytes_per_s: float) -> None:
        """Assume that the network has carried its known rate, unless an acknowledgement is about to tell."""
        if not self.questions:
            self.size_bytes = max(0, self.size_bytes - int(bytes_per_s * (now - self.drained_at)))
        self.drained_at = now

    def forget_questions(self) -> None:
        """End the rounds of a term that is over, because only a sequencer collects the reports of all members."""
        self.questions.clear()

    def update_estimates(self, now: float, round_trip_s: float) -> None:
        if now > self._answered_at + MEMORY_S and not self.unconfirmed and not self.questions:
            self.quickest_s = self.usual_s = self.baseline.seconds = 0.0
            self.unloaded_s = inf
        self.unloaded_s = min(self.unloaded_s, round_trip_s)

    def note_confirmation(self, sent_at: float, now: float) -> None:
        growth = QUICKEST_GROWTH_ALONE if sent_at >= self._confirmed_at else QUICKEST_GROWTH
        self.quickest_s = min(now - sent_at, self.quickest_s * growth) if self.quickest_s else now - sent_at
        self._confirmed_at = now
        self.note_answer(sent_at, now)

    def note_answer(self, sent_at: float, now: float) -> None:
        seconds, self._answered_at = now - sent_at, now
        # One stall must not inflate the estimate.
        self.usual_s += (min(seconds, 3 * self.usual_s) - self.usual_s) / 4 if self.usual_s else seconds
