"""The variables of the resting and the lent token, with their invariants."""

from collections.abc import Collection
from math import inf

from totemd.ids import NodeId
from totemd.wire.packets import Lap


class Lending:
    """The resting token, who has it, and who wants it. Only `unreached` outlives a ring."""

    def __init__(self) -> None:
        self.unreached: set[NodeId] = set()
        """Nodes that have lost a loan or stopped answering, and have not answered since. Rotations serve them."""
        self.hurried_laps = 0
        self.held = False
        """Whether the token of an idle ring rests, as far as this node knows."""
        self.parked = False
        """Whether it rests here, at the representative."""
        self.wanted = False
        """Whether something here has asked for the token since it was last used."""
        self.hold_deadline = inf
        self.reset()

    def check(self, *, operational: bool, representative: bool) -> None:
        """Assert the invariants; they hold between any two inputs."""
        assert not (self.parked and (self.holding or self.lent)), "the token is in two places"
        assert representative or not (self.parked or self.lent), "the token rests away from the representative"
        assert not (representative and self.holding), "the representative has borrowed its own token"
        assert operational or not (self.parked or self.holding or self.lent), "the token rests while a ring forms"

    def reset(self, *, in_ring: bool = False) -> None:
        """Forget the token: a ring ends, or begins."""
        self.in_ring = in_ring
        """Whether all members of the ring know how."""
        self.called = False
        """Whether the rotation that goes on, or went on last, is one after which the token rests: then ask for it."""
        self.cancelled = False
        """Whether somebody has asked for one more rotation since."""
        # The token that rests here, or with the representative what it gave away.
        self.holding = False
        """Whether the token is on loan here."""
        self.lent = False
        """Whether this representative has given its resting token away."""
        self.restable = False
        """Whether the parked token asks for nothing, so that it can be made anew."""
        self.seq = 0
        """The resting token's."""
        self.base = 0
        """Everybody has the messages up to here, as a rotation has shown."""
        self.kept_at = inf
        """When the representative parked the token."""
        self.rest_end = inf
        """When the token has to rotate again."""
        self.lap_due = Lap.NONE
        """Whether it has to rotate as soon as it can."""
        self.target = 0
        self.aru = 0
        self.aru_addr = 0
        self.backlog = 0
        self.fcc = 0
        self.retrans_flg = 0
        # Who wants it
        self.asks: dict[NodeId, int] = {}
        """Who has asked here, and the last visit of the token that each had seen."""
        self.holder = 0
        """Who has the resting token, as far as is known here."""
        self.ask_deadline = inf
        self.asks_sent = 0
        # What was given away last
        self.loan_out = False
        """Whether nothing shows yet that it arrived."""
        self.given_to = 0
        self.given_seq = 0
        self.given_token_seq = 0
        # The representative's view of the last rotation
        self.favourite = 0
        """Who alone has sent since the rotation before: it gets the resting token unasked."""
        self.lap_base = 0
        """The token's seq when it began."""
        self.lap_token_seq = 0
        self.senders: set[NodeId] = set()
        """Who has multicast since."""
        self.busy_laps = 0
        """How many rotations have to follow before the token may rest: several nodes wanted to send."""
        self.safe_high = 0
        """The highest number of a SAFE message."""
        self.safe_laps = 0
        """Rotations since all of them were shown to be everywhere."""

    def suspend(self) -> None:
        """Drop the token: the node gathers, or has left."""
        self.held = self.parked = self.wanted = False
        self.hold_deadline = inf
        self.reset()

    def note_idleness(self, *, held: bool) -> None:
        """Record whether the ring has been idle long enough for the token to rest."""
        self.held = held

    def note_traffic(self) -> None:
        """Stop the rest timer: the token has shown a new message."""
        self.hold_deadline = inf

    def note_safe(self, seq: int) -> None:
        """Record a SAFE message: the token has to rotate until it is safe everywhere."""
        self.safe_high = max(self.safe_high, seq)

    def note_sender(self, nodeid: NodeId) -> None:
        """Record that a node has multicast in this rotation."""
        self.senders.add(nodeid)

    def note_holder(self, nodeid: NodeId) -> None:
        """Record who has sent the newest message, and so had the token."""
        self.holder = nodeid

    def reconsider(self) -> None:
        """Decide again what to do with a token that rests here: the configuration has changed."""
        self.wanted = self.wanted or self.parked or self.holding

    def avoid(self, nodes: Collection[NodeId]) -> None:
        """Stop lending to these nodes."""
        self.unreached.update(nodes)

    def is_reachable(self, nodeid: NodeId) -> None:
        """Lend to this node again."""
        self.unreached.discard(nodeid)
