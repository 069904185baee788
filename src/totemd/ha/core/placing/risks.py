"""Decides whether a service may outlast its deadline on a node, so that no wait makes a takeover safe."""

from collections.abc import Collection, Iterator
from enum import StrEnum

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition, Fencing
from totemd.ha.core.model.reports import Caveat, ManagedUnit
from totemd.ha.core.model.templates import Payload, payload_of
from totemd.ha.core.model.warning_kinds import ESCAPES, MOUNT, UNGUARDED
from totemd.ids import NodeId
from totemd.record import record


class Hazard(StrEnum):
    """Why a unit needs fencing by default. An administrator accepts one by the id VALUE:UNIT, if it has a warning."""

    GUEST = "guest"
    """Its disks may be shared, and a host that was frozen goes on writing to them."""
    STORAGE = MOUNT
    ESCAPING = ESCAPES
    STOP_COMMAND = "stop-command"


@record
class Risks:
    """The reasons for which a service on one node is not taken over after the usual wait."""

    escapes: bool = False
    """Killing the units may not end the payload, and nobody has accepted that (OWN-14)."""
    needs_power_off: bool = False
    """A takeover must wait until the host is off (OWN-22)."""
    unfenced_disk: bool = False
    """A hung unmount would leave two nodes writing to a disk, and nobody has accepted that (OWN-28)."""
    may_return: bool = False
    """The node's next boot would start the payload, and nobody has accepted that. Fencing does not help (OWN-14)."""

    @property
    def forbid_timed_takeover(self) -> bool:
        return self.escapes or self.needs_power_off or self.unfenced_disk or self.may_return


def _hazards_of(unit: ManagedUnit) -> Iterator[Hazard]:
    payload = payload_of(unit.name)
    if payload is Payload.GUEST:
        yield Hazard.GUEST
    if payload is Payload.FOREIGN or unit.escapes:
        yield Hazard.ESCAPING
    if payload is Payload.DEVICE or unit.disk or unit.name.endswith(".mount"):
        yield Hazard.STORAGE
    elif unit.needs_stop_command:
        yield Hazard.STOP_COMMAND


def accepts_second_copy(definition: Definition, unit: str) -> bool:
    return any(f"{kind}:{unit}" in definition.acknowledged for kind in (UNGUARDED, ESCAPES))


def returning_units(definition: Definition, units: Collection[ManagedUnit]) -> tuple[str, ...]:
    """Return the units that cause `Risks.may_return`."""
    return tuple(unit.name for unit in units if unit.may_return and not accepts_second_copy(definition, unit.name))


def risks_on(
    nodeid: NodeId, definition: Definition, units: Collection[ManagedUnit], devices: Collection[NodeId]
) -> Risks:
    """Return the risks of a service that has `units` on a node. `devices` are the nodes that have a fence device."""
    demands_power_off = definition.fencing == Fencing.POWER
    may_return = bool(returning_units(definition, units))
    if definition.terms.watchdog_s:
        return Risks(needs_power_off=demands_power_off, may_return=may_return)

    # The definition counts even before the node has examined it.
    listed = map(ManagedUnit, definition.resources.units)
    disks = (ManagedUnit(name, disk=True) for name in definition.disks_to_fence)
    hazards = {(hazard, unit.name) for unit in (*units, *listed, *disks) for hazard in _hazards_of(unit)}
    unaccepted = {hazard for hazard, name in hazards if f"{hazard}:{name}" not in definition.acknowledged}

    fenceable = definition.fenceable_among(devices)
    # A device is used even if the risk is accepted.
    uses_device = nodeid in fenceable and bool(hazards)
    # Once any node has a device, the administrator expects fencing on all.
    expects_device = bool(fenceable) and bool(unaccepted)
    return Risks(
        escapes=Hazard.ESCAPING in unaccepted,
        needs_power_off=demands_power_off or uses_device or expects_device,
        unfenced_disk=definition.needs_fence_device and nodeid not in fenceable,
        may_return=may_return,
    )


def is_lifted_by_fencing(warning: Caveat | Condition) -> bool:
    """Return whether a warning only describes a hazard, so that a fenced service need not show it."""
    return warning.kind in tuple(Hazard)
