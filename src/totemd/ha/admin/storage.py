"""What a disk or a guest means for a proposed definition: other default times. No IO."""

from collections.abc import Mapping

from totemd.ha.admin.settings import needs_inquiry, same_parts
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.templates import Payload, payload_of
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


def with_disks_to_fence(view: View, name: str, new: Definition, answers: Mapping[NodeId, Assessment]) -> Definition:
    """Return the definition to store. Release 0.6 reads this; it goes with the next release."""
    old = view.snapshot.definitions.get(name)
    if not needs_inquiry(old, new):
        return new
    disks = {unit.name for unit in _units(view, name, new, answers) if unit.disk}
    judged = [unit for nodeid, answer in answers.items() if nodeid in (new.allow or answers) for unit in answer.units]
    if old and (not judged or any(unit.missing for unit in judged)):
        # The new units may pull in the former disks.
        disks.update(old.disks_to_fence)
    return replace(new, disks_to_fence=tuple(sorted(disks)))
