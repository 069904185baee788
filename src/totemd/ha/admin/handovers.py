"""Finds the units, addresses and payloads that pass from one service to another, and stops their givers. No IO.

A giver is at rest before the transaction that gives its part away, so the part is never active on two nodes. Its
definition records that it has run. Whichever run of the command comes next can therefore finish the handover.
"""

from collections.abc import Collection, Iterator, Mapping

from totemd.ha.admin.access import Writes
from totemd.ha.admin.requests import why_pending
from totemd.ha.core.model.definitions import Definition, payloads_beyond
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.settings import BLANK
from totemd.ha.status import View
from totemd.record import record, replace


@record
class Handover:
    """A unit, address or payload that a service is to get, and the service that has it now."""

    part: str
    giver: str


def is_wanted(definition: Definition) -> bool:
    """Return whether a service is to run, at the latest after a handover."""
    return definition.started or definition.stopped_for_handover


def present_units(view: View, name: str) -> set[str]:
    """Return the units that a service lists, and those that they pull in on some node."""
    units = set(view.snapshot.definitions[name].resources.units)
    for report in view.snapshot.reports_on(name):
        units.update(unit.name for unit in report.units)
    return units


def find_handovers(view: View, changed: Mapping[str, Definition], pruned: Collection[str]) -> dict[str, list[Handover]]:
    """Return what each changed service takes from others. A part that its service keeps is a conflict instead."""
    stored = view.snapshot.definitions
    successors = {**dict.fromkeys(pruned, BLANK), **changed}
    givers_by_part: dict[str, str] = {}
    for name in sorted(stored.keys() & successors.keys()):
        old = stored[name].resources
        new = successors[name].resources
        parts = old.exclusive
        if (old.units, old.shared) != (new.units, new.shared):
            parts |= present_units(view, name)
        givers_by_part |= dict.fromkeys(parts - new.exclusive, name)

    def taken_by(name: str) -> Iterator[Handover]:
        old = stored.get(name, BLANK)
        for part in sorted(changed[name].resources.exclusive - old.resources.exclusive):
            if part in givers_by_part:
                yield Handover(part, givers_by_part[part])
        for payload in payloads_beyond(changed[name], old):
            for giver in dict.fromkeys(view.snapshot.namers_of(payload).values()):
                if giver in successors and not any(map(payload.overlaps, successors[giver].named_payloads)):
                    yield Handover(str(payload), giver)

    return {name: [handover for handover in taken_by(name) if handover.giver != name] for name in changed}


def stop_writes(view: View, givers: Collection[str]) -> Writes:
    """Return the writes that stop those of the givers that are started."""
    writes = {}
    for name in givers:
        definition = view.snapshot.definitions[name]
        if definition.started:
            stopped = replace(definition, started=False, started_since=0, stopped_for_handover=True)
            writes[f"{DEFINITIONS}/{name}"] = stopped
    return writes


def why_not_at_rest(givers: Collection[str], view: View) -> str:
    """Return which stop is incomplete. A parallel run may have removed or started a giver, which ends the wait."""
    for name in givers:
        definition = view.snapshot.definitions.get(name)
        if definition is None or definition.started:
            continue
        if text := why_pending(name, 0, view):
            return text
    return ""
