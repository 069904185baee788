"""The state of an idle ring's token while it is held or lent to a sender, with its invariants."""

from collections.abc import Collection
from math import inf

from totemd.ids import NodeId
from totemd.wire.packets import Lap


class Lending:
    """The token of an idle ring, its holder and the requests to borrow it. Only `unreached` outlives a ring."""

    def __init__(self) -> None:
        self.unreached: set[NodeId] = set()
        """Nodes to which the idle token is not lent directly; it makes a full rotation for them instead. They lost a
        lent token or stopped responding, and have not responded since."""
        self.hurried_laps = 0
        self.held = False
        """Whether the token has stopped rotating because the ring is idle, as far as this node knows."""
        self.parked = False
        """Whether this node, as the representative, is holding the token of an idle ring."""
        self.wanted = False
        """Whether this node has needed the token since it last used it."""
        self.hold_deadline = inf
        self.reset()

    def check(self, *, operational: bool, representative: bool) -> None:
        """Assert the invariants; they hold between any two inputs."""
        assert not (self.parked and (self.holding or self.lent)), "the token is in two places"
        assert representative or not (self.parked or self.lent), "the token rests away from the representative"
        assert not (representative and self.holding), "the representative has borrowed its own token"
        assert operational or not (self.parked or self.holding or self.lent), "the token rests while a ring forms"

    def reset(self, *, in_ring: bool = False) -> None:
        """Reset the token state when a ring ends or begins."""
        self.in_ring = in_ring
        """Whether all members support passing the idle token directly to a node that wants to send."""
        self.called = False
        """Whether the representative has announced that it holds the token after the latest rotation, so that
        senders must request it.
        """
        self.cancelled = False
        """Whether a node has requested one more token rotation since the current or most recent one began."""
        # The token that rests here or, at the representative, the token that it has lent out
        self.holding = False
        """Whether this node holds the token on loan."""
        self.lent = False
        """Whether this node, as the representative, has lent the idle token to another member."""
        self.restable = False
        """Whether the parked token has no retransmit requests, so that it can be rebuilt from its saved header
        fields."""
        self.seq = 0
        """The highest message number (seq) of the token while it is held or lent."""
        self.base = 0
        """The highest sequence number up to which a rotation has confirmed that all members have every message."""
        self.kept_at = inf
        """When the representative parked the token."""
        self.rest_end = inf
        """When the token has to rotate again."""
        self.lap_due = Lap.NONE
        """Whether the token must rotate as soon as possible."""
        self.target = 0
        self.aru = 0
        self.aru_addr = 0
        self.backlog = 0
        self.fcc = 0
        self.retrans_flg = 0
        # Loan requests
        self.asks: dict[NodeId, int] = {}
        """The nodes that have asked this node to lend them the token, each with the token_seq of the last visit that it
        saw."""
        self.holder = 0
        """The node that holds the idle token, as far as this node knows."""
        self.ask_deadline = inf
        self.asks_sent = 0
        # The most recent loan sent by this node
        self.loan_out = False
        """Whether this node has sent the idle token directly to another node, and has no confirmation of its arrival
        yet."""
        self.given_to = 0
        self.given_seq = 0
        self.given_token_seq = 0
        # The representative's view of the last rotation
        self.favourite = 0
        """The only node that has sent since the previous rotation. It is lent the idle token without asking."""
        self.lap_base = 0
        """The token's seq at the start of the rotation."""
        self.lap_token_seq = 0
        self.senders: set[NodeId] = set()
        """The nodes that have multicast since the start of the rotation."""
        self.busy_laps = 0
        """Rotations left before the representative may hold the token again, after several nodes wanted to send."""
        self.safe_high = 0
        """The highest number of a SAFE message."""
        self.safe_laps = 0
        """Rotations since all SAFE messages were confirmed to have reached every member."""

    def suspend(self) -> None:
        """Discard the resting or borrowed token, because this node is forming a new ring or has left."""
        self.held = self.parked = self.wanted = False
        self.hold_deadline = inf
        self.reset()

    def note_idleness(self, *, held: bool) -> None:
        """Record whether the ring has been idle long enough for the representative to hold the token."""
        self.held = held

    def note_traffic(self) -> None:
        """Cancel the timer that ends the token's idle period, because the token's seq shows that a new message was
        sent."""
        self.hold_deadline = inf

    def note_safe(self, seq: int) -> None:
        """Record a SAFE message: the token has to rotate until it is safe everywhere."""
        self.safe_high = max(self.safe_high, seq)

    def note_sender(self, nodeid: NodeId) -> None:
        """Record that a node has multicast in this rotation."""
        self.senders.add(nodeid)

    def note_holder(self, nodeid: NodeId) -> None:
        """Record the sender of the newest message as the token holder."""
        self.holder = nodeid

    def reconsider(self) -> None:
        """Schedule a new decision on whether to use, lend or rotate a token that rests here, after a configuration
        change."""
        self.wanted = self.wanted or self.parked or self.holding

    def avoid(self, nodes: Collection[NodeId]) -> None:
        """Stop lending the idle token directly to these nodes, because it may be lost on the way."""
        self.unreached.update(nodes)

    def note_reachable(self, nodeid: NodeId) -> None:
        """Allow the idle token to be lent directly to node `nodeid`, which has been found reachable."""
        self.unreached.discard(nodeid)
