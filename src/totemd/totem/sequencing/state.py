"""One node's state in the sequencer protocol."""

from collections import deque
from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.record import record
from totemd.totem.ordering.congestion import Baseline
from totemd.totem.ordering.flow import BURST_PACKETS
from totemd.totem.ordering.state import Outgoing
from totemd.totem.sequencing.flight import Flight
from totemd.totem.sequencing.timers import Retry, RoundTrip, TermClock
from totemd.wire.sequencing import Submission

TOKEN: Final = 0
"""In place of a sequencer's id: the token's holder orders."""

PENDING_MAX: Final = BURST_PACKETS
"""How many packets a member may have submitted without having seen them ordered."""

BACKLOG_BYTES: Final = 20_000
"""A longer send queue is bulk traffic, which its node should multicast itself."""

RANK_BITS: Final = 9
"""A stamp is a time in microseconds, followed by this many bits with the sender's place in the ring."""

# A tail probe wakes every member, so probes are spaced: by one round trip for each CLEAN_DELIVERIES without a loss.
CLEAN_DELIVERIES: Final = 40
SPACING_MAX: Final = 64
CLEAN_DELIVERIES_MAX: Final = SPACING_MAX * CLEAN_DELIVERIES


class Pending:
    """A submitted packet whose place in the order this node does not know yet."""

    def __init__(self, outgoing: Outgoing, submission: Submission, now: float, flight_bytes: int) -> None:
        self.outgoing = outgoing
        """What returns to the send queue if the term ends first."""
        self.submission = submission
        self.stamped_at = now
        """When it got its present stamp."""
        self.sent_at = now
        """When its last copy was sent."""
        self.is_repeated = False
        """Whether a refusal has made this node send it again."""
        self.flight_bytes = flight_bytes
        """The size of the pending submissions up to this one, when it was sent."""


@record
class Arrival:
    """A submission that the sequencer has neither accepted nor refused yet."""

    arrived_at: float
    submission: Submission


class Term:
    """The state that ends when the right to order moves."""

    def __init__(self, number: int, sequencer: NodeId, now: float) -> None:
        self.number = number
        """The sequence number of the appointment that began the term."""
        self.sequencer = sequencer
        """The member that orders, or TOKEN."""
        self.clock = TermClock(now)
        # On a member
        self.asks_mask = 0
        """The ASKS_* flags that apply to this node."""
        self.pending: deque[Pending] = deque()
        """This node's submissions that it has not seen ordered, by index."""
        self.pending_bytes = 0
        """Their size on the network."""
        self.submitted = 0
        """The number of packets submitted, and so the next one's index."""
        self.own_stamp = 0
        """This node's next stamp must be higher."""
        self.lead_us = 0
        """What this node adds to its stamps, because its packets travel longer than the others'."""
        self.refusals = 0
        """How often this node has had to take new stamps since a submission was last ordered."""
        # On the sequencer: submissions
        self.arrived: list[Arrival] = []
        """The submissions that wait for others with lower stamps, oldest first."""
        self.early: dict[tuple[NodeId, int], Submission] = {}
        """The submissions that have overtaken an earlier one of their sender, by sender and index."""
        self.accepted: deque[Submission] = deque()
        """The submissions that wait to be multicast, by ascending stamp."""
        self.expected: dict[NodeId, int] = {}
        """The index of each member's next submission."""
        self.last_stamp = 0
        """The stamp of the submission accepted last."""
        self.accepted_at = -inf
        """When that was accepted."""
        self.collect_s = 0.0
        """How long a submission waits in `arrived`. This follows the network's jitter."""
        self.collect_deadline = inf
        """When the oldest one has waited that long."""
        # On the sequencer: confirmation
        self.must_ask = False
        """Whether the burst's last message has to ask the confirmers."""
        # On the sequencer: who should order next
        self.favourite = 0
        """The member that has lately sent most; 0 before the first message."""
        self.favourite_score = 0
        """By how much it leads."""
        self.backlogged = 0
        """The member that last had more to submit than it was allowed to; 0 for none."""
        self.own_backlog_at = -inf
        """When the sequencer's own queue last held bulk traffic."""
        self.resume_deadline = inf
        """The end of the pause in which the token completes its rotation, or the members catch up."""

    def is_ordered_by_another(self, me: NodeId) -> bool:
        """Return whether the term has a sequencer, to which node `me` has to submit its packets."""
        return self.sequencer != TOKEN and self.sequencer != me

    def check(self, me: NodeId) -> None:
        """Assert the invariants that hold between inputs."""
        if self.pending:
            assert self.is_ordered_by_another(me), "a submission has no sequencer"
            assert len(self.pending) <= PENDING_MAX, "too many submissions are pending"
            assert self.pending[0].submission.index + len(self.pending) == self.submitted, "a submission was skipped"
            assert self.pending[-1].submission.stamp == self.own_stamp, "the last stamp is not the last submission's"
        else:
            assert not self.pending_bytes, "ordered submissions still fill the window"
        if self.sequencer != me:
            kept = self.arrived or self.early or self.accepted
            assert not kept, "a member keeps others' submissions"
        elif self.accepted:
            assert self.accepted[-1].stamp == self.last_stamp, "a lower stamp could be accepted next"


class Sequencing:
    """One node's state in the sequencer protocol. Deadlines are infinite while their timer is not running."""

    def __init__(self) -> None:
        self.detours: frozenset[NodeId] = frozenset()
        """The members that do not answer unicast echoes."""
        self.serves_libcpg = False
        """Whether a libcpg client of this node is in a group."""
        self.clean_deliveries = CLEAN_DELIVERIES_MAX
        """Grows with each copy of a message that this node sends as the sequencer, and shrinks with each loss."""
        self.begin_ring(0, 0, capable=False)

    def begin_ring(self, last_recovered: int, rank: int, *, capable: bool) -> None:
        assert rank < 1 << RANK_BITS, "two members could use the same stamp"
        self.capable = capable
        """Whether all members have announced the extension."""
        self.rank = rank
        """This node's place among the members, from 0."""
        self.term = Term(0, TOKEN, 0.0)
        self.followed = last_recovered
        """The sequence number up to which `term` reflects the order."""
        self.wanted = False
        """Whether `events.run` has work to do."""
        # The token
        self.token_is_idle = False
        """Whether the last token said that a sequencer orders."""
        self.visited_at = inf
        """When the token was last here; inf before its first visit."""
        self.objects_once = False
        """Whether this node objects to a sequencer at the token's next visit."""
        self.objects_until = -inf
        """The end of the objection that the last timeout has caused."""
        self.objection_s = 0.0
        """That objection's length."""
        self.unheeded_visits = 0
        """The visits in a row at which an objection should have ended the term."""
        # Acknowledgements
        self.arus: dict[NodeId, int] = {}
        """The highest `aru` that each other member has reported, but at most this node's own."""
        self.safe_high = 0
        """The last SAFE message up to `followed`."""
        self.asked_high = 0
        """The last message up to `followed` that asks this node for an acknowledgement."""
        self.acknowledged = 0
        """The `aru` that this node has last acknowledged to this term's sequencer."""
        self.announced = 0
        """Up to which message this node has told the members that all is stable."""
        self.announce_at = 0
        """The message window's `added_bytes` at which the sequencer next announces what is stable."""
        self.flight = Flight(last_recovered)
        self.submission_baseline = Baseline()
        """How long it takes without load until this node sees a submission ordered."""
        self.submission_answered_at = -inf
        """When it last saw one ordered."""
        # Timers
        self.round_trip = RoundTrip()
        self.submission_retry = Retry(self.round_trip)
        """Waits until the oldest pending submission is ordered."""
        self.gap_retry = Retry(self.round_trip)
        """Waits for the oldest missing message."""
        self.stability_retry = Retry(self.round_trip)
        """Waits until all members have a message."""
        self.confirmation_retry = Retry(self.round_trip)
        """Waits until a majority has the oldest unconfirmed burst."""
        self.requested = 0
        """The highest number in the last request for the oldest missing messages; 0 for none."""
        self.tail_deadline = inf
        """When the next tail probe is due."""
        self.tail_sent_at = -inf
        """When the last one was sent."""
        self.tail_repeats = False
        """Whether a further probe follows the next."""

    def check(self, me: NodeId, aru: int, *, operational: bool) -> None:
        """Assert the invariants that hold between inputs."""
        term = self.term
        term.check(me)
        if not operational:
            assert self.deadline == inf, "the sequencer protocol runs while a ring forms"
            return
        assert self.followed == aru, "the term is out of date"
        assert self.acknowledged <= aru, "a missing message was acknowledged"
        assert not (term.pending and self.submission_retry.is_stopped), "a lost submission would go unnoticed"
        assert term.sequencer == me or not self.flight.polls, "nobody collects the answers to a poll"
        assert term.sequencer == me or not self.flight.unconfirmed, "a member waits for a confirmation"
        self.flight.check(aru)

    @property
    def is_active(self) -> bool:
        """Whether a sequencer may be ordering, so that the token gives no right to send."""
        return self.token_is_idle or self.term.sequencer != TOKEN

    @property
    def deadline(self) -> float:
        if self.wanted:
            return -inf
        # min() with two arguments compiles to an inline comparison.
        deadline = min(self.submission_retry.deadline, self.gap_retry.deadline)
        deadline = min(deadline, self.stability_retry.deadline)
        deadline = min(deadline, self.confirmation_retry.deadline)
        deadline = min(deadline, self.tail_deadline)
        deadline = min(deadline, self.term.collect_deadline)
        return min(deadline, self.term.resume_deadline)

    def suspend(self) -> None:
        """Stop, because the ring has ended. Pending submissions stay for the recovery."""
        self.wanted = False
        self.token_is_idle = False
        self.tail_deadline = inf
        self.term.collect_deadline = inf
        self.term.resume_deadline = inf
        self.term.accepted.clear()
        for retry in (self.submission_retry, self.gap_retry, self.stability_retry, self.confirmation_retry):
            retry.stop()

    def note_loss(self) -> None:
        self.clean_deliveries = min(self.clean_deliveries, CLEAN_DELIVERIES_MAX) // 8

    def set_detours(self, nodes: Collection[NodeId]) -> None:
        """Replace the set of members to which unicast is lost."""
        self.detours = frozenset(nodes)

    def set_serves_libcpg(self, serves: bool) -> None:
        self.serves_libcpg = serves
