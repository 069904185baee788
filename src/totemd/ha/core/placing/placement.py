"""Where one service is, where it could run, and where it is headed. `plan` chooses among the candidates.

There is no central manager: every node computes the same result from the same shared files.
"""

from collections.abc import Mapping

from totemd.ha.core.model.conditions import bar_among
from totemd.ha.core.model.definitions import Definition, Fencing, Policy
from totemd.ha.core.model.signals import Signals
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.warning_kinds import LEAVING
from totemd.ha.core.placing.eligibility import Eligibility
from totemd.ha.core.placing.predecessors import find_predecessors
from totemd.ha.core.placing.sightings import Sightings
from totemd.ha.core.placing.standing import Standing
from totemd.ha.core.power.switching import with_switches
from totemd.ids import NodeId


class Placement:
    """Puts together what the runners say, what the owner record says, and which nodes are eligible."""

    def __init__(
        self,
        snapshot: Snapshot,
        present: Mapping[str, NodeId],
        name: str,
        definition: Definition,
        announced: Signals | None = None,
    ) -> None:
        """`present` maps the random id of each connected totemd-services process to its node id."""
        policy = snapshot.policy
        self.definition = definition
        self.sightings = Sightings(snapshot, present, name, definition, announced or Signals(present))
        self.standing = Standing(snapshot.owners.get(name), definition, present, self.sightings)
        self.eligibility = Eligibility(name, definition, policy.drained, self.sightings, self.standing)
        self.predecessors = find_predecessors(snapshot, name, definition, self.sightings, self.standing)
        """The records of the other services that may still have its units or addresses, unless they have expired."""
        self.memory_mib = definition.memory_mib or self.sightings.guests_mib()
        self.contradiction = snapshot.contradictions.get(name, "")
        self.fenceable = snapshot.fence_devices.keys()
        """The nodes that have a fence device."""
        self.switchable = with_switches(snapshot.fence_devices)
        """The same, without those whose agent switches nothing. Only an administrator frees a service from these."""

        self.target = self._find_target()
        """The node to which an administrator is moving the service; 0 if none."""
        self.heir = self._find_heir()
        """The node that gets the guests' memory, and so the service, even if it is drained (MIG-5); 0 if none."""
        self.first_choice = self.target or self.standing.origin or self.standing.host
        """The node that gets the service if it is a candidate, whatever the other rules say; 0 if none."""
        self.is_unplaced = self.standing.needs_node or self._will_be_free(self.standing.host in policy.drained)
        """Whether it needs a node now or soon. The plan must not depend on the order in which services become free."""
        self.drain_target = self._find_drain_target(name, policy)
        """The node that the drain of the service's node has announced for it; 0 if none."""
        self.drain_manner = policy.manner_of(self.standing.host)
        self.manner = definition.manner if self.target else self.drain_manner
        """How the administrator wants the guests to leave."""

        # Only `plan` sets these.
        self.chosen: NodeId = 0
        """The node that is to have the service; 0 if none."""
        self.reason_to_move = ""
        """Why the plan has a better node for the running service; empty if it has none."""
        self.awaited: list[str] = []
        """Those of the services in `Definition.after` that do not run."""
        self.dependents: set[NodeId] = set()
        """The nodes that would have to stop a service before this one."""

    def _find_target(self) -> NodeId:
        if self.standing.is_requested and self.definition.target in self.eligibility.candidates:
            return self.definition.target
        return 0

    def _find_drain_target(self, name: str, policy: Policy) -> NodeId:
        record = self.standing.record
        # A released record still names its last owner, so a route lasts until the next claim.
        if record is None or record.owner.nodeid not in policy.drained:
            return 0
        route = policy.route_of(name)
        if route is None or (route.source, route.request) != (record.owner.nodeid, self.definition.request):
            return 0
        return route.target

    def _find_heir(self) -> NodeId:
        record = self.standing.record
        if record is None or not (record.migration.is_under_way and self.definition.started):
            return 0
        target = record.migration.target
        fitness = self.sightings.fitness.get(target)
        if fitness is None:
            return 0
        # A runner that is leaving still resumes what it has received.
        if bar_among(one for one in fitness.conditions if not (fitness.has_receiver and one.kind == LEAVING)):
            return 0
        is_candidate = target in self.eligibility.candidates
        if record.owner.nodeid == record.migration.source:
            return target if fitness.has_receiver or is_candidate else 0
        # After failed starts, the memory is still of use only there.
        return target if fitness.has_receiver and is_candidate else 0

    def _will_be_free(self, is_drained: bool) -> bool:
        standing = self.standing
        is_evicted = is_drained or self.sightings.is_leaving(standing.host)
        return standing.is_wanted and (is_evicted or standing.awaits_fencing)

    def with_room(self, nodes: list[NodeId], used_mib: Mapping[NodeId, int]) -> list[NodeId]:
        """Return those of the candidates `nodes` that are not known to lack the memory for the service."""
        if not self.memory_mib:
            return nodes
        capacity_mib = self.sightings.capacity_mib
        return [nodeid for nodeid in nodes if not 0 < capacity_mib(nodeid) < used_mib[nodeid] + self.memory_mib]

    def preference(self, nodeid: NodeId) -> int:
        """Return the node's position in the list of preferred nodes. Unlisted nodes share the last position."""
        prefer = self.definition.prefer
        return prefer.index(nodeid) if nodeid in prefer else len(prefer)

    def may_fence(self, owner: NodeId) -> bool:
        """Return whether the owner has a device, and may be powered off for the sake of this service."""
        has_device = owner in self.fenceable and self.definition.fencing != Fencing.NONE
        return has_device and not self.standing.is_fencing_in_vain

    def gains_without(self, owner: NodeId) -> bool:
        """Return whether another node could run the service if the owner were fenced."""
        return any(nodeid != owner for nodeid in self.eligibility.candidates)

    def why_waiting(self) -> str:
        """Name the services in `awaited`."""
        text = f"the service waits for {', '.join(self.awaited)} to run"
        if self.contradiction:
            text += f" ({self.contradiction}; correct that with `totemctl service set`)"
        return text
