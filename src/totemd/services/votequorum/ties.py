"""What totemd nodes know about the tie breaker, and how they merge it (protocol/, [VQ-20] to [VQ-23]).

A ring may change the rule for quorum only if it has quorum by every rule that may be in force. Each member first stores
the new rule as *proposed*, and it is *settled* when all have done so. Any later ring that has quorum by an older rule
thus has a member that knows the newer one.
"""

from collections.abc import Collection, Iterable
from struct import Struct, error
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.record import record

PROPOSED_MAX: Final = 4
"""More proposals than this are replaced by one that is at least as strict as all of them."""
VOTERS_MAX: Final = 64
"""last_man_standing narrows a rule to at most this many nodes, so that the state fits into the member record."""

_NOBODY: Final = 0
_HEAD: Final = Struct("<BB")
_RULE: Final = Struct("<QIIB")


@record
class Rule:
    """Quorum takes more than half of the votes, or half of them and the node `breaker`."""

    epoch: tuple[int, int]
    """The number of the ring that proposed the rule, and of the proposal in that ring."""
    breaker: NodeId
    voters: tuple[NodeId, ...] = ()
    """The only nodes that count, with one vote each, after last_man_standing has given up the rest. Empty: all."""

    def says_the_same(self, other: Rule) -> bool:
        return (self.breaker, self.voters) == (other.breaker, other.voters)

    def is_met(self, present: Collection[NodeId], votes: int, all_votes: int) -> bool:
        """Return whether the nodes `present`, which have `votes` of `all_votes`, have quorum by this rule."""
        if self.voters and votes < all_votes:
            votes, all_votes = sum(nodeid in present for nodeid in self.voters), len(self.voters)
        return 2 * votes > all_votes or (2 * votes == all_votes and self.breaker in present)


@record
class Ties:
    """The newest rule known to be settled, and the later ones that may be settled elsewhere."""

    settled: Rule = Rule((0, 0), _NOBODY)
    proposed: tuple[Rule, ...] = ()
    has_had_majority: bool = False
    """Whether this node, or one that it has met, had a majority under `settled` since it started. It is not stored."""

    @property
    def rules(self) -> tuple[Rule, ...]:
        return self.settled, *self.proposed


def merge(states: Iterable[Ties]) -> Ties:
    """Return what the holders of `states` know together. The order does not matter."""
    states = tuple(states)
    settled = max((state.settled for state in states), key=_order)
    later = sorted((rule for state in states for rule in state.proposed if rule.epoch > settled.epoch), key=_order)
    proposed = sorted({(rule.breaker, rule.voters): rule for rule in later}.values(), key=_order)
    if len(proposed) > PROPOSED_MAX:
        proposed = [Rule(proposed[-1].epoch, _NOBODY, (_NOBODY,) if any(rule.voters for rule in proposed) else ())]
    return Ties(settled, tuple(proposed), any(state.has_had_majority for state in states if state.settled == settled))


def _order(rule: Rule) -> tuple[tuple[int, int], NodeId, tuple[NodeId, ...]]:
    return rule.epoch, rule.breaker, rule.voters


def encode_rule(rule: Rule) -> bytes:
    voters = Struct(f"<{len(rule.voters)}I").pack(*rule.voters)
    return _RULE.pack(*rule.epoch, rule.breaker, len(rule.voters)) + voters


def encode_ties(ties: Ties) -> bytes:
    """Encode the state for the member record or the state file."""
    return _HEAD.pack(ties.has_had_majority, len(ties.proposed)) + b"".join(map(encode_rule, ties.rules))


def decode_ties(data: bytes) -> Ties:
    """Decode the state, ignoring trailing bytes. Raise BadPacket if it is malformed."""
    rules, at = [], _HEAD.size
    try:
        flags, proposed = _HEAD.unpack_from(data)
        for _ in range(1 + proposed):
            ring_seq, number, breaker, count = _RULE.unpack_from(data, at)
            voters = Struct(f"<{count}I")
            rules.append(Rule((ring_seq, number), breaker, voters.unpack_from(data, at + _RULE.size)))
            at += _RULE.size + voters.size
    except error:
        raise BadPacket("tie breaker state truncated", f"{len(data)} bytes") from None
    if proposed > PROPOSED_MAX or any(len(rule.voters) > VOTERS_MAX for rule in rules):
        raise BadPacket("tie breaker state too large", f"{len(data)} bytes")
    return Ties(rules[0], tuple(rules[1:]), bool(flags & 1))
