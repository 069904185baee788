"""Checks that the ring membership withstands link failures.

The membership must stabilize even if some nodes cannot reach each other. With redundant links, it must not change as
long as every pair of nodes has a working link.
"""

from collections.abc import Collection, Iterator
from itertools import combinations, pairwise
from math import inf
from typing import Final

from simulator.checkers.checker import Finding
from simulator.checkers.chronicle import IncarnationLog, IndexedHistory
from simulator.history import (
    Configured,
    Ended,
    LifeId,
    Limits,
    LinksChanged,
    LinksStay,
    Started,
    Stopping,
    Synchronized,
)
from totemd.ids import NodeId
from totemd.totem.api import MembershipKind

# One change adapts the ring to the cut. A second is allowed in case the first ring formed before the cut was detected.
MEMBERSHIPS_MAX: Final = 2
"""Maximum number of rings that a node may install while the same links stay cut."""

SHARE_MIN: Final = 0.95

SLOW_S: Final = 0.3
"""The ring counts as stalled once a multicast has taken this long without being delivered to its sender."""

KNOWN_S: Final = 2.0
"""Seconds for which a simulated link must have worked before the checkers count its two nodes as connected by it.

The nodes need this time to notice that the link works, and to start using it.
"""

PAST_S: Final = 8.0
"""How many seconds the link checkers look back for a legitimate cause of a membership change.

Such a cause is a loss of all links between two nodes, or the start or exit of a daemon.
"""


def rest_under_a_cut(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that the ring membership stabilizes while some pairs of nodes stay disconnected.

    The largest possible ring must form, change rarely, and be usable nearly all the time.
    """
    for stay in chronicle.stays:
        size = largest_ring(stay.nodes, stay.cuts)
        inside = [
            story
            for story in chronicle.stories.values()
            if story.begin <= stay.time
            and (story.ended is None or story.ended.time >= stay.until)
            and len(_members_at(story, stay.until)) >= size
        ]
        if len(inside) < size:
            text = (
                f"ring too small: despite the cut links {_text(stay)}, a ring of {size} nodes is possible, but only "
                f"{len(inside)} nodes report a membership of at least that size"
            )
            yield text, stay.until
            continue
        for story in inside:
            rings = sum(
                isinstance(event, Configured) and event.kind is MembershipKind.REGULAR
                for event in story.events
                if stay.time < event.time <= stay.until
            )
            if rings > MEMBERSHIPS_MAX:
                yield (
                    (
                        f"too many membership changes: node {story.node} changed rings {rings} times "
                        f"while the links {_text(stay)} were cut"
                    ),
                    stay.until,
                )
            share = _availability(story, stay.time + stay.within_s, stay.until)
            if share < SHARE_MIN:
                text = (
                    f"node {story.node} was in a working ring for only {share:.0%} of the time that the links "
                    f"{_text(stay)} were cut"
                )
                yield text, stay.until


def largest_ring(nodes: Collection[NodeId], cuts: Collection[tuple[NodeId, NodeId]]) -> int:
    """Return the size of the largest ring that `nodes` can form if the (sender, receiver) pairs in `cuts` are
    blocked.
    """
    # The token travels in node id order, so each member must receive from its predecessor. The lowest member must also
    # receive the join messages of all others.
    for size in range(len(nodes), 1, -1):
        for ring in combinations(sorted(nodes), size):
            needed = {*pairwise(ring), (ring[-1], ring[0]), *((nodeid, ring[0]) for nodeid in ring[1:])}
            if needed.isdisjoint(cuts):
                return size
    return 1


def _text(stay: LinksStay) -> str:
    return ", ".join(f"{speaker}>{listener}" for speaker, listener in stay.cuts)


def _members_at(story: IncarnationLog, time: float) -> tuple[NodeId, ...]:
    members: tuple[NodeId, ...] = ()
    for span in story.spans:
        if span.configured is not None and span.configured.time <= time:
            members = span.configured.members
    return members


def _availability(story: IncarnationLog, begin: float, end: float) -> float:
    """Return the fraction of the time from `begin` to `end` during which one daemon could use the ring.

    `story` is that daemon's event log. Time counts only while the services are synchronized. It does not count while
    one of the daemon's multicasts has been undelivered for more than SLOW_S seconds.
    """
    ready = [
        (event.time, end if span.transition is None else span.transition.time)
        for span in story.spans
        for event in span.events
        if isinstance(event, Synchronized)
    ]
    came = {event.message: event.time for event in story.delivered() if event.message[0] == story.life}
    waits = [(each.time + SLOW_S, came.get(each.message, end)) for each in story.accepted]
    moments = sorted({begin, end, *(time for span in (*ready, *waits) for time in span if begin < time < end)})
    works = sum(
        after - before
        for before, after in pairwise(moments)
        if _covered(before, after, ready) and not _covered(before, after, waits)
    )
    return works / (end - begin)


def _covered(before: float, after: float, spans: Collection[tuple[float, float]]) -> bool:
    return any(begin <= before and after <= end for begin, end in spans)


def links_carry(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that link faults cause no ring change as long as every pair of nodes has a working link."""
    for event, _, connectivity in _rings(chronicle):
        if connectivity.connect(connectivity.running, event.time):
            text = (
                f"needless membership change: node {event.node} installed a new ring {event.ring} with members "
                f"{event.members}, although every pair of nodes had a working link"
            )
            yield text, event.time


def all_links_cut(chronicle: IndexedHistory, limits: Limits) -> Iterator[Finding]:
    """Check that nodes with a working link to every other node never drop each other from the ring.

    This must hold even if all links between some other pair of nodes are cut.
    """
    for event, before, connectivity in _rings(chronicle):
        whole = {
            nodeid
            for nodeid in connectivity.running
            if all(connectivity.connect({nodeid, other}, event.time) for other in connectivity.running - {nodeid})
        }
        for nodeid in whole & {*before} - {*event.members} if event.node in whole else ():
            text = (
                f"node {event.node} installed ring {event.ring} with members {event.members}, without node {nodeid}, "
                f"although nodes {event.node} and {nodeid} each have a working link to every other node"
            )
            yield text, event.time


def _rings(chronicle: IndexedHistory) -> Iterator[tuple[Configured, tuple[NodeId, ...], _Connectivity]]:
    """Yield the membership changes in a test run that only a link fault could have caused.

    Each item is (ring installation event, previous members, state of the links). Changes within PAST_S seconds after a
    daemon's start or exit are skipped.
    """
    connectivity: _Connectivity | None = None
    members: dict[LifeId, tuple[NodeId, ...]] = {}
    for event in chronicle.history:
        if isinstance(event, Stopping):
            return
        if isinstance(event, LinksChanged):
            connectivity = connectivity or _Connectivity(event)
            connectivity.change(event)
        elif connectivity is None:
            continue
        elif isinstance(event, Started | Ended):
            connectivity.nodes_changed(event)
        elif isinstance(event, Configured) and event.kind is MembershipKind.REGULAR:
            before, members[event.life] = members.get(event.life, ()), event.members
            if connectivity.nodes_are_stable(event.time):
                yield event, before, connectivity


class _Connectivity:
    """A record of how long each pair of nodes has been continuously connected by at least one working link."""

    def __init__(self, first: LinksChanged) -> None:
        self.running: set[NodeId] = set()
        self._nodes_changed_at = self._changed_at = self._begin = first.time
        self._numbers = range(first.links)
        self._works_since: dict[tuple[NodeId, NodeId, int], float] = {}
        """When each link that was ever cut began to work again; inf while it is cut."""
        # Updated whenever a link is cut or repaired.
        self._connected_since: dict[tuple[NodeId, NodeId], float] = {}
        """For each pair of nodes, the start of their current uninterrupted connection over any link; inf if there is
        none.
        """

    def nodes_changed(self, event: Started | Ended) -> None:
        """Record that a node has started or ended."""
        (self.running.add if isinstance(event, Started) else self.running.discard)(event.node)
        self._nodes_changed_at = event.time

    def nodes_are_stable(self, time: float) -> bool:
        """Return whether no daemon started or exited in the PAST_S seconds before `time`."""
        return time - self._nodes_changed_at > PAST_S

    def change(self, event: LinksChanged) -> None:
        """Record which simulated links are cut from now on, according to `event`."""
        for pair in combinations(sorted(self.running), 2):
            self._connected_since[pair] = self._since(pair, event.time)
        cut = {(min(one, other), max(one, other), number) for one, other, number in event.cuts}
        for link in cut | self._works_since.keys():
            if link in cut:
                self._works_since[link] = inf
            elif self._works_since[link] == inf:
                self._works_since[link] = event.time
        self._changed_at = event.time

    def connect(self, nodes: Collection[NodeId], time: float) -> bool:
        """Return whether every pair of `nodes` has been connected throughout the PAST_S seconds before `time`."""
        return all(time - self._since(pair, time) > PAST_S for pair in combinations(sorted(nodes), 2))

    def _since(self, pair: tuple[NodeId, NodeId], time: float) -> float:
        """Return when the two nodes' current uninterrupted connection began; inf if no link connects them at `time`."""
        known = KNOWN_S + min(self._works_since.get((*pair, number), self._begin) for number in self._numbers)
        if known > time:
            return inf
        # A link that was in use before the last change has kept working through it.
        return known if known > self._changed_at else self._connected_since.get(pair, known)
