"""What the parts of a service's controller share: its inputs, its memory, and the questions that several ask."""

from collections.abc import Callable
from enum import Enum, auto

from totemd.ha.core.guests.arrival import Arrival
from totemd.ha.core.guests.departure import Departure
from totemd.ha.core.lifecycle.examination import Examination
from totemd.ha.core.lifecycle.failback import Failback
from totemd.ha.core.lifecycle.job_wait import RunWait
from totemd.ha.core.lifecycle.legacy import Legacy
from totemd.ha.core.lifecycle.requests import Requests
from totemd.ha.core.lifecycle.succession import Succession
from totemd.ha.core.local.data_warnings import DataWarnings
from totemd.ha.core.local.following import FollowedCheck
from totemd.ha.core.local.incidents import Incidents
from totemd.ha.core.local.local_copy import LocalCopy
from totemd.ha.core.local.situation import Process, Situation
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition, same_resources
from totemd.ha.core.model.warning_kinds import OBJECTION
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.placing.risks import Machine, Proof, required_proof
from totemd.ha.core.ports import Stop, Workload
from totemd.ha.core.timer import Timer
from totemd.ids import NodeId
from totemd.ownership.migration import Migration
from totemd.ownership.rules import (
    FROZEN,
    Done,
    OwnerRecord,
    Ownership,
)
from totemd.ownership.states import FOREIGN, SUPERVISED, State


class Role(Enum):
    """What a runner is to a service."""

    OWNER = auto()
    """Its claim is acknowledged. It operates the service, and publishes its state."""
    HEIR = auto()
    """The owner record names its host: a predecessor's record, a reservation, or an unacknowledged claim."""
    CONTENDER = auto()
    """It stops any copy on its host, and claims the service once that is free and planned here."""


class Context:
    """One service on one node. Only `Service` assigns these attributes, and each part changes only its own state."""

    def __init__(
        self,
        process: Process,
        name: str,
        definition: Definition,
        placement: Placement,
        write: Callable[[OwnerRecord, Done], None],
        wake: Callable[[], None],
    ) -> None:
        self.process = process
        self.host = process.host
        self.nodeid = process.me.nodeid
        self.name = name
        self.wake = wake
        """Asks for another step at once."""
        self.timer = Timer()
        """Has the time of the present step. Each wait goes through it, or no step would end that wait."""

        self.definition = definition
        """The last valid definition."""
        self.removed = False
        """Whether the definition has been deleted. The service is then stopped and released."""
        self.placement = placement
        """Whether the service should run here."""
        self.nodes: tuple[NodeId, ...] = (self.nodeid,)
        """All nodes of the cluster, as the daemon has last named them."""

        self.ownership = Ownership(process.me, write, process.next_tenure)
        """Whether it may run here."""
        self.copy = LocalCopy(process.host, name, definition, self.timer)
        """Whether it does run here."""
        self.examination = Examination(self.nodeid, self.timer)
        """Whether the other nodes have looked for their copies. New units or addresses get a new one."""
        self.succession = Succession(process.me, self.timer)
        """Whether no other service still has its units or addresses. Each revision gets a new one."""
        self.incidents = Incidents(self.timer)
        self.data_warnings = DataWarnings(process.host, name)
        self.followed = FollowedCheck(self.timer)
        self.failback = Failback(self.nodeid, self.timer)
        self.job_wait = RunWait(self.timer)
        self.requests = Requests(definition, self.timer)
        self.legacy = Legacy()
        self.departure = Departure(process, name, self.copy, self.incidents, self.timer)
        self.arrival = Arrival(process, name, self.copy, self.incidents, self.timer)
        self._proof = Proof.TIME
        self._proof_inputs: object = None

    # The copy on this host

    @property
    def workload(self) -> Workload:
        return self.copy.workload

    @property
    def state(self) -> State:
        """The service's state on this node, as of the last step."""
        return self.copy.state

    @property
    def is_stopped(self) -> bool:
        """Whether it is verified that no part of the service is active on this node."""
        return self.copy.workload.state is State.STOPPED

    @property
    def is_outdated(self) -> bool:
        """Whether the workload manages other units or addresses than the definition has."""
        return not same_resources(self.copy.workload.resources, self.definition.resources)

    @property
    def objection(self) -> Condition | None:
        """What this host holds against an unchecked definition. Its effect is PENDING until it has looked (OWN-44)."""
        return next((one for one in self.workload.observation.conditions if one.kind == OBJECTION), None)

    @property
    def is_blocked(self) -> bool:
        """Whether parts of the service are still active after a failed stop, perhaps one of an earlier runner."""
        if self.state is State.BLOCKED:
            return True
        stored = self.ownership.record
        was_blocked = stored is not None and stored.state == State.BLOCKED
        has_remains = self.state in FOREIGN or self.state is State.STOPPING
        return was_blocked and has_remains

    @property
    def awaits_others(self) -> bool:
        """Whether its start waits for another service."""
        return bool(self.placement.awaited) and self.state in (State.ASSIGNED, State.HALTED)

    @property
    def proof(self) -> Proof:
        """What a standby would need to take the service from this node. Each step asks several times."""
        machine = Machine(self.nodeid in self.placement.fenceable, self.process.is_virtual)
        inputs = self.definition, self.workload.units, machine
        if inputs != self._proof_inputs:
            self._proof = required_proof(*inputs)
            self._proof_inputs = inputs
        return self._proof

    def begin_stop(self, stop: Stop) -> None:
        """Stop whatever is active, unless a stop that goes at least as far is under way."""
        if self.copy.begin_stop(stop):
            self.wake()

    # The owner record

    @property
    def is_owner(self) -> bool:
        return bool(self.ownership.token)

    def role(self, now: float) -> Role:
        """Return what this process is to the service. A release changes that in the middle of a step."""
        if self.ownership.token:
            return Role.OWNER
        if self.ownership.may_inherit(now):
            return Role.HEIR
        return Role.CONTENDER

    @property
    def own_record(self) -> OwnerRecord:
        """The owner record, which must name this node."""
        stored = self.ownership.record
        assert stored is not None
        assert stored.owner.nodeid == self.nodeid
        return stored

    @property
    def held_record(self) -> OwnerRecord | None:
        """The owner record if it names an owner, on whichever node."""
        stored = self.ownership.record
        if stored is None or not stored.owner.instance:
            return None
        return stored

    def was_frozen(self, now: float) -> bool:
        """Return whether the owner record names this host, and was written during maintenance."""
        return self.ownership.may_inherit(now) and self.own_record.terms.mode == FROZEN

    def is_on_unstable_node(self) -> bool:
        return not self.timer.reached(self.process.unstable_until)

    # The other nodes

    def is_other_node(self, nodeid: NodeId) -> bool:
        return nodeid not in (0, self.nodeid)

    @property
    def is_examined(self) -> bool:
        """Whether both waits before the first start of its units and addresses are over (OWN-12, OWN-41)."""
        return self.examination.complete and self.succession.is_over

    @property
    def awaits_guards(self) -> bool:
        """Whether a node may still start the service's new units or payloads at its boot (OWN-45)."""
        return bool(self.placement.sightings.unguarded(self.nodes))

    @property
    def is_stopped_elsewhere(self) -> bool:
        """Whether a start here would add no copy to those that other nodes may have (OWN-12, OWN-33, OWN-45)."""
        # An adoption adds none, nor does a restart in place.
        lacks_guards = self.awaits_guards and self.state not in FOREIGN
        is_in_doubt = (self.placement.sightings.unobserved or lacks_guards) and not self.copy.has_started
        return self.is_examined and not self.placement.sightings.strays and not is_in_doubt

    @property
    def is_pinned(self) -> bool:
        """Whether a move would only end the service, because no other node would take it (OWN-33)."""
        if self.placement.sightings.strays:
            return self.state in SUPERVISED
        return bool(self.placement.sightings.unobserved or self.awaits_guards) and self.copy.has_started

    # Migrations and maintenance

    @property
    def migration(self) -> Migration:
        """This owner's own move, or else the one that has brought the service here."""
        if self.departure.migration.source:
            return self.departure.migration
        return self.arrival.migration

    @property
    def must_continue(self) -> bool:
        """Whether a migration has left guests here that must be started before anything else is decided (MIG-5)."""
        return self.departure.runs_on or self.arrival.is_urgent

    def in_maintenance(self, situation: Situation) -> bool:
        """Return whether maintenance is in force. It waits for guests that are between two nodes."""
        is_between_nodes = self.must_continue or self.departure.delays_maintenance or self.arrival.is_passing_through
        return (situation.maintenance or self.definition.maintenance) and not is_between_nodes

    def operates(self, situation: Situation) -> bool:
        """Return whether this process starts and stops the service as its owner."""
        return self.is_owner and not self.in_maintenance(situation)
