"""The rules that choose a node for each service: its settings, memory, and an even load."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from math import ceil
from typing import Final

from totemd.ha.core.placing.placement import Placement
from totemd.ids import NodeId
from totemd.record import record

FAILBACK: Final = "the service returned to a preferred node (failback)"


@record
class Destination:
    """The node to which a service would go."""

    nodeid: NodeId
    fits: bool | None
    """Whether the node would have enough memory for all its services; None if it does not report its memory."""


def _least(nodes: list[NodeId], cost: Callable[[NodeId], int]) -> list[NodeId]:
    costs = list(map(cost, nodes))
    lowest = min(costs)
    return [nodeid for nodeid, own in zip(nodes, costs, strict=True) if own == lowest]


def partners_of(placements: Mapping[str, Placement]) -> dict[str, set[str]]:
    """Map each service that is kept apart from others to those, whichever of the two asks for it."""
    partners: dict[str, set[str]] = {}
    for name, placement in placements.items():
        for other in placement.definition.apart_from:
            if other != name and other in placements:
                partners.setdefault(name, set()).add(other)
                partners.setdefault(other, set()).add(name)
    return partners


class Layout:
    """Where each service runs, or is planned to."""

    def __init__(
        self, placements: Mapping[str, Placement], passed_over: Collection[NodeId] = (), without: NodeId = 0
    ) -> None:
        self._placements = placements
        self._passed_over = passed_over
        """The nodes that get a service only if it has no other candidate."""
        self._without = without
        """A node that gets no service. So a forecast need not rebuild the placements that have it as a standby."""
        self.nodes: dict[str, NodeId] = {}
        self.load = defaultdict[NodeId, int](int)
        """The number of services on each node."""
        self.used_mib = defaultdict[NodeId, int](int)
        self._partners = partners_of(placements)

    def put(self, nodes: Mapping[str, NodeId]) -> None:
        for name, nodeid in nodes.items():
            assert name not in self.nodes
            self.nodes[name] = nodeid
            self.load[nodeid] += 1
            self.used_mib[nodeid] += self._placements[name].memory_mib

    def take(self, names: Iterable[str]) -> dict[str, NodeId]:
        """Remove services, and return where they were."""
        taken = {name: self.nodes.pop(name) for name in names if name in self.nodes}
        for name, nodeid in taken.items():
            self.load[nodeid] -= 1
            self.used_mib[nodeid] -= self._placements[name].memory_mib
        return taken

    def missing_mib(self, name: str, nodeid: NodeId) -> int:
        """Return how much memory a candidate is known to lack if the service is on it."""
        placement = self._placements[name]
        capacity_mib = placement.sightings.capacity_mib(nodeid)
        if not (placement.memory_mib and capacity_mib):
            return 0
        added_mib = 0 if self.nodes.get(name) == nodeid else placement.memory_mib
        return max(0, self.used_mib[nodeid] + added_mib - capacity_mib)

    def destination(self, name: str) -> Destination:
        """Return the node on which a service has been put, and whether it fits there."""
        nodeid = self.nodes[name]
        placement = self._placements[name]
        if placement.memory_mib and not placement.sightings.capacity_mib(nodeid):
            return Destination(nodeid, None)
        return Destination(nodeid, not self.missing_mib(name, nodeid))

    def total_missing_mib(self, names: Iterable[str]) -> int:
        """Return how much memory the nodes of these services lack."""
        by_node = {}
        for name in names:
            if missing_mib := self.missing_mib(name, self.nodes[name]):
                by_node[self.nodes[name]] = missing_mib
        return sum(by_node.values())

    def clashes(self, name: str) -> defaultdict[NodeId, list[str]]:
        """Return the services that `name` should be apart from, by node."""
        clashes = defaultdict[NodeId, list[str]](list)
        for other in self._partners.get(name, ()):
            clashes[self.nodes.get(other, 0)].append(other)
        return clashes

    def _candidates(self, placement: Placement) -> list[NodeId]:
        candidates = placement.eligibility.candidates
        if not self._without:
            return candidates
        return [nodeid for nodeid in candidates if nodeid != self._without]

    def best(self, name: str, nodes: list[NodeId], first: NodeId) -> list[NodeId]:
        """Return those of `nodes` between which only the load decides. Rules that do not apply cost nothing."""
        placement = self._placements[name]
        if self._passed_over:
            nodes = _least(nodes, self._passed_over.__contains__)
        if first in nodes:
            return [first]
        if plight := placement.eligibility.plight:
            nodes = [nodeid for nodeid in nodes if nodeid in plight.refuges] or nodes
        if placement.eligibility.last_resorts:
            nodes = _least(nodes, placement.eligibility.last_resorts.__contains__)
            nodes = _least(nodes, placement.eligibility.least_likely.__contains__)
        # The rules below depend on the other services, and so on which of them have been claimed by now.
        if placement.drain_target in nodes:
            return [placement.drain_target]
        roomy = placement.with_room(nodes, self.used_mib)
        nodes = roomy or nodes
        if name in self._partners:
            clashes = self.clashes(name)
            nodes = _least(nodes, lambda nodeid: len(clashes[nodeid]))
        for nodeid in placement.definition.prefer:
            if nodeid in nodes:
                return [nodeid]
        if not roomy:
            nodes = _least(nodes, lambda nodeid: self.missing_mib(name, nodeid))
        return nodes

    def least_loaded(self, nodes: list[NodeId]) -> NodeId:
        return min(nodes, key=self.load.__getitem__)

    def _freedom(self, name: str, nodes: list[NodeId]) -> tuple[int, int, int, str]:
        """Return a sort key that puts the services first that are hardest to place."""
        placement = self._placements[name]
        choices = len(nodes)
        if placement.first_choice in nodes or placement.drain_target in nodes:
            choices = 0
        elif any(nodeid in nodes for nodeid in placement.definition.prefer):
            choices = 1
        return choices, -placement.memory_mib, -len(self._partners.get(name, ())), name

    def place(self, options: Mapping[str, list[NodeId]]) -> None:
        """Put each service on one of its `options`, which are sorted by node id.

        A first round finds each node's share, and a second fills the shares node by node. Unlike the first, that
        leaves the other services' nodes as they are when some have been claimed. So runners agree, although each
        has seen different claims. That can fail where memory, partners or differing candidates limit the shares.
        """

        def best(name: str) -> list[NodeId]:
            return self.best(name, options[name], self._placements[name].first_choice)

        names = [name for name in options if options[name]]
        names.sort(key=lambda name: self._freedom(name, options[name]))
        total = len(self.nodes) + len(names)
        for name in names:
            former = self._placements[name].standing.former_owner
            # A gradual shutdown gathers the services on the last nodes, which must not get them all back.
            is_below_share = self.load[former] < ceil(total / len(options[name]))
            if former in options[name] and is_below_share and former in best(name):
                self.put({name: former})
        names = [name for name in names if name not in self.nodes]

        for name in names:
            self.put({name: self.least_loaded(best(name))})
        shares = self.load.copy()
        missing_mib = self.total_missing_mib(names)
        clashes = self._count_clashes(names)
        first_round = self.take(names)

        for name in names:
            nodes = best(name)
            below_share = (nodeid for nodeid in nodes if self.load[nodeid] < shares[nodeid])
            self.put({name: next(below_share, 0) or self.least_loaded(nodes)})
        is_worse = (self.total_missing_mib(names), self._count_clashes(names)) > (missing_mib, clashes)
        if is_worse:
            self.take(names)
            self.put(first_round)

    def _count_clashes(self, names: Iterable[str]) -> int:
        return sum(len(self.clashes(name)[self.nodes[name]]) for name in names if name in self._partners)

    def moves(self, names: Iterable[str]) -> dict[str, tuple[NodeId, str]]:
        """Return a better node and the reason, for those of these running services that should move."""
        moves: dict[str, tuple[NodeId, str]] = {}
        for name in sorted(filter(self._is_misplaced, names)):
            # Partners move one at a time. One that counted on another's move could find its node taken, and return.
            if not moves.keys().isdisjoint(self._partners.get(name, ())):
                continue
            placement = self._placements[name]
            candidates = self._candidates(placement)
            if not candidates:
                continue
            present = self.take([name])
            best = self.least_loaded(self.best(name, candidates, placement.target))
            self.put(present)
            if reason := self._reason_to_move(name, best):
                moves[name] = best, reason
                # The room is reserved for the rest of this search.
                self.used_mib[best] += placement.memory_mib
        for name, (best, _) in moves.items():
            self.used_mib[best] -= self._placements[name].memory_mib
        return moves

    def _is_misplaced(self, name: str) -> bool:
        placement = self._placements[name]
        definition = placement.definition
        if not (definition.failback or definition.apart_from) or definition.maintenance:
            return False
        nodeid = self.nodes[name]
        if definition.failback and placement.preference(nodeid):
            return True
        return any(self.nodes.get(other) == nodeid for other in definition.apart_from)

    def _reason_to_move(self, name: str, best: NodeId) -> str:
        placement = self._placements[name]
        if best in placement.eligibility.last_resorts or self.missing_mib(name, best):
            return ""
        clashes = self.clashes(name)
        here = clashes[self.nodes[name]]
        there = clashes[best]
        named = sorted(set(here).intersection(placement.definition.apart_from))
        if named and len(there) < len(here):
            return f"the service moved to be apart from {', '.join(named)}"
        is_preferred = placement.preference(best) < placement.preference(self.nodes[name])
        return FAILBACK if placement.definition.failback and is_preferred and len(there) <= len(here) else ""

    def fill(self, claims: Mapping[str, NodeId], claimable: Collection[str]) -> Collection[str]:
        """Put all services where they are, or are to go. Return those that had a node already."""
        settled = {}
        options = {}
        for name, placement in self._placements.items():
            if name in claims:
                settled[name] = claims[name]
            elif placement.heir and placement.heir not in self._passed_over:
                settled[name] = placement.heir
            elif (placement.is_unplaced or name in claimable) and (candidates := self._candidates(placement)):
                options[name] = candidates
            elif nodeid := placement.target or placement.standing.host:
                settled[name] = nodeid
        self.put(settled)
        self.place(options)
        return settled.keys()
