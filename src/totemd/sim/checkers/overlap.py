"""Checks that a node stops claiming quorum before other nodes claim it for a membership without that node."""

from collections.abc import Iterator
from math import inf

from totemd.sim.checkers.checker import Finding
from totemd.sim.checkers.chronicle import IndexedHistory
from totemd.sim.history import Ended, Exemption, LifeId, Limits, QuorumChanged


def no_overlap(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that no node claims quorum while another node claims it for a membership that lacks the first.

    A merge is not an overlap: a newcomer may claim quorum for the new ring while a member of that ring still claims it
    for the previous one. Needs `limits.leases`; the weaker `quorum.one_quorate` holds without leases.
    """
    if not limits.leases or limits.quorum_gives_up:
        return
    exemptions = sorted(limits.exemptions, key=lambda exemption: exemption.time)
    for one, other, until in _simultaneous_claims(chronicle):
        stale, current = (one, other) if _supersedes(other, one) else (other, one)
        if not _supersedes(current, stale):
            continue
        time = _first_unexcused(stale, current, exemptions)
        if time < until:
            duration = "until the end" if until == inf else f"for {until - time:.3f} s"
            text = f"node {stale.node} claims quorum for {stale.members} while node {current.node} claims it for "
            yield f"{text}{current.members}, {duration}", time


def _supersedes(claim: QuorumChanged, other: QuorumChanged) -> bool:
    """Return whether quorum `claim` replaces `other`: it excludes the node that made `other`, and
    its ring is not older."""
    return other.node not in claim.members and claim.ring.seq >= other.ring.seq


def _simultaneous_claims(chronicle: IndexedHistory) -> Iterator[tuple[QuorumChanged, QuorumChanged, float]]:
    """Yield each pair of quorum claims that were in force at the same time, with the time at which
    the first one ended."""
    claims: dict[LifeId, QuorumChanged] = {}
    for event in chronicle.history:
        if isinstance(event, QuorumChanged | Ended):
            ended = claims.pop(event.life, None)
            if ended is not None:
                yield from ((ended, other, event.time) for other in claims.values())
            if isinstance(event, QuorumChanged) and event.quorate:
                claims[event.life] = event
    while claims:
        _, last = claims.popitem()
        yield from ((last, other, inf) for other in claims.values())


def _first_unexcused(stale: QuorumChanged, current: QuorumChanged, exemptions: list[Exemption]) -> float:
    time = max(stale.time, current.time)
    for exemption in exemptions:
        concerned = current.members if exemption.as_grantor else (stale.node, current.node)
        if exemption.node in concerned and exemption.time <= time:
            time = max(time, exemption.until)
    return time
