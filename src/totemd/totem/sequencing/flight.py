"""The messages for whose acknowledgements this node waits as a sequencer (protocol/, "The sequencer").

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
class Poll:
    """A message that asks all members for an acknowledgement. The wait for them is a round of congestion control."""

    seq: int
    sent_at: float
    flight_bytes: int
    """`Flight.size_bytes` just after this message: the load that the round carries."""
    sent_bytes: int
    """`Flight.sent_bytes` just after this message."""


@record
class Burst:
    """The messages that were multicast at one moment."""

    last_seq: int
    sent_at: float


class Flight:
    """The estimates and the bytes in flight outlast a term."""

    def __init__(self, last_recovered: int) -> None:
        # Congestion control
        self.size_bytes = 0
        """The bytes that may still wait in a queue."""
        self._drained_at = 0.0
        """When `size_bytes` was last brought up to date."""
        self.sent_bytes = 0
        """All that this node has multicast as a sequencer in this ring."""
        self.polls: deque[Poll] = deque()
        """The polls that some member has yet to answer, oldest first."""
        self.polled_seq = last_recovered
        """The sequence number of the last poll, answered or not."""
        self.polled_bytes = 0
        """`sent_bytes` at the last poll."""
        self.baseline = Baseline()
        """How long a poll takes without load."""
        self._unloaded_s = inf
        """The token's shortest round trip since the last silence. It stands in until `baseline` is known."""
        # Confirmation
        self.confirmed = last_recovered
        """A majority has all messages up to this one."""
        self.unconfirmed: deque[Burst] = deque()
        """The bursts that wait for a majority, oldest first."""
        self.quickest_s = 0.0
        """The quickest recent confirmation; 0 until there is one."""
        self.usual_s = 0.0
        """The smoothed time until a poll is answered or a burst confirmed; 0 until that has happened."""
        self._confirmed_at = 0.0
        """When a burst was last confirmed."""
        self._answered_at = 0.0
        """When a burst was last confirmed, or a poll answered."""

    def check(self, aru: int) -> None:
        """Assert the invariants that hold between the inputs of an operational ring."""
        assert 0 <= self.size_bytes <= self.sent_bytes, "more is in flight than was sent"
        assert self.polled_seq <= aru, "a poll was never sent"
        assert not self.unconfirmed or self.unconfirmed[-1].last_seq <= aru, "a burst was never sent"

    @property
    def baseline_s(self) -> float:
        return self.baseline.seconds or self._unloaded_s

    def update_estimates(self, now: float, round_trip_s: float) -> None:
        is_waiting = bool(self.unconfirmed) or bool(self.polls)
        if not is_waiting and now > self._answered_at + MEMORY_S:
            self.quickest_s = 0.0
            self.usual_s = 0.0
            self.baseline.forget()
            self._unloaded_s = inf
        self._unloaded_s = min(self._unloaded_s, round_trip_s)

    def _note_answer(self, sent_at: float, now: float) -> None:
        self._answered_at = now
        seconds = now - sent_at
        if self.usual_s:
            # One stall must not inflate the estimate.
            seconds = min(seconds, 3 * self.usual_s)
            self.usual_s += (seconds - self.usual_s) / 4
        else:
            self.usual_s = seconds

    # Congestion control

    def note_sent(self, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        self.sent_bytes += size_bytes

    def drain(self, now: float, bytes_per_s: float) -> None:
        """Assume that the network has carried its known rate, unless a poll is about to tell."""
        if not self.polls:
            carried_bytes = int(bytes_per_s * (now - self._drained_at))
            self.size_bytes = max(0, self.size_bytes - carried_bytes)
        self._drained_at = now

    def begin_poll(self, seq: int, now: float) -> None:
        """Note that the message just counted by `note_sent` asks all members."""
        assert self.sent_bytes > self.polled_bytes, "a poll has no message"
        self.polls.append(Poll(seq, now, self.size_bytes, self.sent_bytes))
        self.polled_seq = seq
        self.polled_bytes = self.sent_bytes

    def end_poll(self, now: float) -> Poll:
        """Remove and return the oldest poll, which all members have answered."""
        poll = self.polls.popleft()
        self.baseline.note(now - poll.sent_at, poll.flight_bytes)
        self._note_answer(poll.sent_at, now)
        later_bytes = self.sent_bytes - poll.sent_bytes
        self.size_bytes = min(self.size_bytes, later_bytes)
        self._drained_at = now
        return poll

    def end_term(self) -> None:
        """Stop waiting for acknowledgements, because members report only to the present sequencer."""
        self.polls.clear()
        self.unconfirmed.clear()

    # Confirmation

    def await_confirmation(self, seq: int, now: float) -> None:
        continues_burst = bool(self.unconfirmed) and self.unconfirmed[-1].sent_at == now
        if continues_burst:
            self.unconfirmed.pop()
        self.unconfirmed.append(Burst(seq, now))

    def confirm(self, seq: int, now: float) -> None:
        """Note that a majority has all messages up to `seq`."""
        self.confirmed = max(self.confirmed, seq)
        while self.unconfirmed and self.unconfirmed[0].last_seq <= self.confirmed:
            burst = self.unconfirmed.popleft()
            self._note_confirmation(burst.sent_at, now)

    def _note_confirmation(self, sent_at: float, now: float) -> None:
        seconds = now - sent_at
        if self.quickest_s:
            was_alone = sent_at >= self._confirmed_at
            growth = QUICKEST_GROWTH_ALONE if was_alone else QUICKEST_GROWTH
            seconds = min(seconds, self.quickest_s * growth)
        self.quickest_s = seconds
        self._confirmed_at = now
        self._note_answer(sent_at, now)
