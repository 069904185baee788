"""One node's state in the sequencer protocol."""

from collections import deque
from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.ordering.congestion import Baseline
from totemd.totem.ordering.flow import BURST_PACKETS
from totemd.totem.ordering.state import Outgoing
from totemd.totem.sequencing.flight import Flight
from totemd.totem.sequencing.timers import Retry, RoundTrip, TermClock
from totemd.wire.sequencing import Submission

PENDING_MAX: Final = BURST_PACKETS
"""How many packets a member may have submitted without having seen them ordered."""

BACKLOG_BYTES: Final = 20_000
"""A longer send queue is bulk traffic, which its node should multicast itself."""

RANK_BITS: Final = 9
"""A stamp is a time in microseconds, followed by this many bits with the sender's place in the ring."""

# A tail probe wakes every member, so probes are spaced: by one round trip for each CLEAN_DELIVERIES without a loss.
CLEAN_DELIVERIES: Final = 40
SPACING_MAX: Final = 64


class Pending:
    """A submitted packet whose place in the order this node does not know yet."""

    def __init__(self, outgoing: Outgoing, submission: Submission, now: float, flight_bytes: int) -> None:
        self.outgoing = outgoing
        self.submission = submission
        self.stamped_at = self.sent_at = now
        self.is_repeated = False
        """Whether a refusal has made this node send it again."""
        self.flight_bytes = flight_bytes
        """The size of the pending submissions up to this one, when it was sent."""


class Term:
    """The state that ends when the right to order moves."""

    def __init__(self, number: int, sequencer: NodeId, now: float) -> None:
        self.number = number
        """The sequence number of the appointment that began the term."""
        self.sequencer = sequencer
        """0 while the token's holder orders."""
        self.clock = TermClock(now)
        # On a member
        self.asks_mask = 0
        """The ASKS_* flags that apply to this node."""
        self.pending: deque[Pending] = deque()
        self.pending_bytes = 0
        self.submitted = self.seen = 0
        self.own_stamp = 0
        self.lead_us = 0
        """What this node adds to its stamps, because its packets travel longer than the others'."""
        self.refusals = 0
        """Since a submission was last ordered."""
        # On the sequencer
        self.arrived: list[tuple[float, Submission]] = []
        """The submissions that wait for others with lower stamps, each with its time of arrival."""
        self.early: dict[tuple[NodeId, int], Submission] = {}
        """The submissions that have overtaken an earlier one of their sender, by sender and index."""
        self.accepted: deque[Submission] = deque()
        self.expected: dict[NodeId, int] = {}
        """The index of each member's next submission."""
        self.last_stamp = 0
        self.accepted_at = -inf
        self.collect_s = 0.0
        """How long a submission waits. This follows the network's jitter."""
        self.collect_deadline = inf
        self.favourite = 0
        self.favourite_score = 0
        self.backlogged = 0
        """The member that last had more to submit than it was allowed to."""
        self.own_backlog_at = -inf
        self.resume_deadline = inf
        """The end of the pause in which the token completes its rotation."""


class Sequencing:
    """One node's state in the sequencer protocol. Deadlines are infinite while their timer is not running."""

    def __init__(self) -> None:
        self.detours: frozenset[NodeId] = frozenset()
        """The members that do not answer unicast echoes."""
        self.clean_deliveries = SPACING_MAX * CLEAN_DELIVERIES
        """Grows with each copy of a message that this node sends as the sequencer, and shrinks with each loss."""
        self.begin_ring(0, 0, capable=False)

    def begin_ring(self, last_recovered: int, rank: int, *, capable: bool) -> None:
        self.capable = capable
        """Whether all members have announced the extension."""
        self.rank = rank
        self.term = Term(0, 0, 0.0)
        self.followed = last_recovered
        """The sequence number up to which `term` reflects the order."""
        self.wanted = False
        """Whether `events.run` has work to do."""
        # The token
        self.token_is_idle = False
        """Whether the last token said that a sequencer orders."""
        self.visited_at = inf
        self.objects_once = False
        self.objects_until = -inf
        self.objection_s = 0.0
        self.unheeded_visits = 0
        # Acknowledgements
        self.arus: dict[NodeId, int] = {}
        self.safe_high = 0
        """The last SAFE message up to `followed`."""
        self.asked_high = 0
        """The last message up to `followed` that asks this node for an acknowledgement."""
        self.acknowledged = 0
        self.announced = 0
        self.announce_at = 0
        """The message window's `added_bytes` at which the sequencer next announces what is stable."""
        self.flight = Flight(last_recovered)
        self.submission_baseline = Baseline()
        self.submission_answered_at = -inf
        # Timers
        self.round_trip = RoundTrip()
        self.submission_retry = Retry(self.round_trip)
        self.gap_retry = Retry(self.round_trip)
        self.stability_retry = Retry(self.round_trip)
        self.confirmation_retry = Retry(self.round_trip)
        self.requested = 0
        """The highest number in the last request for the oldest missing messages."""
        self.tail_deadline = inf
        self.tail_sent_at = -inf
        self.tail_repeats = False

    def check(self, me: NodeId, aru: int, *, operational: bool) -> None:
        """Assert the invariants that hold between inputs."""
        term = self.term
        assert len(term.pending) <= PENDING_MAX, "too many submissions are pending"
        assert not term.pending or term.sequencer not in (0, me), "a submission has no sequencer"
        assert term.sequencer == me or not (term.arrived or term.accepted), "a member keeps others' submissions"
        if operational:
            assert self.followed == aru, "the term is out of date"
        else:
            assert self.deadline == inf, "the sequencer protocol runs while a ring forms"

    @property
    def is_active(self) -> bool:
        """Whether a sequencer may be ordering, so that the token gives no right to send."""
        return self.token_is_idle or self.term.sequencer != 0

    @property
    def deadline(self) -> float:
        if self.wanted:
            return -inf
        retry = min(min(self.submission_retry.deadline, self.gap_retry.deadline), self.stability_retry.deadline)
        retry = min(retry, self.confirmation_retry.deadline)
        return min(min(retry, self.tail_deadline), min(self.term.collect_deadline, self.term.resume_deadline))

    def suspend(self) -> None:
        """Stop, because the ring has ended. Pending submissions stay for the recovery."""
        self.wanted = self.token_is_idle = False
        self.tail_deadline = self.term.collect_deadline = self.term.resume_deadline = inf
        self.term.accepted.clear()
        for retry in (self.submission_retry, self.gap_retry, self.stability_retry, self.confirmation_retry):
            retry.stop()

    def note_loss(self) -> None:
        self.clean_deliveries //= 8

    def set_detours(self, nodes: Collection[NodeId]) -> None:
        """Replace the set of members to which unicast is lost."""
        self.detours = frozenset(nodes)
