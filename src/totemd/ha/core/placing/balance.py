"""Finds the moves that spread running services again, after drains and failures have gathered them.

Each move improves one of these, and worsens none before it: the memory that nodes lack, the pairs of services that
should be apart, the preferred nodes, and the number of services on each node. So the search ends. It finds nothing
to do in its own result, except with the memory that its moves have freed.
"""

from collections import Counter
from collections.abc import Collection, Mapping

from totemd.ha.core.placing.layout import Destination, Layout
from totemd.ha.core.placing.placement import Placement
from totemd.ids import NodeId


def rebalance(placements: Mapping[str, Placement], silent: Collection[NodeId]) -> dict[str, Destination]:
    """Return the services that should move. The nodes `silent` cannot report, and neither give nor get any."""
    search = _Search(placements, silent)
    has_improved = True
    while has_improved:
        has_improved = search.relieve_memory() or search.follow_settings() or search.even_out()
    return search.moves()


def relief(placements: Mapping[str, Placement], silent: Collection[NodeId]) -> dict[str, Destination]:
    """Return the moves with which `rebalance` begins: those off the nodes that lack memory."""
    search = _Search(placements, silent)
    search.relieve_memory()
    return search.moves()


def is_movable(placement: Placement) -> bool:
    """Return whether a service runs undisturbed, and would start again at once on another node."""
    definition = placement.definition
    standing = placement.standing
    sightings = placement.sightings
    if not (standing.runs and definition.started) or definition.maintenance or standing.blame:
        return False
    if placement.is_unplaced or placement.target or placement.heir:
        return False
    return not (placement.awaited or sightings.strays or sightings.unobserved)


def _disruption(placement: Placement) -> tuple[bool, bool, int]:
    """Return a sort key that puts the services first whose move disturbs least."""
    report = placement.sightings.fitness.get(placement.standing.host)
    is_stateful = report is not None and any(unit.is_stateful for unit in report.units)
    return bool(placement.dependents), is_stateful, placement.memory_mib


def _sound_nodes(placement: Placement, silent: Collection[NodeId]) -> list[NodeId]:
    """Return the nodes to which a service that works may be moved without a known risk."""
    eligibility = placement.eligibility
    nodes = []
    for nodeid in eligibility.candidates:
        is_doubtful = nodeid in eligibility.last_resorts or placement.sightings.fitness[nodeid].failures
        if not is_doubtful and nodeid not in silent:
            nodes.append(nodeid)
    return nodes


class _Search:
    """Each of the three passes returns whether it has moved a service."""

    def __init__(self, placements: Mapping[str, Placement], silent: Collection[NodeId]) -> None:
        self._placements = placements
        self._layout = Layout(placements, silent)
        self._layout.fill({}, ())
        movable = [name for name, one in placements.items() if is_movable(one) and one.standing.host not in silent]
        movable.sort(key=lambda name: (_disruption(placements[name]), name))
        self._options = {name: _sound_nodes(placements[name], silent) for name in movable}
        """The nodes for each service that may move, with the least disruptive service first."""
        self._peak_mib = Counter(self._layout.used_mib)
        """The most that each node may have to hold. All moves begin together, and one may take minutes to leave."""

    def moves(self) -> dict[str, Destination]:
        moved = (name for name in self._options if self._layout.nodes[name] != self._placements[name].standing.host)
        return {name: self._layout.destination(name) for name in sorted(moved)}

    def _move(self, name: str, nodeid: NodeId) -> None:
        assert not self._layout.missing_mib(name, nodeid), "no move causes a shortage"
        placement = self._placements[name]
        source = self._layout.take([name])[name]
        self._layout.put({name: nodeid})
        if source != placement.standing.host:
            self._peak_mib[source] -= placement.memory_mib
        if nodeid != placement.standing.host:
            self._peak_mib[nodeid] += placement.memory_mib

    def _by_node(self) -> dict[NodeId, list[str]]:
        by_node: dict[NodeId, list[str]] = {}
        for name in self._options:
            by_node.setdefault(self._layout.nodes[name], []).append(name)
        return by_node

    def _misfit(self, name: str, nodeid: NodeId) -> tuple[int, int]:
        """Return how far a node is from what the service's settings ask for."""
        return len(self._layout.clashes(name)[nodeid]), self._placements[name].preference(nodeid)

    def _best_other(self, name: str) -> NodeId:
        """Return the best other node that has room for the service; 0 if none has."""
        layout = self._layout
        placement = self._placements[name]
        others = [nodeid for nodeid in self._options[name] if nodeid != layout.nodes[name]]
        roomy = placement.with_room(others, self._peak_mib)
        if not roomy:
            return 0
        return layout.least_loaded(layout.best(name, roomy, first=0))

    def relieve_memory(self) -> bool:
        has_moved = False
        for _, names in sorted(self._by_node().items()):
            while name := self._next_to_evict(names):
                self._move(name, self._best_other(name))
                names.remove(name)
                has_moved = True
        return has_moved

    def _next_to_evict(self, names: list[str]) -> str:
        """Choose among one node's services: the least disruptive that ends the shortage, or else the largest."""
        largest = ""
        largest_mib = 0
        for name in names:
            memory_mib = self._placements[name].memory_mib
            missing_mib = self._layout.missing_mib(name, self._layout.nodes[name])
            is_of_use = missing_mib and (memory_mib >= missing_mib or memory_mib > largest_mib)
            if not (is_of_use and self._best_other(name)):
                continue
            if memory_mib >= missing_mib:
                return name
            largest = name
            largest_mib = memory_mib
        return largest

    def follow_settings(self) -> bool:
        has_moved = False
        for name in self._options:
            misfit = self._misfit(name, self._layout.nodes[name])
            if not any(misfit):
                continue
            best = self._best_other(name)
            if best and self._misfit(name, best) < misfit:
                self._move(name, best)
                has_moved = True
        return has_moved

    def even_out(self) -> bool:
        """Always take from the fullest node and give to the emptiest, so that no node gives what it must get back."""
        load = self._layout.load
        has_moved = False
        untried = self._by_node()
        while untried:
            source = max(sorted(untried), key=load.__getitem__)
            name = untried[source].pop(0)
            if not untried[source]:
                del untried[source]
            best = self._best_other(name)
            if best and load[source] > load[best] + 1 and self._misfit(name, best) <= self._misfit(name, source):
                self._move(name, best)
                has_moved = True
        return has_moved
