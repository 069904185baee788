"""One node's state for Totem's message ordering: sequence numbers, send queues and token timers."""

from collections import deque
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.limits import MCAST_HEADER_SIZE, SEQUENCE_WINDOW
from totemd.record import record
from totemd.totem.ordering.congestion import PACKET_BYTES
from totemd.totem.ordering.window import Window
from totemd.wire.groups import cut_packet

LAP_ANSWER_S: Final = 0.025
"""Minimum time that the representative waits for the token to return before retransmitting it (protocol rule
[ORD-34]).
"""
LAP_TIMEOUT_FACTOR: Final = 2
"""Multiple of the expected rotation time that the representative waits before it retransmits the token."""

UNSET_TOKEN_SEQ: Final = 0xFFFFFFFF


@record
class Outgoing:
    """A packet in the send queue."""

    payload: bytes
    safe: bool
    """Whether it asks for SAFE delivery."""
    goes_on: bool
    """Whether further fragments of the same message follow."""
    needs_confirmation: bool = True
    """Whether the sequencer asks a majority to acknowledge it, and slows down if that is late."""


class Ordering:
    """The variables of Totem's total ordering protocol, named as in the specification (protocol/).

    Deadline attributes are infinite while their timer is not running.
    """

    def __init__(self) -> None:
        # Received messages
        self.window = Window()
        self.recovery_window = Window()
        self.aru = 0
        self.high = 0
        self.high_delivered = 0
        self.last_aru = 0
        self.safe_up_to = 0
        # The last installed ring, while another one is being formed
        self.old_aru = 0
        self.old_high = 0
        # Retransmission
        self.miss_counts: dict[int, int] = {}
        self.unserved: dict[int, tuple[float, int]] = {}
        """The messages in the token's retransmit list that this node is missing too.

        Maps each sequence number to (when the request was first seen, token visits since then).
        """
        self.resent: set[int] = set()
        """The sequence numbers that this node resent in answer to the latest nonempty retransmit list in the token."""
        # Sending and flow control
        self.queue: deque[Outgoing] = deque()
        self.transitional_queue: deque[Outgoing] = deque()
        self.started: list[Outgoing] = []
        """The fragments already sent of an unfinished message. A membership change may require resending them."""
        self.waiting_trans_ack = True
        self.this_seqno = 0
        self.own_high = 0
        """The last sequence number that this node has taken from the token."""
        self.trc = 0
        self.pbl = 0
        self.cbl = 0
        # The token
        self.discard_tokens = True
        self.my_token_seq = UNSET_TOKEN_SEQ
        self.token_copy: tuple[NodeId, bytes] | None = None
        self.token_warned = False
        self.token_seen_at = 0.0
        """When this node last received a regular or commit token; 0 if it has received none yet."""
        self.progress_at = 0.0
        """When the token last arrived with a higher seq, which shows that a new message was sent."""
        self.calm_visits = 0
        """Number of consecutive token visits with no new message and no retransmit request."""
        self.behind_since = inf
        """The first of the consecutive token visits at which this node has lacked a message; inf if it had all."""
        self.seq_unchanged = 0
        self.last_seq = 0
        """The token's seq (highest message number) when the token last arrived at this node."""
        self.passed_seq = 0
        """The token's seq (highest message number) when this node last forwarded the token."""
        self.aru_count = 0
        # The resting token
        self.held = False
        """Whether the token may be resting, as far as this node knows."""
        self.hold_cancelled = False
        """Whether a member has asked for the token since this rotation began."""
        self.parked = False
        """Whether the token rests here."""
        self.parked_at = inf
        self.reports_rest = False
        """Whether the token's retrans_flg carries the length of its last rest."""
        self.hurried_laps = 0
        # Searching for a lost token
        self.lap_begun_at = inf
        """When this node, as the representative, last started a token rotation."""
        self.searches = 0
        """How often this node has resent the token because it is overdue in this rotation. Used by the
        representative.
        """
        self.lap_s = LAP_ANSWER_S / LAP_TIMEOUT_FACTOR
        """The estimated duration of the next token rotation, in seconds."""
        self.copied_at = -inf
        """When this node last resent the token to its successor in response to receiving a duplicate token.

        It is used to limit the rate of such retransmissions.
        """
        # A duplicate token soon after this time shows that the original was only slow, not lost.
        self.found_at = -inf
        """When an overdue token last came back, after this node had retransmitted it as the ring's representative."""
        # Timers
        self.hold_deadline = inf
        self.token_deadline = inf
        self.retransmit_deadline = inf
        self.heartbeat_deadline = inf

    def check(self, *, operational: bool) -> None:
        """Assert the invariants of the message ordering state, which must hold after every packet or timer.

        If `operational` is true, also assert those that hold only in Totem's OPERATIONAL state.
        """
        assert self.aru <= self.high, "aru is above the highest message"
        assert len(self.window) < SEQUENCE_WINDOW, "the window holds too many messages"
        assert self.window.released <= self.high_delivered, "a message was released before its delivery"
        assert operational or not self.parked, "the token rests while a ring forms"
        if operational:
            assert self.high_delivered <= self.aru, "a message was delivered after a gap"
            assert self.aru + 1 not in self.window, "aru stops before a message that is here"
            assert not self.discard_tokens, "an operational ring discards tokens"
            assert self.token_deadline != inf, "an operational ring would not notice a lost token"

    def current_queue(self) -> deque[Outgoing]:
        """Return the active send queue: the transitional queue during service synchronization, otherwise the regular
        one.
        """
        return self.transitional_queue if self.waiting_trans_ack else self.queue

    def queued_bytes(self, limit: int) -> int:
        """Return the size of the queued packets as messages. Counting stops beyond `limit`."""
        size_bytes = 0
        for outgoing in self.current_queue():
            size_bytes += MCAST_HEADER_SIZE + len(outgoing.payload)
            if size_bytes > limit:
                break
        return size_bytes

    def next_size(self, limit: int) -> int:
        """Return the size of the next packet. One that takes several Ethernet frames is first cut to `limit`."""
        size_bytes = len(self.current_queue()[0].payload)
        return self.cut_next(limit) if size_bytes > limit and size_bytes > PACKET_BYTES else size_bytes

    def cut_next(self, limit: int) -> int:
        """Cut the next packet to at most `limit` bytes, and return its size."""
        queue = self.current_queue()
        if len(queue[0].payload) > limit:
            whole = queue.popleft()
            for part, goes_on in reversed(cut_packet(whole.payload, limit)):
                queue.appendleft(Outgoing(part, whole.safe, goes_on, whole.needs_confirmation))
        return len(queue[0].payload)

    def take_packet(self) -> Outgoing:
        return self.current_queue().popleft()

    def put_back(self, packets: list[Outgoing]) -> None:
        """Return packets that were taken but never ordered to the front of the queue."""
        self.queue.extendleft(reversed(packets))

    def take_number(self) -> int:
        """Return the `this_seqno` for this node's next packet."""
        self.this_seqno += 1
        return (self.this_seqno - 1) & 0x7FFFFFFF

    def note_ordered(self, outgoing: Outgoing) -> None:
        """Record that this node's packet is certain to be delivered in this ring."""
        if outgoing.goes_on:
            self.started.append(outgoing)
        elif self.started:
            self.started = []

    def note_sent(self, seq: int) -> None:
        """Record that sequence numbers up to `seq` have been assigned."""
        self.high = max(self.high, seq)

    def release_stable(self) -> None:
        """Discard the delivered messages that all members have."""
        self.window.release(min(self.safe_up_to, self.high_delivered))

    def restart_unfinished(self, preface: bytes) -> None:
        """Queue a partly sent, fragmented message again from its first fragment, because new members missed its start.

        The packet `preface` goes first, and tells the old members to discard the fragments that they have. Do nothing
        if no message is partly sent.
        """
        if self.started:
            self.current_queue().extendleft(reversed([Outgoing(preface, safe=False, goes_on=False), *self.started]))
            self.started = []

    # Membership changes

    def suspend(self) -> None:
        """Stop handling tokens, because this node has entered GATHER or has left the ring."""
        self.discard_tokens = True
        self.token_copy = None
        self.held = self.parked = False
        self.hold_deadline = inf
        self.lap_begun_at = self.retransmit_deadline = self.token_deadline = self.heartbeat_deadline = inf

    def save(self) -> None:
        """Save the last installed ring's aru and other message sequence numbers, for use in recovery."""
        self.old_aru, self.old_high = self.aru, self.high

    def restore(self) -> None:
        """Restore the last installed ring's aru and highest message number, after recovery on a new ring has failed."""
        self.aru, self.high = self.old_aru, self.old_high

    def begin_recovery(self, now: float) -> None:
        """Reset the sequence numbers and the flow control state for a new ring, on entering RECOVERY."""
        self.discard_tokens = False
        self.recovery_window = Window()
        self._forget_requests()
        self.progress_at = now
        self.my_token_seq = UNSET_TOKEN_SEQ
        self.trc = self.pbl = self.cbl = 0
        self.aru = self.high = self.own_high = self.last_aru = self.safe_up_to = 0
        self.aru_count = self.seq_unchanged = self.last_seq = self.passed_seq = 0

    def begin_ring(self, last_recovered: int) -> None:
        """Start ordinary message delivery on the new ring, at the end of RECOVERY.

        Delivery starts at sequence number `last_recovered` + 1. The lower numbers were used to resend old messages.
        """
        self.window, self.recovery_window = self.recovery_window, Window()
        self.window.release(last_recovered)
        self.high_delivered = last_recovered
        self.last_aru = self.safe_up_to = 0
        self._forget_requests()

    def _forget_requests(self) -> None:
        self.miss_counts.clear()
        self.unserved = {}
        self.calm_visits = 0
        self.behind_since = inf

    def await_synchronization(self) -> None:
        """Hold back ordinary messages until service synchronization completes; send only synchronization messages."""
        self.waiting_trans_ack = True

    def synchronized(self) -> None:
        """Resume sending ordinary packets after service synchronization. Packets queued during synchronization go
        first.
        """
        self.waiting_trans_ack = False
        self.queue.extendleft(reversed(self.transitional_queue))
        self.transitional_queue.clear()

    # The token

    def expect_token_by(self, deadline: float) -> None:
        """Set the time at which the token counts as lost, and stop corosync's optional heartbeat timer."""
        self.token_deadline = deadline
        self.heartbeat_deadline = inf

    def retransmit_at(self, deadline: float) -> None:
        """Set the time at which the last token sent is retransmitted; inf means never."""
        self.retransmit_deadline = deadline

    def keep_token(self, successor: NodeId, data: bytes) -> None:
        """Hold the encoded token `data` at this node instead of forwarding it, so that it can go to `successor` later.

        Also stop the optional timer that detects token loss early (corosync's `heartbeat_failures_allowed`).
        """
        self.token_copy = successor, data
        self.heartbeat_deadline = inf
