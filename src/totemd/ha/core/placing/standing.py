"""What a service's owner record means now, given which runners are connected and what they signal."""

from collections.abc import Mapping

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.placing.sightings import Sightings
from totemd.ha.core.placing.suspension import standing_blame
from totemd.ids import NodeId
from totemd.ownership.migration import NO_MIGRATION
from totemd.ownership.rules import AUTOMATIC, FROZEN, OwnerRecord
from totemd.ownership.states import State


class Standing:
    """Who has the service, in what state, and whether a failed stop is held against it.

    The initial values are those of a service without a record.
    """

    def __init__(
        self, record: OwnerRecord | None, definition: Definition, present: Mapping[str, NodeId], sightings: Sightings
    ) -> None:
        self.record = record
        self.is_requested = definition.request != (record.request if record else 0)
        """Whether the administrator's latest request has yet to be carried out."""
        self.migration = record.migration if record else NO_MIGRATION
        self.released = False
        """Whether the recorded owner has stopped the service and given it up, but cannot record that."""
        self.signalled_state = ""
        """The service's true state if its owner cannot record it; otherwise empty."""
        self.is_held = False
        """Whether the runner that the record names is connected."""
        self.owner: NodeId = 0
        """The node that has the service, whether or not it is there; 0 if none."""
        self.host: NodeId = 0
        """The node that has the service and a runner; 0 if none. A restarted runner keeps its node's services."""
        self.former_owner: NodeId = 0
        """The node that has the service, or had it until a failure or a shutdown; 0 if none."""
        self.origin: NodeId = 0
        """The node from which the service came to one that could not start it; 0 if none."""
        self.runs = False
        self.can_stop = False
        """Whether the service has an owner that would stop it at a shutdown."""
        self.blame = standing_blame(record, definition, sightings.ended)
        """The failed stop that has cost a host, or is about to (OWN-30)."""
        self.has_cost_host = self.blame is not None and self.blame.is_final
        self.is_suspended = self.blame is not None and self.blame.suspends
        self.is_wanted = definition.started and not (definition.maintenance or self.is_suspended)
        """Whether the service is to be started if it does not run."""

        if record is not None:
            self._note_owner(record, present, sightings)
            self._note_past(record)
            self._note_state(record, definition)
        assert self.host in (0, self.owner)
        assert self.owner or not (self.runs or self.can_stop)

    def _note_owner(self, record: OwnerRecord, present: Mapping[str, NodeId], sightings: Sightings) -> None:
        self.released = record.has_ended(sightings.ended)
        self.is_held = record.owner.instance in present
        if signal := sightings.signals.get(record.owner.instance):
            self.signalled_state = signal.state
        if record.owner.instance and not self.released:
            self.owner = record.owner.nodeid
        if self.owner in present.values():
            self.host = self.owner

    def _note_past(self, record: OwnerRecord) -> None:
        # A request says anew where the service is to be.
        if self.is_requested:
            return
        if self.owner or record.left_for_shutdown:
            self.former_owner = record.owner.nodeid
        if not self.owner and record.owner.nodeid != record.ran_on:
            self.origin = record.ran_on

    def _note_state(self, record: OwnerRecord, definition: Definition) -> None:
        if not (self.owner and self.is_held):
            return
        state = self.signalled_state or record.state
        is_frozen = record.terms.mode == FROZEN
        self.runs = state == State.RUNNING and (is_frozen or definition.started)
        self.can_stop = state != State.BLOCKED and not is_frozen

    @property
    def needs_node(self) -> bool:
        """Whether the service is wanted, and free now or once its absent owner's time has run out."""
        if self.host or not self.is_wanted:
            return False
        return self.record is None or not self.owner or self.record.terms.mode == AUTOMATIC

    @property
    def awaits_fencing(self) -> bool:
        """Whether the service will be free once its absent owner is powered off."""
        return self.record is not None and self.record.power_fenced and not self.host

    @property
    def has_never_run(self) -> bool:
        """Whether the record shows that a blocked service has not run as it is now defined."""
        if self.is_suspended or self.record is None:
            return True
        # A pending blame prevails, because a restarted runner does not know which units were started.
        if self.blame is not None and not self.has_cost_host:
            return False
        return self.record.is_unproven or not self.record.ran_on

    @property
    def spares_host(self) -> bool:
        """Whether a failed stop is no cause for fencing."""
        return self.has_cost_host or self.has_never_run

    @property
    def is_fencing_in_vain(self) -> bool:
        """Whether the service would not start elsewhere even if its owner were off."""
        may_return = self.record is not None and self.record.may_return
        return may_return or (self.has_cost_host and self.is_suspended)
