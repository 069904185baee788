"""Judges whether a service's units suit failover, and what a proposed definition would do to this host."""

from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Final

import trio

from totemd.errors import OperatorError
from totemd.ha.core.model.conditions import Condition, bar_among
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.entries import as_caveats
from totemd.ha.core.model.inquiries import Assessment, Neighbour
from totemd.ha.core.model.observation import Observation, combine
from totemd.ha.core.model.reports import Caveat
from totemd.ha.core.model.templates import time_for_agents_s
from totemd.ha.core.model.warning_kinds import UNSTARTABLE
from totemd.ha.core.placing.risks import Reason, accepts, warning_id
from totemd.ha.definitions import StoreUnavailable
from totemd.ha.runner import cgroups, escapes
from totemd.ha.runner.guests.qemu import lookout
from totemd.ha.runner.inventory import Inventory
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.supervisors.watch import Preview
from totemd.ha.runner.units import Unit
from totemd.ha.runner.watches import drivers
from totemd.ha.runner.watches.used_disks import UsedDisks, with_mount
from totemd.host.shortage.threads import in_thread

PROBE_S: Final = 20.0
TRIAL_S: Final = 5.0


def caveats(scope: Scope) -> Iterator[Condition]:
    """Yield all warnings about a service's units."""
    yield from scope.caveats
    for name, member in scope.members.items():
        unit = member.unit
        if scope.ends_by_itself(name):
            text = f"{name} has Type=oneshot, so it counts as failed when its command ends: set RemainAfterExit=yes"
            yield Condition("oneshot", name, text)
        if unit.kill_mode in ("none", "process") and not unit.payload:
            yield Condition(
                "kill-mode",
                name,
                f"{name} has KillMode={unit.kill_mode}, "
                "but totemd-services will still kill any processes that remain after the unit stops",
            )


def unstoppable(scope: Scope, definition: Definition) -> Iterator[str]:
    """Yield a refusal for each unit whose work outlasts even an orderly stop, so that no fencing helps."""
    for name, member in scope.members.items():
        unit = member.unit
        is_stopped = unit.has_stop_command or unit.hands_to_engine or unit.payload
        if unit.handover and unit.remains and not (is_stopped or accepts(definition, name, Reason.OUTSIDE_WORK)):
            yield (
                f"nothing stops the work of {name} ({unit.handover}), so a move would start a second copy: "
                f"give the unit an ExecStop=, or accept that with --acknowledge {warning_id(name, Reason.OUTSIDE_WORK)}"
            )


def weigh_obstacles(probed: Mapping[str, Observation]) -> tuple[str, list[Condition]]:
    """Return what rules out a start here, and warnings for the obstacles that may be wrong."""
    certain = []
    forecasts = []
    for unit_name, seen in probed.items():
        if seen.obstacle and not bar_among(seen.conditions):
            forecasts.append(Condition(UNSTARTABLE, unit_name, f"the start may fail, because {seen.obstacle}"))
        else:
            certain.append(seen)
    return combine(*certain).obstacle, forecasts


async def guest_clashes(name: str, definition: Definition, assessed: Assessment) -> tuple[Caveat, ...]:
    """Warn of the disks and MAC addresses that would keep a proposed service's guests from booting."""
    units = [unit.name for unit in assessed.units]
    # The boot decides in any case.
    with trio.move_on_after(TRIAL_S):
        return as_caveats(await in_thread(lookout.preview, name, definition, units, abandon_on_cancel=True))
    return ()


async def assess(inventory: Inventory, name: str, definition: Definition, beside: Collection[Neighbour]) -> Assessment:
    """Work out what managing a definition's units would do here, without changing anything. Raises OSError."""
    systemd = inventory.systemd
    scope, objections = await inventory.preview(name, definition.resources, beside)
    members = [member.unit for member in scope.members.values() if not member.unit.is_template]
    dependents = await _dependents(inventory, members)
    states = await systemd.refresh(unit.name for unit in (*members, *dependents))
    active = {key for key, state in states.items() if state not in ("inactive", "failed")}
    # A device that is active on several nodes does not tell where the service runs.
    devices = {unit.name for unit in members if unit.is_device} - active
    probed: dict[str, Observation] = {}
    limit_s = PROBE_S + time_for_agents_s(definition.resources.units)
    try:
        with trio.fail_after(limit_s), suppress(StoreUnavailable):
            probed = await drivers.probe(scope, definition, active, adopts=False)
    except trio.TooSlowError:
        objections.append(f"a resource may be active, because the agents took over {limit_s:g} s to tell")
    for unit_name, seen in (*drivers.look(scope.members).items(), *probed.items()):
        if seen.is_present:
            active.add(unit_name)
        elif not seen.is_absent:
            objections.append(seen.evidence)
    handed_over = Preview(Scope(), ())
    try:
        handed_over = await in_thread(Preview, scope, definition.named_payloads, abandon_on_cancel=True)
    except OperatorError as error:
        objections.append(f"a container or guest may be active: {error}")
    active.update(handed_over.active)
    dependents = [unit for unit in dependents if unit.name in active]
    vital = _vital((*members, *dependents))
    objections += vital.values()
    warnings = {caveat.id: caveat for caveat in caveats(scope)}
    obstacle, forecasts = weigh_obstacles(probed)
    warnings |= {caveat.id: caveat for caveat in forecasts}
    escaped = {}
    for unit in members:
        if unit.name in active and await escapes.observe(systemd, unit):
            escaped[unit.name] = escapes.OBSERVED
    workers = [unit.name for unit in members if not unit.is_wrapper and not unit.kind.endswith("mount")]
    # Without a worker of its own, the service consists of just the units that would be left running everywhere.
    is_hollow = not (workers or any(unit.has_stop_command for unit in members))
    unsafe = ["unmanaged-mount", "common-disk"]
    unsafe += ("unmanaged-service", "unmanaged-target") if is_hollow else ()
    wrappers = [unit.name for unit in members if unit.kind == "service"]
    faults = await in_thread(drivers.reviewable_faults, scope, active, abandon_on_cancel=True)
    hazards = [caveat.text for caveat in warnings.values() if caveat.kind in unsafe]
    hazards += unstoppable(scope, definition)
    used_mounts = await UsedDisks().search(systemd, scope, definition.resources.shared)
    managed = (with_mount(handed_over.describe(one), used_mounts.get(one.name, "")) for one in scope.managed)
    shared_disks: tuple[str, ...] = ()
    # `faults` has the reason.
    with suppress(OperatorError):
        shared_disks = await in_thread(drivers.identities, scope.members, abandon_on_cancel=True)
    return Assessment(
        payloads=tuple(handed_over.stopped),
        shared_disks=shared_disks,
        mounted_disks=tuple(unit.source for unit in members if unit.is_disk),
        problem=next(iter((*scope.problems, *(fault.text for fault in faults))), obstacle),
        is_problem_of_boot=bool(faults) and not (scope.problems or obstacle) and all(one.is_of_qemu for one in faults),
        objections=(*scope.conflicts, *objections),
        vital_units=tuple(vital),
        hazards=(*hazards, *(fault.text for fault in faults if fault.is_unsafe)),
        warnings=as_caveats(warnings.values()),
        units=tuple(escapes.with_evidence(unit, escaped.get(unit.name, "")) for unit in managed),
        active=tuple(unit.name for unit in members if unit.name in active),
        dependents=tuple(unit.name for unit in dependents),
        running=not (active - devices).isdisjoint(workers or scope.listed) or any(cgroups.populated(wrappers)),
    )


def _vital(units: Collection[Unit]) -> dict[str, str]:
    """Return the objection to each unit that the host needs."""
    found = {}
    for unit in units:
        if role := unit.vital or (unit.sets_up_network and "the network"):
            found[unit.name] = f"{role} would stop, because the cluster would stop {unit.name}"
    return found


async def vital_units(inventory: Inventory, name: str, definition: Definition) -> dict[str, str]:
    """Return those objections of `assess`, by unit, for the units that the service lacks so far. Raises OSError."""
    members = [unit for unit in await inventory.unguarded_members(name, definition.resources) if not unit.is_template]
    dependents = await _dependents(inventory, members)
    states = await inventory.systemd.refresh(_vital(dependents))
    active = [unit for unit in dependents if states.get(unit.name, "inactive") not in ("inactive", "failed")]
    return _vital((*members, *active))


async def _dependents(inventory: Inventory, members: Collection[Unit]) -> list[Unit]:
    """Return the other units that systemd stops when the members stop or start."""
    names = [name for unit in members for name in (*unit.dependents, *unit.conflicts)]
    # Nearly every unit conflicts with these two.
    seen, found = {"shutdown.target", "umount.target", *(unit.name for unit in members)}, []
    for name in names:
        if name not in seen:
            seen.add(name)
            found.append(await inventory.describe(name))
            names.extend(found[-1].dependents)
    return found
