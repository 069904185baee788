"""Finds the services that may still have a unit or address which the files now give to another one (OWN-41)."""

from totemd.ha.core.model.contradictions import has_run_with
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.entries import observation_in
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.placing.sightings import Sightings
from totemd.ha.core.placing.standing import Standing
from totemd.ownership.rules import OwnerRecord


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


def _is_established(definition: Definition, standing: Standing) -> bool:
    """Return whether the service has run as it is now defined."""
    record = standing.record
    if record is None:
        return False
    has_run = record.ran_on and has_run_with(definition.resources.checksum, record)
    return bool(has_run) and (standing.runs or record.examined == definition.revision)


def _is_ruled_out(record: OwnerRecord, sightings: Sightings) -> bool:
    """Return whether the node of another service's record has looked for this service's parts, and found none."""
    nodeid = record.owner.nodeid
    entry = sightings.fitness.get(nodeid)
    if entry is None or sightings.reports[nodeid].is_too_old:
        return False
    return not observation_in(entry, entry.conditions).suggests_copy
