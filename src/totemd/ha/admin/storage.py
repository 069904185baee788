"""What a disk or a guest means for a proposed definition: other defaults, and the need for fencing. No IO."""

from collections.abc import Mapping

from totemd.ha.admin.settings import needs_inquiry, same_parts
from totemd.ha.core.model.definitions import Definition, Fencing
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.templates import Payload, payload_of
from totemd.ha.core.model.warning_kinds import MOUNT
from totemd.ha.core.placing.risks import is_lifted_by_fencing, risks_on
from totemd.ha.settings import DEFAULTS, SETTINGS, Settings, settings_of
from totemd.ha.status import View
from totemd.ids import NodeId
from totemd.record import replace


def _may_be_disk(unit: str) -> bool:
    return unit.endswith(".mount") or payload_of(unit) is Payload.DEVICE


def _units(view: View, name: str, definition: Definition, answers: Mapping[NodeId, Assessment]) -> list[ManagedUnit]:
    """Return a definition's units on its allowed nodes. A mount that none of them has judged counts as a disk."""
    old = view.snapshot.definitions.get(name)
    reports = view.snapshot.fitness if old and same_parts(old, definition) else {}
    known = {nodeid: one[name].units for nodeid, one in reports.items() if name in one}
    known |= {nodeid: one.units for nodeid, one in answers.items() if one.units}
    allowed = known.keys() & (definition.allow or known)
    judged = [unit for nodeid in allowed - view.too_old for unit in known[nodeid] if not unit.missing]
    names = {*definition.resources.units, *(unit.name for nodeid in allowed for unit in known[nodeid])}
    return judged + [ManagedUnit(one, disk=_may_be_disk(one)) for one in names - {unit.name for unit in judged}]


def is_stateful(view: View, name: str, new: Definition, answers: Mapping[NodeId, Assessment]) -> bool:
    """Return whether the service has a disk or a guest, listed or pulled in."""
    return any(unit.is_stateful for unit in _units(view, name, new, answers))


def keeping_times(settings: Settings, old: Definition, *, replaces: bool) -> Settings:
    """Fill in the omitted times that an earlier run of the same `service add` may have stored.

    Those lie between the plain defaults and the ones for a disk, which a watchdog shortens.
    """
    kept, stored = dict(settings), settings_of(old)
    for one in SETTINGS:
        if one.stateful and kept.get(one.key, 0) is None:
            plain = DEFAULTS[one.key]
            if plain <= stored[one.key] <= (plain if replaces else one.stateful):
                kept[one.key] = stored[one.key]
    return kept


def mount_warnings(view: View, name: str, new: Definition, answers: Mapping[NodeId, Assessment]) -> set[str]:
    """Return the ids of the warnings for which UNFENCED_DISK stands."""
    units = _units(view, name, new, answers)
    return new.disk_warnings | {f"{MOUNT}:{unit.name}" for unit in units if _may_be_disk(unit.name)}


def with_fence_devices(view: View, new: Definition, answers: Mapping[NodeId, Assessment]) -> dict[NodeId, Assessment]:
    """Return the answers without the warnings and hazards that a node's fence device lifts."""
    result = dict(answers)
    for nodeid in answers.keys() & new.fenceable_among(view.fenceable):
        answer = answers[nodeid]
        lifted = {one.text for one in answer.warnings if is_lifted_by_fencing(one)}
        warnings = tuple(one for one in answer.warnings if one.text not in lifted)
        hazards = tuple(text for text in answer.hazards if text not in lifted)
        risks = risks_on(nodeid, new, answer.units, view.fenceable)
        result[nodeid] = replace(answer, warnings=warnings, hazards=hazards, power_fenced=risks.needs_power_off)
    return result


def _shows_all_units(answer: Assessment) -> bool:
    """A failed examination lists no units, and a missing unit does not show what it would pull in."""
    return bool(answer.units) and not any(unit.missing for unit in answer.units)


def _is_fenced(view: View, definition: Definition) -> bool:
    if definition.terms.watchdog_s or definition.fencing == Fencing.POWER:
        return True
    return view.all_have_devices(definition, view.snapshot.fence_devices)


def with_disks_to_fence(view: View, name: str, new: Definition, answers: Mapping[NodeId, Assessment]) -> Definition:
    """Return the definition to store, in which disks prevent a takeover without fencing (OWN-28).

    A disk that has been failing over without fencing keeps doing so.
    """
    old = view.snapshot.definitions.get(name)
    if not needs_inquiry(old, new):
        return new
    disks = {unit.name for unit in _units(view, name, new, answers) if unit.disk}
    if old and not _is_fenced(view, old):
        old_answers = answers if same_parts(old, new) else {}
        old_units = {unit.name for unit in _units(view, name, old, old_answers)}
        disks -= old_units.difference(old.disks_to_fence)
    allowed = answers.keys() & (new.allow or answers)
    is_examined = any(_shows_all_units(answers[nodeid]) for nodeid in allowed)
    if old and new.resources.units and not is_examined:
        # The new units may pull in the former disks.
        disks.update(old.disks_to_fence)
    return replace(new, disks_to_fence=tuple(sorted(disks)))
