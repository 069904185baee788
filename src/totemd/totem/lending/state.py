"""State for token lending: an idle ring's token stops rotating and is passed directly to a node that wants to send."""

from collections.abc import Collection
from math import inf

from totemd.ids import NodeId
from totemd.wire.packets import Lap


class Lending:
    """The state of token lending, in which an idle ring's token is passed directly to a node that wants to send.

    It is reset for each new ring, except for the set of nodes that cannot be reached directly.
    """

    def __init__(self) -> None:
        # Until they respond again, they get the token through a normal rotation.
        self.unreached: set[NodeId] = set()
        """The nodes to which this node must not pass the token out of ring order, because the path seems broken."""
        self.hurried_laps = 0
        self.held = False
        """Whether the token has stopped rotating because the ring is idle, as far as this node knows."""
        self.parked = False
        """Whether this node, as the representative, is holding the token of an idle ring."""
        self.wanted = False
        """Whether this node has pending work that needs the token, such as queued packets."""
        self.hold_deadline = inf
        self.reset()

    def check(self, *, operational: bool, representative: bool) -> None:
        """Assert the invariants of the token lending state, which must hold after every packet or timer."""
        assert not (self.parked and (self.holding or self.lent)), "the token is in two places"
        assert representative or not (self.parked or self.lent), "the token rests away from the representative"
        assert not (representative and self.holding), "the representative has borrowed its own token"
        assert operational or not (self.parked or self.holding or self.lent), "the token rests while a ring forms"

    def reset(self, *, in_ring: bool = False) -> None:
        """Reset the token state when a ring ends or begins."""
        self.in_ring = in_ring
        """Whether all members support passing the token of an idle ring directly to a node that wants to send."""
        self.called = False
        """Whether the representative has announced that the token stops rotating, so that a node must ask for it to
        send.
        """
        self.cancelled = False
        """Whether a node has cancelled the token hold since the last rotation began, so that the token must rotate
        again.
        """
        # The token that rests here or, at the representative, the token that it has lent out
        self.holding = False
        """Whether this node currently has the token, borrowed from the representative in order to send."""
        self.lent = False
        """Whether this node, as the representative of an idle ring, has lent the token to a member that wants to
        send.
        """
        self.restable = False
        """Whether the token held by the representative has no retransmit requests. Only such a token can be lent to
        a sender.
        """
        self.seq = 0
        """The token's seq (highest message number), tracked here while the token is not rotating."""
        self.base = 0
        """The sequence number up to which all members are known to have received every message."""
        self.kept_at = inf
        """When the representative began to hold the token because the ring was idle."""
        self.rest_end = inf
        """The time by which the token, held while the ring is idle, must start rotating again."""
        self.lap_due = Lap.NONE
        """Whether the stopped token of an idle ring must rotate again now: no (NONE), once (ONE) or continuously
        (BUSY).
        """
        self.target = 0
        self.aru = 0
        self.aru_addr = 0
        self.backlog = 0
        self.fcc = 0
        self.retrans_flg = 0
        # Loan requests
        self.asks: dict[NodeId, int] = {}
        """The pending requests to borrow the token: for each requesting node, the token_seq of the last token that
        it saw.
        """
        self.holder = 0
        """The node believed to hold the token while the token is not rotating."""
        self.ask_deadline = inf
        self.asks_sent = 0
        # The most recent loan sent by this node
        self.loan_out = False
        """Whether this node has sent the token directly to a node, out of ring order, and still awaits proof of its
        arrival.
        """
        self.given_to = 0
        self.given_seq = 0
        self.given_token_seq = 0
        # The representative's view of the last rotation
        self.favourite = 0
        """The node to which the token is lent in advance because it was the only recent sender; 0 if none."""
        self.lap_base = 0
        """The token's seq (highest message number) at the start of the latest token rotation."""
        self.lap_token_seq = 0
        self.senders: set[NodeId] = set()
        """The nodes that have multicast a message since the latest token rotation began."""
        self.busy_laps = 0
        """Number of low-traffic token rotations still needed before the ring counts as idle and the token may stop
        rotating.
        """
        self.safe_high = 0
        """The highest sequence number of any message in this ring that requires SAFE delivery."""
        self.safe_laps = 0
        """Number of token rotations since all messages that require SAFE delivery were confirmed as received by
        every member.
        """

    def suspend(self) -> None:
        """Discard any token that this node holds or has borrowed, because it is forming a new ring or has left."""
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

    def reconsider(self) -> None:
        """After a configuration reload, make this node decide again whether to keep holding an idle ring's token."""
        self.wanted = self.wanted or self.parked or self.holding

    def avoid(self, nodes: Collection[NodeId]) -> None:
        """Stop sending the token directly (out of ring order) to `nodes`, because the network path to them seems
        broken.
        """
        self.unreached.update(nodes)

    def note_reachable(self, nodeid: NodeId) -> None:
        """Allow sending the token directly (out of ring order) to node `nodeid` again, because that node has
        responded.
        """
        self.unreached.discard(nodeid)
