"""Chooses the node on which a highly available service should run.

There is no central manager: every node computes the same ranking from the same shared files.
"""

from collections.abc import Mapping
from typing import Final

from totemd.ha.core.model import Definition, Fitness, Snapshot
from totemd.ids import NodeId

NO_RUNNER: Final = "totemd-services is not running on that node"
NOT_EXAMINED: Final = "the node has not yet checked whether it can run the service"


class Placement:
    """The nodes that can run one service now, and why the others cannot."""

    def __init__(self, snapshot: Snapshot, present: Mapping[str, NodeId], name: str, definition: Definition) -> None:
        """Rank the nodes that can run the service `name`, according to a `snapshot` of the shared files.

        `present` maps the random id of each connected totemd-services process to its node id.
        """
        self._definition = definition
        self._drained = snapshot.policy.drained
        self._reports = {nodeid: one for nodeid, one in snapshot.reports.items() if present.get(one.instance) == nodeid}
        self.fitness: dict[NodeId, Fitness] = {
            nodeid: fitness
            for nodeid, report in sorted(self._reports.items())
            for fitness in report.services
            if (fitness.name, fitness.revision) == (name, definition.revision)
        }
        """Each node's report on whether it can run the service.

        Reports from disconnected nodes, and reports on outdated settings of the service, are left out.
        """
        able = [nodeid for nodeid in self.fitness if not self.obstacle(nodeid)]
        found = snapshot.owners.get(name)
        requested = (found.request if found else 0) != definition.request
        self.target = definition.target if requested and definition.target in able else 0
        """The node to which an administrator is moving the service; 0 if none."""
        self.candidates = sorted(able, key=lambda nodeid: (nodeid != self.target, self.preference(nodeid)))
        """The nodes that can run the service, best first."""
        self.strays = [nodeid for nodeid, fitness in self.fitness.items() if fitness.stray]
        """The nodes on which parts of the service are running although it is not assigned to them.

        The service is not started anywhere until those parts have stopped.
        """

    def preference(self, nodeid: NodeId) -> int:
        """Return the node's position in the list of preferred nodes. Unlisted nodes share the last position."""
        prefer = self._definition.prefer
        return prefer.index(nodeid) if nodeid in prefer else len(prefer)

    def ban(self, nodeid: NodeId) -> str:
        """Return why an administrator's settings keep the service off a node, or "" if they do not."""
        if self._definition.allow and nodeid not in self._definition.allow:
            return "the node is not one of the service's allowed nodes"
        return "the node is drained" if nodeid in self._drained else ""

    def obstacle(self, nodeid: NodeId) -> str:
        """Return why a node cannot run the service, or "" if it can."""
        if ban := self.ban(nodeid):
            return ban
        if nodeid not in self._reports:
            return NO_RUNNER
        if self._reports[nodeid].leaving:
            return "the node is shutting down"
        return self.fitness[nodeid].problem if nodeid in self.fitness else NOT_EXAMINED
