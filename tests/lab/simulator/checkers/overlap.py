"""Checks that a node stops claiming quorum before other nodes claim it for a membership without that node."""

from collections.abc import Iterator
from math import inf

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IndexedHistory
from simulator.history import Ended, Exemption, LifeId, Limits, QuorumChanged


def no_overlap(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check for split brain: a node must give up quorum before a ring that excludes the node becomes quorate.

    The check is skipped if the flag `limits.leases` is off, or if a configured quorum option allows split brain.
    """
    # Merges are allowed: a member of the new ring may briefly still claim quorum for its previous ring. Without leases,
    # only the weaker `quorum.one_quorate` applies.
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
            text = (
                f"split brain: node {stale.node} claims quorum for {stale.members} while node {current.node} claims "
                f"it for {current.members}, {duration}"
            )
            yield text, time


def _supersedes(claim: QuorumChanged, other: QuorumChanged) -> bool:
    """Return whether the quorum report `claim` makes the quorum report `other` outdated.

    This is so if `claim.ring` is at least as new as `other.ring` and does not include `other.node`.
    """
    return other.node not in claim.members and claim.ring.seq >= other.ring.seq


def _simultaneous_claims(chronicle: IndexedHistory) -> Iterator[tuple[QuorumChanged, QuorumChanged, float]]:
    """Yield each period of a test run in which two daemons were quorate at the same time.

    Each item holds the two events in which the daemons reported quorum, and the time at which the overlap ended. That
    time is infinite if the overlap lasted to the end of the run.
    """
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
