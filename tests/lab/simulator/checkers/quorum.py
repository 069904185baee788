"""Checkers for quorum: no split brain, and a quorum state that follows from the votes."""

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IndexedHistory, Span
from simulator.history import Ended, LifeId, Limits, QuorumChanged, Synchronized
from totemd.ids import NodeId, RingId


def one_quorate(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that there is no split brain, in which two independent rings are quorate at the same time.

    The check is skipped if a quorum option allows split brain.
    """
    # Two rings are not independent if members moved from one to the other, possibly via further rings or restarts. A
    # node in the older ring has then merely not yet learned of the change. Rings whose installation was not recorded
    # are skipped.
    if limits.quorum_gives_up:
        return
    ancestry = _Ancestry(chronicle)
    claims: dict[LifeId, QuorumChanged] = {}
    for event in chronicle.history:
        if isinstance(event, Ended):
            claims.pop(event.life, None)
        elif isinstance(event, QuorumChanged):
            claims.pop(event.life, None)
            if not event.quorate:
                continue
            for other in claims.values():
                if not ancestry.related(other.ring, event.ring):
                    text = (
                        f"split brain: node {event.node} is quorate in ring {event.ring} of {event.members}, and so "
                        f"is node {other.node} in ring {other.ring} of {other.members}"
                    )
                    yield text, event.time
                    break
            claims[event.life] = event


class _Ancestry:
    """A graph of which rings led to which. It has an edge from ring A to ring B if some node moved from A to B."""

    def __init__(self, chronicle: IndexedHistory) -> None:
        self._next: defaultdict[RingId, set[RingId]] = defaultdict(set)
        self._rings = chronicle.by_ring.keys()
        self._known: dict[tuple[RingId, RingId], bool] = {}
        for stories in chronicle.by_node.values():
            rings = [span.ring for story in stories for span in story.spans if span.ring is not None]
            for one, two in pairwise(rings):
                self._next[one].add(two)

    def related(self, one: RingId, two: RingId) -> bool:
        """Return whether two rings are the same, or one led to the other through membership changes.

        Also return True if either ring is missing from the recorded history.
        """
        if one == two or not (one in self._rings and two in self._rings):
            return True
        earlier, later = (one, two) if one.seq <= two.seq else (two, one)
        key = earlier, later
        if key not in self._known:
            self._known[key] = self._leads_to(earlier, later)
        return self._known[key]

    def _leads_to(self, earlier: RingId, later: RingId) -> bool:
        seen = {earlier}
        waiting = [earlier]
        while waiting:
            for ring in self._next[waiting.pop()]:
                if ring == later:
                    return True
                if ring not in seen and ring.seq < later.seq:
                    seen.add(ring)
                    waiting.append(ring)
        return False


def verdict_in_ring(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that each member of a synchronized ring has reported a quorum state with that ring's id and members."""
    # A history without any quorum report is skipped: the cluster has no quorum provider, or quorum was not recorded.
    voting = any(isinstance(event, QuorumChanged) for event in chronicle.history)
    for story in chronicle.stories.values() if voting else ():
        for span in story.spans:
            if span.configured is None or not span.seen_to_form:
                continue
            ring: RingId | None = None
            for event in span.events:
                if isinstance(event, QuorumChanged):
                    ring = event.ring
                    if event.ring != span.ring:
                        text = (
                            f"{story.node_label} reported a quorum state for the wrong ring: for {event.ring} "
                            f"while it was in ring {span.ring}"
                        )
                        yield text, event.time
                    elif _sorted(event.members) != span.configured.members:
                        text = (
                            f"{story.node_label} reported a quorum state for ring {event.ring} "
                            f"with members {event.members}, expected {span.configured.members}"
                        )
                        yield text, event.time
                elif isinstance(event, Synchronized) and ring is None:
                    yield (
                        f"{story.node_label} synchronized ring {span.ring} without reporting a quorum state",
                        event.time,
                    )


def verdict_by_votes(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that a ring is quorate if and only if it has more than half of all votes.

    The check is skipped if the votes change during the test run.
    """
    # A ring with enough votes has `limits.quorum_wait_s` after its synchronization to become quorate. If an option such
    # as two_node changes the majority rule, only rings that have all votes are checked.
    total = sum(limits.votes)
    for story in chronicle.stories.values() if total else ():
        for span in story.spans:
            if span.configured is None:
                continue
            present = sum(limits.votes[nodeid - 1] for nodeid in span.configured.members)
            if present < total and not limits.majority_decides:
                continue
            claims = [event.time for event in span.events if isinstance(event, QuorumChanged) and event.quorate]
            if 2 * present <= total:
                if claims:
                    yield (
                        f"{story} is wrongly quorate in ring {span.ring} with only {present} of {total} votes",
                        claims[0],
                    )
            elif (due := _quorum_due(chronicle, span, limits)) is not None and not (claims and claims[0] <= due):
                yield f"{story} failed to gain quorum in ring {span.ring} despite {present} of {total} votes", due


def _quorum_due(chronicle: IndexedHistory, span: Span, limits: Limits) -> float | None:
    """Return the deadline by which a node must report quorum after joining a ring.

    `span` holds the node's events in that ring, which must have enough votes for quorum. Return None if no deadline
    applies, for example because the ring ended too soon or a member had a fault.
    """
    # None applies if the ring never completed synchronization, or ended too soon. Nor does one apply if a member
    # stalled or had network faults, which can delay quorum; `healthy_majority` checks that case.
    begin = next((event.time for event in span.events if isinstance(event, Synchronized)), None)
    if begin is None or span.configured is None:
        return None
    due, members = begin + limits.quorum_wait_s, span.configured.members
    spans = chronicle.by_ring[span.configured.ring]
    end = min((each.transition or each.following or each.story.ended or chronicle.history[-1]).time for each in spans)
    stalled = any(each.node in members and each.time <= due and begin <= each.until for each in limits.exemptions)
    blocked = any(nodeid in members and since <= due and begin <= until for nodeid, since, until in limits.impaired)
    return None if end < due or stalled or blocked else due


def _sorted(members: tuple[NodeId, ...]) -> tuple[NodeId, ...]:
    return tuple(sorted(members))
