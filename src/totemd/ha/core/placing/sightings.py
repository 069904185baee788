"""What the connected runners say about one service, in their reports and their signals."""

from collections.abc import Iterable, Mapping

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.guards import awaits_guards, risk_id, shows_guards
from totemd.ha.core.model.reports import Fitness
from totemd.ha.core.model.signals import Signal, Signals
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.warning_kinds import OBJECTION, UNOBSERVED
from totemd.ids import NodeId


class Sightings:
    """A report counts only while its runner is connected. A signal is newer than the report, and overrides it."""

    def __init__(
        self, snapshot: Snapshot, present: Mapping[str, NodeId], name: str, definition: Definition, announced: Signals
    ) -> None:
        self._definition = definition
        self._guarded: set[NodeId] | None = None
        """The nodes that have the guards, if a start waits for that. Here an absent node's last report counts too."""
        if awaits_guards(definition, snapshot.owners.get(name)):
            entries = snapshot.fitness.items()
            self._guarded = {nodeid for nodeid, one in entries if shows_guards(one.get(name), definition)}
        self.reports = {nodeid: one for nodeid, one in snapshot.reports.items() if present.get(one.instance) == nodeid}
        """The reports that count, by node."""
        self.refused = {present[instance] for instance in announced.cannot_report if instance in present}
        """The nodes whose runner cannot write its report, which is therefore missing or outdated."""
        self.signals = announced.about(name)
        """The signals about the service, by runner."""
        self.ended = {instance: signal.ended for instance, signal in self.signals.items() if signal.ended}
        """For each runner that cannot record its release of the service, the last tenure that it has ended."""
        self.fitness: dict[NodeId, Fitness] = {}
        """Each node's report on whether it can run the service, unless that is about outdated settings."""
        self.strays: list[NodeId] = []
        """The nodes on which parts of the service are running although it is not assigned to them.

        The service is not started anywhere until those parts have stopped.
        """
        self.objections: dict[NodeId, Condition] = {}
        """Those of them that only object to an unchecked definition, and so have not looked for its units (OWN-44)."""
        self.unobserved: list[NodeId] = []
        """The nodes that cannot rule out such parts. Meanwhile no node takes the service (OWN-33)."""

        for nodeid in sorted(self.reports):
            fitness = snapshot.fitness[nodeid].get(name)
            if fitness is not None and fitness.revision == definition.revision:
                self.fitness[nodeid] = fitness
            self._note_copy(nodeid, fitness, self.signals.get(self.reports[nodeid].instance), definition)

        for nodeid in self.strays:
            conditions = self.fitness[nodeid].conditions if nodeid in self.fitness else ()
            self.objections.update((nodeid, one) for one in conditions if one.kind == OBJECTION)

    def _note_copy(
        self, nodeid: NodeId, fitness: Fitness | None, signal: Signal | None, definition: Definition
    ) -> None:
        if signal is not None and signal.stray is not None:
            if signal.stray:
                self.strays.append(nodeid)
        elif fitness is None:
            return
        elif fitness.unobserved:
            # An acknowledgement counts at once, before the node has rewritten its report.
            if f"{UNOBSERVED}:{nodeid}" not in definition.acknowledged:
                self.unobserved.append(nodeid)
        elif fitness.stray:
            self.strays.append(nodeid)

    def guests_mib(self) -> int:
        """Return the memory that the definitions of the service's guests ask for."""
        return max((fitness.exposure.memory_mib for fitness in self.fitness.values()), default=0)

    def capacity_mib(self, nodeid: NodeId) -> int:
        """Return the memory that a node has for all services; 0 if unknown."""
        report = self.reports.get(nodeid)
        if report is None:
            return 0
        return report.memory_mib

    def is_leaving(self, nodeid: NodeId) -> bool:
        """Return whether the node's runner is giving up all its services."""
        return nodeid in self.reports and self.reports[nodeid].leaving

    def unguarded(self, nodes: Iterable[NodeId]) -> list[NodeId]:
        """Return those of `nodes` that hold up the first start of new units or payloads (OWN-45)."""
        if self._guarded is None:
            return []
        lacking = set(nodes) - self._guarded
        return sorted(nodeid for nodeid in lacking if risk_id(nodeid) not in self._definition.acknowledged)

    def unexamined(self, members: Iterable[NodeId]) -> list[NodeId]:
        """Return those of `members` that have not reported on the current definition."""
        return sorted(nodeid for nodeid in members if nodeid not in self.fitness)
