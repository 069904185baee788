"""State of the Totem membership protocol, such as a node's current phase and its saved ring number."""

from collections import deque
from enum import Enum
from math import inf
from typing import Final

from totemd.ids import NO_RING, NodeId, RingId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.effects import LastWill
from totemd.wire.packets import Join, Mcast

# No cluster reaches this number in practice.
RING_SEQ_USUAL: Final = 1 << 48
"""The value up to which a peer's ring sequence number is always believed.

Far higher numbers are rejected as corrupt if they are also far ahead of the highest that this node has seen.
"""

# Applies above RING_SEQ_USUAL. It keeps bad packets from exhausting the numbers: that would take 2**30 jumps.
RING_SEQ_STRIDE: Final = 1 << 32
"""The largest jump in the ring sequence number that one received packet may cause."""

RING_SEQ_MAX: Final = 1 << 62
"""The upper limit of ring sequence numbers. It is far above any legitimate value, and guards against overflow."""

RING_SEQ_MARGIN: Final = 1024
"""How far the ring sequence number on disk is set ahead of the one in use.

This allows about a hundred attempts to form a ring without waiting for a disk write.
"""


class State(Enum):
    """A node's membership state: one of Totem's four states, or LEFT once the node has left the ring for good."""

    OPERATIONAL = "operational"
    GATHER = "gather"
    COMMIT = "commit"
    RECOVERY = "recovery"
    LEFT = "left"


TRANSITIONS: Final = {
    State.OPERATIONAL: {State.GATHER, State.LEFT},
    State.GATHER: {State.GATHER, State.COMMIT, State.LEFT},
    State.COMMIT: {State.GATHER, State.RECOVERY, State.LEFT},
    State.RECOVERY: {State.GATHER, State.OPERATIONAL, State.LEFT},
    State.LEFT: set[State](),
}


class StoredRingSeq:
    """The ring sequence number saved on disk.

    The saved number is kept ahead of the current ring's number, so that a new ring rarely has to wait for a disk write.
    """

    def __init__(self, stored: int, margin: int) -> None:
        self.margin = margin
        """How many ring sequence numbers are reserved on disk in advance."""
        self.durable = stored
        """The ring sequence number that is safely on disk: after a crash, the stored number will be at least this
        high.
        """
        self.requested = stored
        """The ring number that will be on disk when the pending write completes."""


class Recovery:
    """The variables of Totem's RECOVERY state, for the most recent attempt to form a ring."""

    def __init__(self) -> None:
        # From the complete commit token
        self.commit_seq = 0
        """The token_seq with which this node forwarded the commit token the second time. Lower ones are duplicates."""
        self.timeouts: tuple[float, ...] = ()
        """The failure timeout (totem.silence) of each member of the ring being formed, in seconds.

        Empty if that ring will detect failures and count votes as corosync does.
        """
        self.withheld: tuple[NodeId, ...] = ()
        """Members whose votes the new ring must not count yet, because a node outside it may still be counting them."""
        self.largest_part: tuple[NodeId, ...] = ()
        """The largest set of members that come from the same old ring. In a merge, this is the biggest partition."""
        self.deliver_from: frozenset[NodeId] = frozenset()
        self.confirmed_up_to = 0
        """A transitional member has delivered the old messages up to this number, so all had the SAFE ones."""

        # This node's member record
        self.introduction = b""
        self.introducing: deque[bytes] = deque()
        """The packets with `introduction` that this node has yet to multicast."""

        # The old ring's messages
        self.submissions: deque[bytes] = deque()
        """This node's pending submissions of the old ring that it has yet to multicast."""
        self.left_behind: set[NodeId] = set()
        """The old members that were absent from an aborted recovery with submissions ([SEQ-19])."""
        self.queue: deque[Mcast] = deque()
        self.resent: set[int] = set()
        """Sequence numbers of the old ring's messages that any member has resent on the new ring."""

        # Token rotations until the installation
        self.originated = False
        self.install_seq = 0
        self.retrans_flg_count = 0
        self.set_retrans_flg = False
        self.rotation_counter = 0

    @property
    def unsent(self) -> int:
        return len(self.introducing) + len(self.queue) + len(self.submissions)


class Membership:
    """The variables of Totem's membership protocol, named as in the specification (protocol/).

    Deadline attributes are infinite while their timer is not running.
    """

    def __init__(self, me: NodeId, stored_ring_seq: int, ring_seq_margin: int) -> None:
        self.me = me
        self.state = State.OPERATIONAL
        self.cause = Cause(CauseKind.STARTED)
        # The installed ring. The +1 distinguishes a restarted node from its previous incarnation.
        self.ring = RingId(me, stored_ring_seq + 1)
        self.old_ring = NO_RING
        self.memb: tuple[NodeId, ...] = ()
        self.settled = True
        """Whether all members are known to have installed the current ring, because the token has since made a full
        rotation.
        """
        self.barred: frozenset[NodeId] = frozenset()
        """Current members that this node will leave out of the next ring, because they are no longer in the
        nodelist.
        """
        self.over: tuple[RingId, float] = NO_RING, 0.0
        """The previous ring's id, and the time until which delayed packets from that ring are ignored.

        Such packets would otherwise look like another ring to merge with.
        """
        self.newcomers: dict[NodeId, Cause] = {}
        """Nodes waiting to merge with this ring, each with the cause to report for that membership change.

        They wait until every member has installed the current ring.
        """
        # Gather. Sets that go on the wire are dict keys, to keep their order of arrival.
        self.proc: dict[NodeId, None] = {}
        self.failed: dict[NodeId, None] = {}
        self.consensus: set[NodeId] = set()
        self.latest_joins: dict[NodeId, Join] = {}
        """The latest join message from each node since this node last entered GATHER."""
        self.lacks_disk = False
        """Whether this node is leaving because it cannot write to its disk."""
        self.diskless_leavers: set[NodeId] = set()
        """The `leavers` that gave that reason."""
        self.leavers: set[NodeId] = set()
        self.crashed: set[NodeId] = set()
        """Nodes whose crash notice (last will) has arrived since the last ring was installed."""
        self.discovery_until = 0.0
        """The time until which a newly started node waits for peers before it forms a ring on its own."""
        self.waiting = False
        """Whether this node's join messages ask the other nodes to delay forming the new ring.

        The delay lasts until no excluded node can still be counting this node's vote towards its own quorum.
        """
        # A peer asks for that until a departed node's quorum lease has expired.
        self.waited_at = -inf
        """When a peer last asked to delay forming the new ring, by setting the flag JOIN_WAITS in its join message."""
        self.unilateral = False
        """Whether this node's failed set includes nodes whose failure no majority of the cluster has confirmed.

        Its join messages say so, which lets peers overrule it. It is reset when a ring is installed.
        """
        self.fresh = True
        """Whether this node has not yet shared a ring with any other node since its daemon started."""
        self.failed_to_receive = False
        self.failures_to_receive = 0
        # Information received from other nodes
        self.without_lease: set[NodeId] = set()
        """The nodes that detect failures and count votes as corosync does, without totemd's quorum leases.

        With leases, a member's vote expires unless it is renewed. A ring that includes any of these nodes does not use
        them. Such a node is recognized by the missing flag JOIN_LEASE in its latest join message.
        """
        self.join_ring_seqs: dict[NodeId, int] = {}
        """The ring number in each node's last join."""
        self.wills: dict[NodeId, int] = {}
        """Node -> ring sequence number in its latest will, the leave message sent on behalf of a crashed daemon."""
        self.farewells: dict[NodeId, tuple[int, float]] = {}
        """Node that has just left -> (ring sequence number of its leave message, expiry time).

        Until the entry expires, packets that the node sent before leaving are dropped.
        """
        self.installed_seqs: dict[NodeId, tuple[int, float]] = {}
        """Node -> (sequence number of a ring that it is known to have installed, expiry time).

        Until the entry expires, the node's joins with a lower number are dropped as stale.
        """
        # Information sent by this node
        self.nodelist = b""
        """The encoded nodelist that this node advertises to peers by appending it to its join messages."""
        # If peers heard this node, they would keep trying to form a ring with it.
        self.silent = False
        """Whether this node suppresses all its multicasts, to stay out of the ring while its MTU is too small."""
        self.will: LastWill | None = None
        """The leave message that a helper process will send if this daemon crashes."""
        # Ring numbers
        self.token_ring_seq = self.ring.seq
        self.refused_ring_seq = 0
        """The highest sequence number of a proposed ring that this node has rejected, e.g. because it disagreed with
        the member list.
        """
        self.stored = StoredRingSeq(stored_ring_seq, ring_seq_margin)
        self.storing = False
        """Whether the current ring's number is still waiting to be written to disk."""
        self.withheld_token: bytes | None = None
        """An encoded token that this node, as the only member of a new ring, has sent to itself; or None.

        The token is held here until the ring's sequence number has been written to disk.
        """
        # Commit and recovery
        self.saved = False
        """Whether the state of the last installed ring has been saved for recovery, which happens on first entering
        COMMIT."""
        self.new_memb: tuple[NodeId, ...] = ()
        self.trans: tuple[NodeId, ...] = ()
        self.commit_answer_s = inf
        """How long to wait before resending the commit token; inf to use the normal token retransmit timeout."""
        self.recovery = Recovery()
        self.received_flg = True
        # Timers
        self.join_deadline = inf
        self.consensus_deadline = inf
        self.merge_deadline = inf
        self.merge_detect_not_before = 0.0
        """The earliest time at which this representative sends its next merge detect."""

    def check(self) -> None:
        """Assert the invariants of the membership state, which must hold after every packet or timer."""
        assert self.failed.keys() <= self.proc.keys(), "a failed node is not in proc"
        assert len(self.proc) <= PROCESSOR_COUNT_MAX + 1, "proc grows without bound"
        assert not self.memb or self.me in self.memb, "this node is not in its own ring"
        assert self.old_ring.seq <= self.ring.seq <= self.token_ring_seq, "ring numbers go back"
        assert self.stored.durable <= self.stored.requested, "the disk holds a number that was not asked for"
        if self.state is State.OPERATIONAL and self.memb:
            assert self.memb == self.new_memb, "an operational ring has other members than were committed"
            assert not self.failed, "an operational ring has failed members"
            assert not self.saved, "an operational ring still refers to the previous one"
        elif self.state is State.GATHER:
            assert self.join_deadline != inf, "a node that gathers would not send its join again"
        elif self.state in (State.COMMIT, State.RECOVERY):
            assert self.saved, "the previous ring was not saved for recovery"
            assert self.me in self.new_memb, "this node tries a ring without itself"

    @property
    def is_representative(self) -> bool:
        """Whether this node is the ring's representative."""
        return self.ring.rep == self.me

    @property
    def has_left(self) -> bool:
        """Whether this node has left the ring for good."""
        # This can become true in the middle of delivery, when a delivered message makes the daemon shut down.
        return self.state is State.LEFT

    @property
    def join_ring_seq(self) -> int:
        """The ring sequence number that this node puts in its Totem join messages."""
        return max(self.ring.seq, self.refused_ring_seq)

    def is_credible(self, ring_seq: int) -> bool:
        """Return whether a peer's ring sequence number is low enough to be genuine rather than corrupt."""
        # Without this check, one packet with a huge number could use up all remaining ring numbers.
        return ring_seq < max(self.token_ring_seq, RING_SEQ_USUAL) + RING_SEQ_STRIDE

    def successor(self, members: tuple[NodeId, ...]) -> NodeId:
        """Return the member to which this node passes the token: the next higher node id, wrapping around to the
        lowest.
        """
        return members[(members.index(self.me) + 1) % len(members)]

    def change_state(self, state: State) -> None:
        """Enter membership state `state`. Raise AssertionError if the protocol does not allow that transition."""
        if state not in TRANSITIONS[self.state]:
            raise AssertionError(f"invalid membership state transition from {self.state.value} to {state.value}")
        self.state = state

    def stop(self) -> None:
        """Enter the final state LEFT, and stop the membership timers."""
        self.change_state(State.LEFT)
        self.withheld_token = None
        self.join_deadline = self.consensus_deadline = self.merge_deadline = inf

    def advertise_nodelist(self, nodelist: bytes) -> None:
        """Set the encoded nodelist that is appended to joins and merge detects. If it is empty, nothing is appended."""
        self.nodelist = nodelist

    def keep_silent(self, silent: bool) -> None:
        """Suppress all of this node's multicasts if `silent` is true; otherwise allow them again."""
        self.silent = silent

    def withhold_token(self, data: bytes) -> None:
        """Hold back a token addressed to this node until the ring number is on disk."""
        self.withheld_token = data

    def back_off_commit(self) -> float:
        """Double the commit token's retransmit timeout, and return the new value."""
        self.commit_answer_s *= 2
        return self.commit_answer_s

    def ring_is_idle(self, send_at: float) -> None:
        """Schedule a merge detect packet for `send_at` or later, so that other rings can discover this idle ring.

        Do nothing unless this node is the representative.
        """
        if self.merge_deadline == inf and self.ring.rep == self.me:
            self.merge_deadline = max(send_at, self.merge_detect_not_before)

    def ring_is_busy(self) -> None:
        """Cancel the scheduled merge detect packet, because other rings can discover a busy ring by its multicasts."""
        self.merge_deadline = inf

    def merge_detect_sent(self, until: float) -> None:
        """Record that a merge detect packet was sent. `until` is the earliest time for sending the next one."""
        self.merge_deadline, self.merge_detect_not_before = inf, until
