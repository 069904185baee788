"""Places all services together: spreads them over the nodes, and keeps apart those that ask for it.

Services that need a node at the same moment, as after a failover, are planned one after the other. Otherwise all of
them would choose the same least loaded node.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import Final

from totemd.ha.core.placement import Placement
from totemd.ids import NodeId

FAILBACK: Final = "the service returned to a preferred node (failback)"


class _Layout:
    """Where each service runs, or is planned to."""

    def __init__(self, placements: Mapping[str, Placement]) -> None:
        self._placements = placements
        self._nodes: dict[str, NodeId] = {}
        self._load = Counter[NodeId]()
        self._partners = defaultdict[str, set[str]](set)
        self.movers = set[str]()
        """The running services that have a reason to move."""
        for name, placement in placements.items():
            for other in placement.definition.apart_from:
                if other != name and other in placements:
                    self._partners[name].add(other)
                    self._partners[other].add(name)

    def put(self, name: str, nodeid: NodeId) -> None:
        self._nodes[name] = nodeid
        self._load[nodeid] += 1

    def clashes(self, name: str, nodeid: NodeId) -> list[str]:
        """Return the services on a node that `name` should be apart from."""
        return sorted(other for other in self._partners[name] if self._nodes.get(other) == nodeid)

    def freedom(self, name: str) -> tuple[int, int, str]:
        """Return a sort key that puts the services with the fewest choices first."""
        placement = self._placements[name]
        ranks = [placement.preference(nodeid) for nodeid in placement.candidates]
        return ranks.count(min(ranks)), -len(self._partners[name]), name

    def ranking(self, name: str) -> list[NodeId]:
        """Return the nodes that can run a service, best first."""
        placement = self._placements[name]
        clashes = Counter(self._nodes.get(other) for other in self._partners[name])
        first = placement.target or placement.origin

        def rank(node: NodeId) -> tuple[int, ...]:
            doubts = (node in placement.last_resorts, node in placement.least_likely)
            return node != first, *doubts, clashes[node], placement.preference(node), self._load[node], node

        return sorted(placement.candidates, key=rank)

    def reason_to_move(self, name: str, best: NodeId) -> str:
        """Return why a running service should move to the node `best`, or "" if it should stay."""
        placement, nodeid = self._placements[name], self._nodes[name]
        # Partners move one at a time. One that counted on another's move could find its new node taken, and return.
        if placement.definition.maintenance or not self.movers.isdisjoint(self._partners[name]):
            return ""
        if best in placement.last_resorts:
            return ""
        here, there = self.clashes(name, nodeid), self.clashes(name, best)
        named = [other for other in here if other in placement.definition.apart_from]
        if named and len(there) < len(here):
            return f"the service moved to be apart from {', '.join(named)}"
        is_preferred = placement.preference(best) < placement.preference(nodeid)
        return FAILBACK if placement.definition.failback and is_preferred and len(there) <= len(here) else ""


def _link(placements: Mapping[str, Placement]) -> list[str]:
    """Set `awaited` and `dependents`, and return the services for which they have changed."""
    dependents, changed = defaultdict[str, set[NodeId]](set), []
    for placement in placements.values():
        for other in placement.definition.after if placement.can_stop else ():
            dependents[other].add(placement.host)
    for name, placement in placements.items():
        awaited = [other for other in placement.definition.after if other in placements and not placements[other].runs]
        if (awaited, dependents[name]) != (placement.awaited, placement.dependents):
            placement.awaited, placement.dependents = awaited, dependents[name]
            changed.append(name)
    return changed


def plan(placements: Mapping[str, Placement], claims: Mapping[str, NodeId]) -> list[str]:
    """Set the order of `candidates` and the other planned attributes of all `placements`.

    `claims` are the caller's own, which the files may not show yet. Since each runner counts them, none takes more than
    its share, in whatever order the writes arrive. Return the services whose runners may now have to act differently.
    """
    layout, changed = _Layout(placements), _link(placements)
    settled = {name: claims.get(name) or one.target or one.host for name, one in placements.items()}
    for name, nodeid in settled.items():
        if nodeid:
            layout.put(name, nodeid)
    waiting = {name for name, one in placements.items() if one.needs_node and one.candidates and not settled[name]}
    for name in [*sorted(waiting, key=layout.freedom), *sorted(placements.keys() - waiting)]:
        placement = placements[name]
        ranking, reason = layout.ranking(name), ""
        if name in waiting:
            layout.put(name, ranking[0])
        elif ranking and settled[name] and (reason := layout.reason_to_move(name, ranking[0])):
            layout.movers.add(name)
        if reason != placement.reason_to_move or (placement.needs_node and ranking != placement.candidates):
            changed.append(name)
        placement.candidates, placement.reason_to_move = ranking, reason
    return changed
