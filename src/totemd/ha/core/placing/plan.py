"""Places all services together: by their settings, by memory, and evenly. Every node computes the same plan.

Only `plan` changes anything. `destinations` and `shortages` answer what would happen.
"""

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


@record
class MemoryShortage:
    """What would lack memory after the loss of a node."""

    nodeid: NodeId
    services: tuple[str, ...]
    """Those of its services that would go to a node with too little."""
    missing_mib: int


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


class _Layout:
    """Where each service runs, or is planned to."""

    def __init__(self, placements: Mapping[str, Placement], passed_over: Collection[NodeId] = ()) -> None:
        self._placements = placements
        self._passed_over = passed_over
        self.nodes: dict[str, NodeId] = {}
        self._load = defaultdict[NodeId, int](int)
        self._used_mib = defaultdict[NodeId, int](int)
        self._partners = partners_of(placements)

    def put(self, nodes: Mapping[str, NodeId]) -> None:
        for name, nodeid in nodes.items():
            assert name not in self.nodes
            self.nodes[name] = nodeid
            self._load[nodeid] += 1
            self._used_mib[nodeid] += self._placements[name].memory_mib

    def take(self, names: Iterable[str]) -> dict[str, NodeId]:
        """Remove services, and return where they were."""
        taken = {name: self.nodes.pop(name) for name in names if name in self.nodes}
        for name, nodeid in taken.items():
            self._load[nodeid] -= 1
            self._used_mib[nodeid] -= self._placements[name].memory_mib
        return taken

    def missing_mib(self, name: str, nodeid: NodeId) -> int:
        """Return how much memory a candidate is known to lack if the service is on it."""
        placement = self._placements[name]
        capacity_mib = placement.sightings.capacity_mib(nodeid)
        if not (placement.memory_mib and capacity_mib):
            return 0
        added_mib = 0 if self.nodes.get(name) == nodeid else placement.memory_mib
        return max(0, self._used_mib[nodeid] + added_mib - capacity_mib)

    def total_missing_mib(self, names: Iterable[str]) -> int:
        """Return how much memory the nodes of these services lack."""
        by_node = {}
        for name in names:
            if missing_mib := self.missing_mib(name, self.nodes[name]):
                by_node[self.nodes[name]] = missing_mib
        return sum(by_node.values())

    def _clashes(self, name: str) -> defaultdict[NodeId, list[str]]:
        """Return the services that `name` should be apart from, by node."""
        clashes = defaultdict[NodeId, list[str]](list)
        for other in self._partners.get(name, ()):
            clashes[self.nodes.get(other, 0)].append(other)
        return clashes

    def _best(self, name: str, nodes: list[NodeId], first: NodeId) -> list[NodeId]:
        """Return those of `nodes` between which only the load decides. Rules that do not apply cost nothing."""
        placement = self._placements[name]
        if self._passed_over:
            nodes = _least(nodes, self._passed_over.__contains__)
        if first in nodes:
            return [first]
        if placement.eligibility.last_resorts:
            nodes = _least(nodes, placement.eligibility.last_resorts.__contains__)
            nodes = _least(nodes, placement.eligibility.least_likely.__contains__)
        roomy = placement.with_room(nodes, self._used_mib)
        nodes = roomy or nodes
        if name in self._partners:
            clashes = self._clashes(name)
            nodes = _least(nodes, lambda nodeid: len(clashes[nodeid]))
        for nodeid in placement.definition.prefer:
            if nodeid in nodes:
                return [nodeid]
        if not roomy:
            nodes = _least(nodes, lambda nodeid: self.missing_mib(name, nodeid))
        return nodes

    def _least_loaded(self, nodes: list[NodeId]) -> NodeId:
        return min(nodes, key=self._load.__getitem__)

    def _freedom(self, name: str, nodes: list[NodeId]) -> tuple[int, int, int, str]:
        """Return a sort key that puts the services first that are hardest to place."""
        placement = self._placements[name]
        choices = len(nodes)
        if placement.first_choice in nodes:
            choices = 0
        elif any(nodeid in nodes for nodeid in placement.definition.prefer):
            choices = 1
        return choices, -placement.memory_mib, -len(self._partners.get(name, ())), name

    def place(self, options: Mapping[str, list[NodeId]]) -> None:
        """Put each service on one of its `options`, which are sorted by node id.

        A first round finds each node's share, and a second fills the shares node by node. Unlike the first, that
        leaves the other services' nodes as they are when some have been claimed. So runners agree, although each
        has seen different claims.
        """

        def best(name: str) -> list[NodeId]:
            return self._best(name, options[name], self._placements[name].first_choice)

        names = [name for name in options if options[name]]
        names.sort(key=lambda name: self._freedom(name, options[name]))
        total = len(self.nodes) + len(names)
        for name in names:
            former = self._placements[name].standing.former_owner
            # A gradual shutdown gathers the services on the last nodes, which must not get them all back.
            is_below_share = self._load[former] < ceil(total / len(options[name]))
            if former in options[name] and is_below_share and former in best(name):
                self.put({name: former})
        names = [name for name in names if name not in self.nodes]

        for name in names:
            self.put({name: self._least_loaded(best(name))})
        shares = self._load.copy()
        missing_mib = self.total_missing_mib(names)
        clashes = self._count_clashes(names)
        first_round = self.take(names)

        for name in names:
            nodes = best(name)
            below_share = (nodeid for nodeid in nodes if self._load[nodeid] < shares[nodeid])
            self.put({name: next(below_share, 0) or self._least_loaded(nodes)})
        is_worse = (self.total_missing_mib(names), self._count_clashes(names)) > (missing_mib, clashes)
        if is_worse:
            self.take(names)
            self.put(first_round)

    def _count_clashes(self, names: Iterable[str]) -> int:
        return sum(len(self._clashes(name)[self.nodes[name]]) for name in names if name in self._partners)

    def moves(self, names: Iterable[str]) -> dict[str, tuple[NodeId, str]]:
        """Return a better node and the reason, for those of these running services that should move."""
        moves: dict[str, tuple[NodeId, str]] = {}
        for name in sorted(filter(self._is_misplaced, names)):
            # Partners move one at a time. One that counted on another's move could find its node taken, and return.
            if not moves.keys().isdisjoint(self._partners.get(name, ())):
                continue
            placement = self._placements[name]
            present = self.take([name])
            best = self._least_loaded(self._best(name, placement.eligibility.candidates, placement.target))
            self.put(present)
            if reason := self._reason_to_move(name, best):
                moves[name] = best, reason
                self._used_mib[best] += placement.memory_mib
        return moves

    def _is_misplaced(self, name: str) -> bool:
        placement = self._placements[name]
        definition = placement.definition
        if (
            not (definition.failback or definition.apart_from)
            or definition.maintenance
            or not placement.eligibility.candidates
        ):
            return False
        nodeid = self.nodes[name]
        if definition.failback and placement.preference(nodeid):
            return True
        return any(self.nodes.get(other) == nodeid for other in definition.apart_from)

    def _reason_to_move(self, name: str, best: NodeId) -> str:
        placement = self._placements[name]
        if best in placement.eligibility.last_resorts or self.missing_mib(name, best):
            return ""
        clashes = self._clashes(name)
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
            elif placement.eligibility.candidates and (placement.is_unplaced or name in claimable):
                options[name] = placement.eligibility.candidates
            elif nodeid := placement.target or placement.standing.host:
                settled[name] = nodeid
        self.put(settled)
        self.place(options)
        return settled.keys()


def _link(placements: Mapping[str, Placement]) -> list[str]:
    """Set `awaited` and `dependents`, and return the services for which they have changed."""
    dependents = defaultdict[str, set[NodeId]](set)
    changed = []
    for placement in placements.values():
        for other in placement.definition.after if placement.standing.can_stop else ():
            dependents[other].add(placement.standing.host)
    for name, placement in placements.items():
        if not (placement.definition.after or placement.dependents or name in dependents):
            continue
        awaited = [
            other for other in placement.definition.after if other in placements and not placements[other].standing.runs
        ]
        if (awaited, dependents[name]) != (placement.awaited, placement.dependents):
            placement.awaited = awaited
            placement.dependents = dependents[name]
            changed.append(name)
    return changed


def plan(
    placements: Mapping[str, Placement],
    claims: Mapping[str, NodeId],
    passed_over: Collection[NodeId] = (),
    claimable: Collection[str] = (),
) -> list[str]:
    """Set the planned attributes of all `placements`, and return the services for which they have changed.

    The other arguments are what only the caller knows: its `claims`, which the files may not show yet, the nodes that
    it no longer waits for, and the services that it may claim whatever their owners' state.
    """
    changed = _link(placements)
    layout = _Layout(placements, passed_over)
    settled = layout.fill(claims, claimable)
    moves = layout.moves(name for name in settled if name in claims or not placements[name].heir)
    for name, placement in placements.items():
        chosen, reason = moves.get(name) or (layout.nodes.get(name, 0), "")
        if chosen != placement.chosen or reason != placement.reason_to_move:
            placement.chosen = chosen
            placement.reason_to_move = reason
            changed.append(name)
    return changed


def _other_nodes(placement: Placement, nodeid: NodeId) -> list[NodeId]:
    return [other for other in placement.eligibility.candidates if other != nodeid]


def destinations(
    placements: Mapping[str, Placement], names: Collection[str], target: NodeId = 0
) -> dict[str, Destination]:
    """Return where services would go if they left their nodes together, as in a move or a drain.

    A `target` is the only node to consider. A service that has nowhere to go is left out.
    """
    layout = _Layout(placements)
    layout.fill({}, ())
    options = {}
    for name in names:
        others = _other_nodes(placements[name], placements[name].standing.owner)
        if nodes := [nodeid for nodeid in others if target in (0, nodeid)]:
            options[name] = nodes
    layout.take(options)
    layout.place(options)
    result = {}
    for name in options:
        nodeid = layout.nodes[name]
        is_unknown = placements[name].memory_mib and not placements[name].sightings.capacity_mib(nodeid)
        result[name] = Destination(nodeid, None if is_unknown else not layout.missing_mib(name, nodeid))
    return result


def live_destination(placements: Mapping[str, Placement], name: str, target: NodeId) -> Destination | None:
    """Like `destinations`, for a guest that needs its room at once. A guest under way takes room on both nodes."""
    planned = destinations(placements, [name], target).get(name)
    if planned is None or planned.fits is None:
        return planned
    nodeid = planned.nodeid
    others = (placement for other, placement in placements.items() if other != name)
    used_mib = sum(placement.memory_mib for placement in others if nodeid in (placement.standing.host, placement.heir))
    return Destination(nodeid, fits=bool(placements[name].with_room([nodeid], {nodeid: used_mib})))


def shortages(placements: Mapping[str, Placement]) -> list[MemoryShortage]:
    """Plan the loss of each node in turn, and return those after which memory would be short."""
    if not any(placement.memory_mib for placement in placements.values()):
        return []
    layout = _Layout(placements)
    layout.fill({}, ())
    by_node = defaultdict[NodeId, list[str]](list)
    for name, nodeid in layout.nodes.items():
        if not placements[name].definition.maintenance:
            by_node[nodeid].append(name)
    result = []
    for lost, names in sorted(by_node.items()):
        before = layout.take(names)
        layout.place({name: _other_nodes(placements[name], lost) for name in names})
        cramped = [name for name in names if name in layout.nodes and layout.missing_mib(name, layout.nodes[name])]
        if cramped:
            result.append(MemoryShortage(lost, tuple(sorted(cramped)), layout.total_missing_mib(cramped)))
        layout.take(names)
        layout.put(before)
    return result
