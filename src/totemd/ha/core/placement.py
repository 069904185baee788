"""Finds the nodes that can run a highly available service. `totemd.ha.core.plan` ranks them.

There is no central manager: every node computes the same result from the same shared files.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from totemd.ha.core.model import Definition, Fitness
from totemd.ha.core.ownership import AUTOMATIC
from totemd.ha.core.signals import RELEASED, STATE, STRAY, signals_about
from totemd.ha.core.snapshot import Snapshot
from totemd.ids import NodeId

NO_RUNNER: Final = "totemd-services is not running on that node"
NOT_EXAMINED: Final = "the node has not yet checked whether it can run the service"
SHUTTING_DOWN: Final = "the node is shutting down"


class Placement:
    """The nodes that can run one service now, and why the others cannot."""

    def __init__(self, snapshot: Snapshot, present: Mapping[str, NodeId], name: str, definition: Definition) -> None:
        """Find the nodes that can run the service `name`, according to a `snapshot` of the shared files.

        `present` maps the random id of each connected totemd-services process, and each signal, to its node id.
        """
        self.definition = definition
        self._drained = snapshot.policy.drained
        self._reports = {nodeid: one for nodeid, one in snapshot.reports.items() if present.get(one.instance) == nodeid}
        signals = signals_about(name, present)
        self.ended = {
            instance: int(value)
            for (instance, kind), value in signals.items()
            if kind == RELEASED and value.isdecimal()
        }
        """For each runner that cannot record its release of the service, the last tenure that it has ended."""
        self.strays: list[NodeId] = []
        """The nodes on which parts of the service are running although it is not assigned to them.

        The service is not started anywhere until those parts have stopped.
        """
        self.fitness: dict[NodeId, Fitness] = {}
        """Each node's report on whether it can run the service.

        Reports from disconnected nodes, and reports on outdated settings of the service, are left out.
        """
        for nodeid in sorted(self._reports):
            fitness = snapshot.fitness[nodeid].get(name)
            if fitness is not None and fitness.revision == definition.revision:
                self.fitness[nodeid] = fitness
            signalled = signals.get((self._reports[nodeid].instance, STRAY))
            if signalled == "1" or (signalled is None and fitness is not None and fitness.stray):
                self.strays.append(nodeid)
        able = [nodeid for nodeid in self.fitness if not self.obstacle(nodeid)]
        found = snapshot.owners.get(name)
        requested = (found.request if found else 0) != definition.request
        self.target = definition.target if requested and definition.target in able else 0
        """The node to which an administrator is moving the service; 0 if none."""
        self.candidates = able
        """The nodes that can run the service; once planned, the best first."""
        self.reason_to_move = ""
        """Why the plan has a better node for the running service; empty if it has none."""
        self.has_old_runners = not all(report.level for report in self._reports.values())
        self.released = found is not None and found.has_ended(self.ended)
        """Whether the recorded owner has stopped the service and given it up, but cannot record that."""
        self.signalled_state = signals.get((found.owner.instance, STATE), "") if found else ""
        """The service's true state if its owner cannot record it; otherwise empty."""
        owner = found.owner if found and found.owner.instance and not self.released else None
        self.host = owner.nodeid if owner and owner.nodeid in present.values() else 0
        """The node that has the service and a runner; 0 if none. A restarted runner keeps its node's services."""
        is_free = owner is None or (found is not None and found.terms.mode == AUTOMATIC)
        self.needs_node = definition.started and is_free and not (self.host or definition.maintenance)

    def unexamined(self, members: Iterable[NodeId]) -> list[NodeId]:
        """Return those of `members` that have not reported on the current definition."""
        return sorted(nodeid for nodeid in members if nodeid not in self.fitness)

    def preference(self, nodeid: NodeId) -> int:
        """Return the node's position in the list of preferred nodes. Unlisted nodes share the last position."""
        prefer = self.definition.prefer
        return prefer.index(nodeid) if nodeid in prefer else len(prefer)

    def ban(self, nodeid: NodeId) -> str:
        """Return why an administrator's settings keep the service off a node, or "" if they do not."""
        if self.definition.allow and nodeid not in self.definition.allow:
            return "the node is not one of the service's allowed nodes"
        return "the node is drained" if nodeid in self._drained else ""

    def obstacle(self, nodeid: NodeId) -> str:
        """Return why a node cannot run the service, or "" if it can."""
        if ban := self.ban(nodeid):
            return ban
        if nodeid not in self._reports:
            return NO_RUNNER
        report, fitness = self._reports[nodeid], self.fitness.get(nodeid)
        if report.leaving:
            # Since level 1, a runner gives its reason for leaving as the problem.
            return fitness.problem if report.level and fitness and fitness.problem else SHUTTING_DOWN
        if report.instance in self.ended:
            return "the node cannot write to the shared files"
        return fitness.problem if fitness else NOT_EXAMINED
