"""Decides what proves that a lost owner has stopped a service, so that a standby may start it (OWN-14).

At its deadline, an owner kills the cgroups of the service's units. The passing of that time is proof only if the kill
ends the service, and no write to a shared disk can still be on its way. Any other unit needs fencing: a fence device,
or a watchdog. A virtual machine's watchdog is paused together with its host, which then goes on writing, so it does not
fence a disk. No fencing helps against a container or guest that is not named, because the next boot may start it.

A unit without the fencing that it needs has one warning, whose id names the reasons: unfenced:UNIT/REASON. Only an
administrator can then free the service, unless they have accepted each reason. All of this follows from the units as
they are now. Only the use of an engine outlasts a stop, so the owner record keeps that reason and its node (OWN-42).
"""

import shlex
from collections.abc import Collection
from enum import Enum, StrEnum, auto
from typing import Final

from totemd.ha.core.model import migrations
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition, Fencing
from totemd.ha.core.model.guards import awaits_guards
from totemd.ha.core.model.payload_names import PayloadKind
from totemd.ha.core.model.reports import Fitness, ManagedUnit
from totemd.ha.core.model.templates import Payload, payload_of
from totemd.ha.core.model.warning_kinds import UNFENCED
from totemd.ids import NodeId
from totemd.ownership.rules import OwnerRecord
from totemd.record import record

IF_UNNAMEABLE: Final = "if docker, podman or libvirt does not know it by name, turn off its autostart on every node"


class Proof(Enum):
    """What a standby needs before it takes a service from a lost owner."""

    TIME = auto()
    """The deadline has passed, and so has the timeout of any watchdog."""
    POWER_OFF = auto()
    """A fence device has confirmed that the owner is off (OWN-22)."""
    ADMINISTRATOR = auto()
    """Someone has declared the owner off, because it lacks fencing."""
    ADMINISTRATOR_DESPITE_FENCING = auto()
    """The same, because the owner's next boot may start a container or guest."""


class Reason(StrEnum):
    """How a unit may outlast its service's deadline. The values are parts of the warning's id."""

    ENGINE = "engine"
    DISK = "disk"
    OUTSIDE_WORK = "outside-work"
    STOP_COMMAND = "stop-command"
    KIND = "kind"
    """It is a mount of a disk, a device, a guest or an agent. The unit's name says so, and no edit changes it."""


@record
class Machine:
    """What matters about the host of a service."""

    has_fence_device: bool = False
    is_virtual: bool = False


def reasons_of(unit: ManagedUnit) -> dict[Reason, str]:
    """Return why time proves no stop of a unit, the gravest reason first. Each has a clause that follows the name."""
    payload = payload_of(unit.name)
    reasons = {}
    if unit.may_return:
        evidence = f" (it {unit.engine_use})" if unit.engine_use else ""
        reasons[Reason.ENGINE] = (
            f"may start a container or guest that has no guard, and that returns at a boot{evidence}"
        )
    if payload is Payload.DEVICE or (unit.disk and unit.name.endswith(".mount")):
        reasons[Reason.KIND] = "has a disk that two hosts can write"
    # podman's images are the host's own, but the other two open whatever image their definition names.
    elif payload is Payload.GUEST and not unit.name.startswith("ha-podman@"):
        reasons[Reason.KIND] = "is a guest, whose disks may be shared"
    elif payload is Payload.FOREIGN:
        reasons[Reason.KIND] = "leaves behind what its agent has set up, if it is killed"
    if Reason.KIND in reasons:
        return reasons
    if unit.disk:
        evidence = f" (it uses {unit.used_mount}, which not every node mounts at boot)" if unit.used_mount else ""
        reasons[Reason.DISK] = f"has a disk that two hosts can write{evidence}"
    if unit.escapes:
        evidence = unit.outside_work or "another program runs its payload"
        reasons[Reason.OUTSIDE_WORK] = f"has work outside its cgroup ({evidence})"
    if unit.needs_stop_command:
        reasons[Reason.STOP_COMMAND] = "is ended only by its stop command"
    return reasons


def warning_id(unit: str, *reasons: Reason) -> str:
    """Return the id that accepts these reasons of a unit."""
    if reasons == (Reason.KIND,):
        return f"{UNFENCED}:{unit}"
    return "/".join([f"{UNFENCED}:{unit}", *reasons])


def accepts(definition: Definition, unit: str, reason: Reason) -> bool:
    """Return whether an administrator has accepted one reason of one unit."""
    for warning in definition.acknowledged:
        name, *reasons = warning.split("/")
        if name == warning_id(unit) and reason in (reasons or [Reason.KIND]):
            return True
    return migrations.accepts(definition.acknowledged, unit, reason)


def _may_have_disk(unit: ManagedUnit, definition: Definition) -> bool:
    """Return whether a unit may write to a shared disk. An agent or a stop command may be there to release one."""
    if unit.disk or unit.needs_stop_command or payload_of(unit.name):
        return True
    return any(payload.kind is PayloadKind.LIBVIRT for payload in definition.named_payloads)


def _watchdog_suffices(unit: ManagedUnit, definition: Definition, machine: Machine) -> bool:
    return bool(definition.terms.watchdog_s) and not (machine.is_virtual and _may_have_disk(unit, definition))


def _uses_device(definition: Definition, machine: Machine) -> bool:
    """Return whether a takeover may wait for a power-off. If that is demanded, it waits even without a device."""
    return definition.fencing == Fencing.POWER or (machine.has_fence_device and definition.fencing == Fencing.AUTO)


def _open_reasons(unit: ManagedUnit, definition: Definition, machine: Machine) -> dict[Reason, str]:
    """Return those of a unit's reasons that its node's fencing does not answer."""
    is_fenced = _watchdog_suffices(unit, definition, machine) or _uses_device(definition, machine)
    return {reason: text for reason, text in reasons_of(unit).items() if reason is Reason.ENGINE or not is_fenced}


def _needing_fencing(definition: Definition, units: Collection[ManagedUnit]) -> list[ManagedUnit]:
    # The name of one of our templates tells enough, even before a node has examined the service.
    by_name = {name: ManagedUnit(name) for name in definition.resources.units}
    by_name |= {unit.name: unit for unit in units}
    return list(filter(reasons_of, by_name.values()))


def unfenced_units(definition: Definition, units: Collection[ManagedUnit], machine: Machine) -> list[ManagedUnit]:
    """Return the units that have the warning, whether or not it is accepted."""
    return [unit for unit in _needing_fencing(definition, units) if _open_reasons(unit, definition, machine)]


def is_accepted(unit: ManagedUnit, definition: Definition, machine: Machine) -> bool:
    """Return whether an administrator has accepted all reasons in a unit's warning."""
    return all(accepts(definition, unit.name, reason) for reason in _open_reasons(unit, definition, machine))


def unaccepted_units(definition: Definition, units: Collection[ManagedUnit], machine: Machine) -> list[ManagedUnit]:
    """Return the units that prevent an automatic takeover."""
    return [unit for unit in _needing_fencing(definition, units) if not is_accepted(unit, definition, machine)]


def required_proof(definition: Definition, units: Collection[ManagedUnit], machine: Machine) -> Proof:
    """Return what a takeover needs if a host that has these units of a service is lost."""
    unaccepted = unaccepted_units(definition, units, machine)
    if returning_units(definition, unaccepted):
        return Proof.ADMINISTRATOR_DESPITE_FENCING
    if unaccepted:
        return Proof.ADMINISTRATOR
    if definition.fencing == Fencing.POWER:
        return Proof.POWER_OFF
    # A device is used even if the risk is accepted.
    has_watchdog = all(_watchdog_suffices(unit, definition, machine) for unit in _needing_fencing(definition, units))
    if _uses_device(definition, machine) and not has_watchdog:
        return Proof.POWER_OFF
    return Proof.TIME


def warning_about(unit: ManagedUnit, service: str, definition: Definition, machine: Machine) -> Condition:
    """Return the warning about one of `unfenced_units`, with all that would restore the automatic takeover."""
    reasons = _open_reasons(unit, definition, machine)
    evidence = f"{unit.name} {', and '.join(reasons.values())}"
    change = f"totemctl service set {service}"
    cure = "give each node a fence device with `totemctl fence set`"
    if definition.fencing == Fencing.NONE:
        cure += f" and run `{change} --fencing auto`"
    if unit.may_return and not (len(reasons) > 1 and accepts(definition, unit.name, Reason.ENGINE)):
        naming = f"name it with `{change} --payload KIND:NAME`"
        cure = f"{naming}; {IF_UNNAMEABLE} and acknowledge {warning_id(unit.name, Reason.ENGINE)}"
    elif machine.is_virtual and _may_have_disk(unit, definition):
        evidence += ", and a watchdog does not fence that on a virtual machine"
    else:
        evidence += ", and there is no fencing"
        cure = f"run `{change} --watchdog SECONDS`, or {cure}"
    warning = warning_id(unit.name, *reasons)
    command = shlex.join(["totemctl", "service", "acknowledge", service, warning])
    remedy = f"for an automatic takeover, {cure}; or accept that two nodes may have it at once with `{command}`"
    if unit.used_mount and Reason.DISK in reasons:
        # The condition comes first, because a shared disk that two hosts mount at boot is corrupted.
        remedy = (
            f"if {unit.used_mount} is a local disk that no other host can reach, put it into /etc/fstab without noauto "
            "on each node that has such a disk, run `systemctl daemon-reload` there, and then "
            f"`totemctl service restart {service}`; otherwise, {remedy}"
        )
    return Condition(UNFENCED, warning.partition(":")[2], evidence, remedy=remedy)


def why_unfenced(service: str, definition: Definition, units: Collection[ManagedUnit], machine: Machine) -> str:
    """Return the text of the first warning that is not accepted, or ""."""
    for unit in unaccepted_units(definition, units, machine):
        return warning_about(unit, service, definition, machine).text
    return ""


def recorded_units(definition: Definition, record: OwnerRecord, nodeid: NodeId) -> tuple[str, ...]:
    """Return the units that a record keeps on this node. New names make its evidence obsolete."""
    has_new_names = bool(definition.payloads) and awaits_guards(definition, record)
    return record.pinned_by if record.pinned_to == nodeid and not has_new_names else ()


def returning_units(definition: Definition, units: Collection[ManagedUnit]) -> tuple[str, ...]:
    """Return the units that keep the service on its node (OWN-42)."""
    return tuple(unit.name for unit in units if unit.may_return and not accepts(definition, unit.name, Reason.ENGINE))


def engine_warnings(
    service: str, definition: Definition, record: OwnerRecord, report: Fitness | None
) -> list[Condition]:
    """Return the open warnings of the units that a record keeps on a node, given that node's report."""
    # Nobody updates a released record, but the node reports once it guards the new names.
    if definition.payloads and report and report.units and not any(unit.may_return for unit in report.units):
        return []
    use = f"has used an engine on node {record.pinned_to}"
    units = [ManagedUnit(name, may_return=True, engine_use=use) for name in record.pinned_by]
    unaccepted = returning_units(definition, units)
    return [warning_about(unit, service, definition, Machine()) for unit in units if unit.name in unaccepted]
