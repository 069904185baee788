"""Checks that a majority of healthy, connected nodes keeps quorum and delivers messages, whatever
happens to the rest."""

from collections import defaultdict
from collections.abc import Iterator
from heapq import merge
from math import ceil, inf

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IndexedHistory
from simulator.history import Configured, Ended, GroupChanged, Health, Limits, MessageId, QuorumChanged
from totemd.ids import NodeId, RingId
from totemd.totem.api import MembershipKind


def healthy_majority(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that healthy, connected nodes with a majority of the votes gain quorum, keep it and deliver messages.

    `limits` must say which nodes were healthy when (`health`), and how many votes each has (`votes`).
    """
    yield from _gains_quorum(chronicle, limits)
    yield from _keeps_quorum(chronicle, limits)
    yield from _makes_progress(chronicle, limits)


def _gains_quorum(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that when the healthy nodes have a majority of the votes, at least one of them gains quorum in time."""
    if not limits.majority_decides:
        return
    health, since = Health(0.0, frozenset(), 0.0), inf
    quorate: set[NodeId] = set()
    for event, _ in _with_majority(chronicle, limits):
        if event.time > (due := max(since + limits.grace_s, health.progress_from)):
            yield f"the healthy majority {tuple(sorted(health.nodes))} has had no quorum since {since:.1f} s", due
            return
        if isinstance(event, Health):
            health = event
        elif isinstance(event, QuorumChanged) and event.quorate:
            quorate.add(event.node)
        elif not isinstance(event, Configured):
            quorate.discard(event.node)
        waits = _is_majority(health.nodes, limits) and quorate.isdisjoint(health.nodes)
        since = min(since, event.time) if waits else inf


def _is_majority(nodes: frozenset[NodeId], limits: Limits) -> bool:
    return 2 * sum(limits.votes[nodeid - 1] for nodeid in nodes) > sum(limits.votes)


def _keeps_quorum(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that once a majority of healthy nodes is quorate in one ring, none of them loses quorum or is excluded."""
    for event, majority in _with_majority(chronicle, limits):
        if isinstance(event, Health | Ended) or event.node not in majority:
            continue
        healthy = tuple(sorted(majority))
        if isinstance(event, QuorumChanged):
            if not event.quorate:
                yield f"node {event.node} lost quorum, although it is in the healthy majority {healthy}", event.time
        elif event.kind is MembershipKind.REGULAR and (excluded := majority.difference(event.members)):
            missing = tuple(sorted(excluded))
            text = (
                f"healthy nodes were wrongly excluded: node {event.node} installed ring {event.ring} without nodes "
                f"{missing}, although nodes {healthy} are healthy, connected and hold a majority of the votes"
            )
            yield text, event.time


def _makes_progress(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that while the healthy nodes hold a majority, most of their messages arrive within `limits.delivery_s`."""
    # A message must reach all nodes of that majority, and a multicast that the daemon rejects counts as late. Messages
    # in the grace period after a fault are not counted.
    windows = [window for window in _windows(chronicle, limits) if window[1] < window[2] - limits.delivery_s]
    if not windows:
        return
    arrivals: defaultdict[MessageId, dict[NodeId, float]] = defaultdict(dict)
    for story in chronicle.stories.values():
        for delivered in story.delivered():
            arrivals[delivered.message][story.node] = delivered.time
    accepted = [message for story in chronicle.stories.values() for message in story.accepted]
    for majority, begin, end, formed_at in windows:
        last = end - limits.delivery_s
        receivers = majority & _group_members(chronicle, begin, end)
        attempts = [(time, True) for time, nodeid in limits.refusals if nodeid in majority] + [
            (one.time, any(arrivals[one.message].get(node, inf) > one.time + limits.delivery_s for node in receivers))
            for one in accepted
            if one.node in majority
        ]
        onset = _black_hole_onset([time for time, is_late in attempts if is_late], formed_at, limits)
        counted = [
            is_late for time, is_late in attempts if begin <= time <= last and not 0 <= time - onset < limits.grace_s
        ]
        late, total = sum(counted), len(counted)
        if late > ceil(limits.late_share * total):
            text = (
                f"{late} of {total} messages of the healthy majority {tuple(sorted(majority))} between {begin:.1f} "
                f"and {last:.1f} s were refused or took longer than {limits.delivery_s:g} s"
            )
            yield text, end


def _black_hole_onset(late: list[float], since: float, limits: Limits) -> float:
    """Return the time at which an MTU black hole (silent loss of large packets) first delayed a message.

    `late` lists the send times of all late messages. Losses before the time `since` are ignored. Return infinity if no
    loss delayed a message.
    """
    # Drops that delayed no message are ignored: until the ring stalls, it has no reason to evict the faulty node.
    begin = previous = -inf
    for drop in (time for time in limits.oversize_drops if time >= since):
        if drop - previous > limits.delivery_s:
            begin = drop
        previous = drop
        if delayed := [time for time in late if 0 <= drop - time <= limits.delivery_s]:
            return min(begin, *delayed)
    return inf


def _with_majority(
    chronicle: IndexedHistory, limits: Limits
) -> Iterator[tuple[Health | Ended | Configured | QuorumChanged, frozenset[NodeId]]]:
    """Replay a test run, and yield (event, the nodes that must have quorum after the event).

    The events are daemon exits and changes of membership, quorum or node health. Once a healthy majority of nodes is
    quorate in one ring, those nodes must stay quorate.
    """
    # That set of nodes forms when healthy nodes with a majority of the votes are quorate in one ring. Nodes drop out
    # when they become faulty. The set is empty while there is no such majority.
    if not limits.health or not limits.votes:
        return

    def if_majority(nodes: frozenset[NodeId]) -> frozenset[NodeId]:
        return nodes if _is_majority(nodes, limits) else frozenset()

    healthy = majority = frozenset[NodeId]()
    quorate_in: dict[NodeId, RingId] = {}
    events = (event for event in chronicle.history if isinstance(event, Ended | Configured | QuorumChanged))
    timeline: Iterator[Health | Ended | Configured | QuorumChanged]
    timeline = iter(merge(limits.health, events, key=lambda event: event.time))
    for event in timeline:
        if isinstance(event, Health):
            healthy = event.nodes
            majority = if_majority(majority & healthy)
        elif isinstance(event, QuorumChanged) and event.quorate:
            quorate_in[event.node] = event.ring
        else:
            # A node that is changing rings joins no majority until it next reports its quorum state.
            quorate_in.pop(event.node, None)
        for ring in set(quorate_in.values()):
            together = if_majority(frozenset(nodeid for nodeid in healthy if quorate_in.get(nodeid) == ring))
            if together > majority:
                majority = together
        yield event, majority


def _windows(chronicle: IndexedHistory, limits: Limits) -> Iterator[tuple[frozenset[NodeId], float, float, float]]:
    """Yield the periods of a test run in which a healthy majority of nodes must deliver messages promptly.

    Each item is a tuple of:

    - the nodes that form the majority;
    - the time from which deliveries are checked, which allows for recovery from another node's fault;
    - the time at which the period ends;
    - the time at which the period begins.
    """
    current, since = frozenset[NodeId](), 0.0
    progress_from = 0.0
    for event, majority in _with_majority(chronicle, limits):
        due = event.progress_from if isinstance(event, Health) else progress_from
        if (majority, due) != (current, progress_from):
            if current:
                yield current, max(since, progress_from), event.time, since
            current, since, progress_from = majority, event.time, due


def _group_members(chronicle: IndexedHistory, begin: float, end: float) -> set[NodeId]:
    """Return the nodes whose test client was in the process group for the whole time from `begin` to `end`."""
    nodes: set[NodeId] = set()
    for event in chronicle.history:
        if event.time > end:
            break
        if isinstance(event, Ended):
            nodes.discard(event.node)
        elif isinstance(event, GroupChanged):
            if (event.node, event.life) not in event.members:
                nodes.discard(event.node)
            elif event.time <= begin:
                nodes.add(event.node)
    return nodes
