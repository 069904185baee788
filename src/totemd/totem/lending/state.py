"""The state of token lending: on an idle ring, the token goes directly to a node that wants to send."""

from collections.abc import Collection
from math import inf

from totemd.ids import NodeId
from totemd.wire.packets import Lap


class Lending:
    """The state of token lending: on an idle ring, the token goes directly to a node that wants to send.

    Each new ring resets this state, but keeps the set of nodes that are not directly reachable.
    """

    def __init__(self) -> None:
        # Until they respond again, they get the token through a normal rotation.
        self.unreached: set[NodeId] = set()
        """The nodes that seem unreachable from this one. An idle ring's token is not sent straight to them."""
        self.detours: frozenset[NodeId] = frozenset()
        """The members that do not answer unicast echoes. They get neither loans nor asks."""
        self.hurried_laps = 0
        self.loss_seen_at = -inf
        """When this node last noticed that a member was missing a message."""
        self.held = False
        """Whether the token has stopped rotating because the ring is idle, as far as this node knows."""
        self.parked = False
        """Whether this node, as the representative, is holding the token of an idle ring."""
        self.wanted = False
        """Whether this node has pending work that needs the token, such as queued packets."""
        self.hold_deadline = inf
        self.reset()

    def check(self, *, operational: bool, representative: bool) -> None:
        """Assert that this node's record of who holds the token is consistent.

        `operational` says whether the ring is in the OPERATIONAL state. `representative` says whether this node is the
        ring's representative. Do not call this while an event, such as a packet or a timeout, is being handled.
        """
        assert not (self.parked and (self.holding or self.lent)), "the token is in two places"
        assert representative or not (self.parked or self.lent), "the token rests away from the representative"
        assert not (representative and self.holding), "the representative has borrowed its own token"
        assert operational or not (self.parked or self.holding or self.lent), "the token rests while a ring forms"

    def reset(self, *, in_ring: bool = False) -> None:
        """Forget who holds or wants the token. Called when a ring ends or begins.

        `in_ring` says whether token lending is available in the new ring. Lending passes an idle token directly to a
        sender, and needs the support of every member.
        """
        self.in_ring = in_ring
        """Whether every member supports token lending, in which an idle ring's token goes straight to a sender."""
        self.called = False
        """Whether the representative has announced that it will hold the token, so that senders must ask for it."""
        self.cancelled = False
        """Whether a member has asked for the token to keep rotating (a hold cancel). Cleared on each rotation."""
        # The token that rests here or, at the representative, the token that it has lent out
        self.holding = False
        """Whether this node has borrowed the token of an idle ring in order to send.

        Never true on the representative, which is the lender.
        """
        self.lent = False
        """Whether this node, as the representative, has lent the token to a sender and awaits its return."""
        self.restable = False
        """Whether the representative may lend the token that it is holding to a node that wants to send.

        It may not if the token carries retransmit requests.
        """
        self.seq = 0
        """The token's seq (highest message number), tracked here while the token is not rotating."""
        self.base = 0
        """The sequence number up to which all members are known to have received every message."""
        self.kept_at = inf
        """When the representative began to hold the token because the ring was idle."""
        self.visited_at = inf
        """When the rotating token last arrived at this node."""
        self.bytes_at_visit = 0
        """The running total of message bytes in this ring, as of the token's last regular visit to this node."""
        self.rest_end = inf
        """The time by which the token, held while the ring is idle, must start rotating again."""
        self.lap_due = Lap.NONE
        """What a held token must do next: stay where it is (NONE), rotate once (ONE) or keep rotating (BUSY)."""
        self.target = 0
        self.aru = 0
        self.aru_addr = 0
        self.backlog = 0
        self.fcc = 0
        self.retrans_flg = 0
        # Loan requests
        self.asks: dict[NodeId, int] = {}
        """The nodes that have asked for the idle ring's token, each mapped to the last `token_seq` that it saw."""
        self.holder = 0
        """The node believed to hold the token while the token is not rotating."""
        self.last_waiting = 0
        """The id of the last node in the queue to borrow the token, as of when this node passed the token on.

        It is reset to 0 when that node sends a message.
        """
        self.ask_deadline = inf
        self.asks_sent = 0
        # The most recent loan sent by this node
        self.loan_out = False
        """Whether this node has passed the token out of ring order and does not know yet that it arrived."""
        self.given_to = 0
        self.given_seq = 0
        self.given_token_seq = 0
        # The representative's view of the last rotation
        self.favourite = 0
        """The id of the only node that has sent messages recently, or 0.

        When the ring is idle, the token is lent to that node without waiting for a request.
        """
        self.lap_base = 0
        """The token's seq (highest message number) at the start of the latest token rotation."""
        self.lap_token_seq = 0
        self.senders: set[NodeId] = set()
        """The nodes that have multicast a message since the latest token rotation began."""
        self.busy_laps = 0
        """A countdown of token rotations, restarted by heavy traffic. At 0 the ring counts as idle."""
        self.safe_high = 0
        """The highest sequence number of any message in this ring that requires SAFE delivery."""
        self.safe_laps = 0
        """For how many consecutive token rotations all SAFE messages have been known to have reached all members."""

    def suspend(self) -> None:
        """Stop holding or requesting the token, because this node is forming a new ring or leaving."""
        self.held = self.parked = self.wanted = False
        self.hold_deadline = inf
        self.reset()

    def note_idleness(self, *, held: bool) -> None:
        """Record whether the ring has been idle long enough for the representative to hold the token."""
        self.held = held

    def note_traffic(self) -> None:
        """Cancel the token hold timer, because a new message shows that the ring is no longer idle."""
        self.hold_deadline = inf

    def note_safe(self, seq: int) -> None:
        """Record that message `seq` requires SAFE delivery, so that the token keeps rotating until all members can
        deliver it.
        """
        self.safe_high = max(self.safe_high, seq)

    def note_sender(self, nodeid: NodeId) -> None:
        """Record that node `nodeid` has multicast a message during the current token rotation."""
        self.senders.add(nodeid)

    def note_holder(self, nodeid: NodeId) -> None:
        """Assume that node `nodeid` now has the token, because it sent the newest message."""
        self.holder = nodeid
        if nodeid == self.last_waiting:
            self.last_waiting = 0

    def note_loss(self, now: float) -> None:
        """Record that a member is missing a message.

        Members can request retransmissions only while the token rotates. For the next LOSS_MEMORY_S seconds, the token
        is therefore held for less time than usual after a message is sent.
        """
        self.loss_seen_at = now

    @property
    def is_involved(self) -> bool:
        """Whether this node holds the idle ring's token, has just handed it over, or has asked for it."""
        return self.parked or self.holding or self.loan_out or self.ask_deadline != inf

    @property
    def ask_target(self) -> NodeId:
        """The node to which this node should send a request to borrow the token.

        On an idle ring, totemd stops the token's rotation and lends the token directly to nodes that ask to send.
        Borrowers form a queue, in which each passes the token to the next. A request therefore goes to the last node in
        the queue or, if the queue is empty, to the token's likely holder.
        """
        return self.last_waiting or self.holder

    def reconsider(self) -> None:
        """Schedule a check of whether this node may go on holding an idle ring's token.

        Call this after a configuration reload, because the new settings may require the token to rotate.
        """
        self.wanted = self.wanted or self.parked or self.holding

    def avoid(self, nodes: Collection[NodeId]) -> None:
        """Stop sending the token directly to `nodes`, which seem unreachable from this node.

        Those nodes still get the token when it rotates around the ring.
        """
        self.unreached.update(nodes)

    def set_detours(self, nodes: Collection[NodeId]) -> None:
        """Replace the set of members to which unicast is lost."""
        self.detours = frozenset(nodes)

    def note_reachable(self, nodeid: NodeId) -> None:
        """Remove node `nodeid` from the set of unreachable nodes, which may not borrow the token from this node.

        On an idle ring, totemd stops the token's rotation and lends the token directly to nodes that ask to send.
        """
        self.unreached.discard(nodeid)
