"""Finds the services that may still have a unit or address which the files now give to another one (OWN-41)."""

from typing import Final

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.entries import observation_in
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.placing.sightings import Sightings
from totemd.ha.core.placing.standing import Standing
from totemd.ownership.rules import OwnerRecord
from totemd.releases import Feature, Release

KEPT_UNITS: Final = Feature("reports on the units of an ending service", Release(0, 6))


def find_predecessors(
    snapshot: Snapshot, name: str, definition: Definition, sightings: Sightings, standing: Standing
) -> dict[str, OwnerRecord]:
    """Return the records that must be released or expire before the service's first start, by service."""
    is_established = _is_established(definition, standing)
    if is_established and standing.owner:
        return {}
    # An established service had its parts until its release, so only a later record can have got them.
    released_at = snapshot.versions.get(f"{OWNERS}/{name}", 0) if is_established else 0
    predecessors = {}
    for other, record in snapshot.unexplained_owners.items():
        is_earlier = snapshot.versions.get(f"{OWNERS}/{other}", released_at) < released_at
        if other != name and not is_earlier and not _is_ruled_out(record, sightings):
            predecessors[other] = record
    return predecessors


def has_heedless_runners(snapshot: Snapshot) -> bool:
    """Return whether a runner is too old to wait for a predecessor. An absent one may return at any moment."""
    return any(report.release < KEPT_UNITS.since for report in snapshot.reports.values())


def _is_established(definition: Definition, standing: Standing) -> bool:
    """Return whether the service has run as it is now defined."""
    record = standing.record
    if record is None:
        return False
    # Release 0.4.0 does not record what has run.
    has_run = record.ran_on and record.ran_with.parts in (0, definition.resources.checksum)
    return bool(has_run) and (standing.runs or record.examined == definition.revision)


def _is_ruled_out(record: OwnerRecord, sightings: Sightings) -> bool:
    """Return whether the node of another service's record has looked for this service's parts, and found none."""
    nodeid = record.owner.nodeid
    entry = sightings.fitness.get(nodeid)
    if entry is None or observation_in(entry, entry.conditions).suggests_copy:
        return False
    # An older runner overlooks the units that it has itself started for another service.
    is_own_start = sightings.reports[nodeid].instance == record.owner.instance
    return not (is_own_start and nodeid in sightings.runners_without(KEPT_UNITS))
