"""Checks of the ring ids and the transitional and regular configurations that nodes delivered in a test run."""

from collections.abc import Iterator

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IncarnationLog, IndexedHistory
from simulator.history import Configured, Limits
from totemd.ids import NodeId, RingId
from totemd.totem.api import MembershipKind

TRANSITIONAL = MembershipKind.TRANSITIONAL


def transitional_first(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that each membership change is delivered as a transitional configuration and then a regular one."""
    # Both must have the same ring id, and include the node that installs them. The transitional members must come from
    # the previous regular configuration. Every regular member must be reported as staying or joining. A recording of a
    # daemon that was already running may begin with a regular configuration.
    for story in chronicle.stories.values():
        yield from _check_alternation(story)


def _check_alternation(story: IncarnationLog) -> Iterator[Finding]:
    regular: Configured | None = None
    transitional: Configured | None = None
    first = True
    for event in story.events:
        if not isinstance(event, Configured):
            continue
        where = f"{story.node_label}, ring {event.ring}"
        if event.kind is TRANSITIONAL:
            if transitional is not None:
                yield f"{where}: two transitional configurations in a row", event.time
            yield from ((f"{where}, transitional: {text}", event.time) for text in _wrong_transition(event, regular))
            transitional = event
        else:
            if transitional is None and not first:
                yield f"{where}: no transitional configuration before the regular one", event.time
            yield from ((f"{where}: {text}", event.time) for text in _wrong_regular(event, transitional))
            regular, transitional = event, None
        first = False


def _wrong_transition(event: Configured, regular: Configured | None) -> Iterator[str]:
    if event.joined:
        yield f"nodes {event.joined} are reported as joined, but none may join a transitional configuration"
    if regular is not None:
        if not set(event.members) <= set(regular.members):
            yield f"the transitional members {event.members} are not a subset of the previous members {regular.members}"
        if set(event.left) != set(regular.members) - set(event.members):
            yield (
                f"nodes {event.left} are reported as having left, "
                f"but the members changed from {regular.members} to {event.members}"
            )
        if event.node not in event.members:
            yield f"the node itself is missing from the members {event.members} that it reported"


def _wrong_regular(event: Configured, transitional: Configured | None) -> Iterator[str]:
    if event.node not in event.members:
        yield f"the node itself is missing from the members {event.members} that it reported"
    if event.members and event.ring.rep != min(event.members):
        yield f"the representative is not the lowest node id among the members {event.members}"
    if transitional is None:
        return
    if transitional.ring != event.ring:
        yield (
            f"the regular configuration has ring id {event.ring}, "
            f"but the transitional configuration before it has ring id {transitional.ring}"
        )
    if not set(transitional.members) <= set(event.members):
        yield f"the transitional members {transitional.members} are not all among the new members {event.members}"
    if event.left or set(event.joined) != set(event.members) - set(transitional.members):
        yield (
            f"nodes {event.joined} are reported as joined and {event.left} as having left, "
            f"but the members changed from {transitional.members} to {event.members}"
        )


def transitional_members(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that the members of a transitional configuration agree on its member list and come from one old ring."""
    # The old ring is checked only for the members that go on to install the new ring.
    for spans in chronicle.by_ring.values():
        transitions: dict[RingId, Configured] = {}
        came: dict[RingId, dict[NodeId, RingId | None]] = {}
        for span in spans:
            transition, following = span.transition, span.following
            if transition is not None and following is not None and transition.ring == following.ring:
                other = transitions.setdefault(following.ring, transition)
                if other.members != transition.members:
                    text = (
                        f"the transitional members from ring {span.ring} to {following.ring} differ: {other.members} "
                        f"on node {other.node}, {transition.members} on node {transition.node}"
                    )
                    yield text, transition.time
        for ring, transition in transitions.items():
            if ring not in came:
                came[ring] = _previous_rings(chronicle, ring)
            for nodeid in transition.members:
                origin = came[ring].get(nodeid, spans[0].ring)
                if origin != spans[0].ring:
                    text = (
                        f"node {nodeid} is in the transitional configuration between rings {spans[0].ring} "
                        f"and {ring}, but its previous ring was {origin}"
                    )
                    yield text, transition.time


def _previous_rings(chronicle: IndexedHistory, ring: RingId) -> dict[NodeId, RingId | None]:
    """Map each node that installed `ring` to the ring that it came from, or to None if it had just started.

    A node is omitted if the recorded events do not tell.
    """
    result: dict[NodeId, RingId | None] = {}
    for span in chronicle.by_ring.get(ring, ()):
        if span.seen_to_form:
            before = span.story.spans[span.index - 1]
            if before.ring is not None or before.story.started is not None:
                result[span.story.node] = before.ring
    return result


def ring_ids_grow(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that each node's ring sequence numbers always increase, even across restarts."""
    # To rule out the reuse of a ring id, the number on disk at startup must be at least that of the node's last ring.
    for nodeid, stories in chronicle.by_node.items():
        last: RingId | None = None
        for story in stories:
            if story.life in limits.new_disks:
                last = None
            stored = story.started.stored_ring_seq if story.started is not None else None
            if last is not None and stored is not None and stored < last.seq:
                text = f"node {nodeid} restarted with the stored ring number {stored:x}, below its last ring {last}"
                yield text, story.begin
            for span in story.spans:
                if span.configured is None:
                    continue
                if last is not None and span.configured.ring.seq <= last.seq:
                    text = (
                        f"{story.node_label}: the ring number did not increase from ring {last} to "
                        f"{span.configured.ring}"
                    )
                    yield text, span.configured.time
                last = span.configured.ring


def one_membership(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that all nodes agree on each ring's members, and that no node reuses a ring id after a restart."""
    for ring, spans in chronicle.by_ring.items():
        first = spans[0].configured
        assert first is not None
        lives: dict[NodeId, int] = {}
        for span in spans:
            event = span.configured
            assert event is not None
            if event.members != first.members:
                text = (
                    f"the nodes disagree on the membership: ring {ring} has members {first.members} on node "
                    f"{first.node}, but {event.members} on node {event.node}"
                )
                yield text, event.time
            if lives.setdefault(event.node, event.life) != event.life:
                text = (
                    f"node {event.node} installed ring {ring} twice, in incarnations {lives[event.node]} and "
                    f"{event.life}"
                )
                yield text, event.time
