"""Keeps a saved copy of a definition from repeating the commands that are stored in it (OWN-37).

A definition's file also holds the last move, restart, start or stop, and the runners obey whatever
they find there. So the store replaces those fields when anything but a service operation writes the file.
It also sets the revision, by which the runners tell whether all nodes have looked for the units (OWN-12),
marks new units and addresses as unchecked (OWN-44), and has new units and payloads wait for their guards (OWN-45).
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from totemd.documents import InvalidDocument, decode, encode
from totemd.files.core.entry import DIRECTORY, FILE, Names, split
from totemd.files.core.steps import Put
from totemd.files.core.tree import Tree
from totemd.ha.core.model.contradictions import awaits_vetting
from totemd.ha.core.model.definitions import Definition, Policy, same_resources, validate_name
from totemd.ha.core.model.guards import needs_guards, with_guard_wait
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY
from totemd.ha.core.model.warning_kinds import is_momentary
from totemd.ownership.migration import Manner
from totemd.ownership.rules import FROZEN, OwnerRecord
from totemd.ownership.states import State
from totemd.record import replace

COMMAND_FIELDS: Final = (
    "started",
    "started_since",
    "maintenance",
    "request",
    "target",
    "manner",
    "restart",
    "adopt",
    "discarded_runs",
    "stopped_for_handover",
)
_DEFINITIONS: Final = split(DEFINITIONS)


def without_commands(
    copy: Definition, current: Definition | None, owner: OwnerRecord | None, policy: Policy
) -> Definition:
    """Return the settings of `copy` with the commands that are in force."""
    acknowledged = {warning for warning in copy.acknowledged if not is_momentary(warning)}
    if current:
        acknowledged.update(filter(is_momentary, current.acknowledged))
    if acknowledged != set(copy.acknowledged):
        copy = replace(copy, acknowledged=tuple(sorted(acknowledged)))
    if current:
        return replace(copy, **{field: getattr(current, field) for field in COMMAND_FIELDS})
    copy = replace(copy, target=0, manner=Manner.ANY, adopt=0, stopped_for_handover=False)
    if owner is None:
        return copy
    copy = _with_state_of(owner, copy, policy)
    # Any other number would count as a request, which resumes a suspended service.
    request = max(owner.request, owner.blame.request)
    started_since = copy.started_since if request == copy.request else 0
    return replace(copy, request=request, restart=0, started_since=started_since)


def _with_state_of(owner: OwnerRecord, copy: Definition, policy: Policy) -> Definition:
    """An owner goes on with the last valid definition, so its record shows some of the commands in force."""
    if owner.state != State.RUNNING:
        return copy
    if owner.terms.mode != FROZEN:
        return replace(copy, started=True, maintenance=False)
    # The maintenance of all services hides whether this one has its own.
    return replace(copy, started=True, maintenance=copy.maintenance or not policy.maintenance)


def holds_definitions(place: Names) -> bool:
    """Return whether a path is that of a definition, or of a directory above them."""
    return place[:-1] == _DEFINITIONS or place == _DEFINITIONS[: len(place)]


def content_for(tree: Tree, version: int, place: Names, data: bytes) -> bytes:
    """Return what to store instead of `data` in a tree of this version. What the runners would ignore stays."""
    if place[:-1] != _DEFINITIONS:
        return data
    name = place[-1]
    try:
        validate_name(name)
        copy = decode(Definition, data)
    except InvalidDocument:
        return data
    current = stored(tree, Definition, f"{DEFINITIONS}/{name}")
    owner = stored(tree, OwnerRecord, f"{OWNERS}/{name}")
    policy = stored(tree, Policy, POLICY) or Policy()
    harmless = without_commands(copy, current, owner, policy)
    harmless = replace(harmless, revision=_revision(version, copy, current, owner))
    harmless = with_guard_wait(current, harmless, owner)
    harmless = replace(harmless, is_unchecked=_is_unchecked(copy, current, owner))
    return data if harmless == copy else encode(harmless)


def _is_unchecked(copy: Definition, current: Definition | None, owner: OwnerRecord | None) -> bool:
    if current and current.resources.checksum == copy.resources.checksum:
        return current.is_unchecked
    return awaits_vetting(replace(copy, is_unchecked=True), owner)


def _revision(version: int, copy: Definition, current: Definition | None, owner: OwnerRecord | None) -> int:
    """Return the revision in force, or for other resources one that no report and no owner record has reached."""
    if current and same_resources(current.resources, copy.resources) and not needs_guards(current, copy, owner):
        return current.revision
    # Files from another cluster's backup can have revisions beyond the version.
    return max(version, current.revision if current else 0, owner.examined if owner else 0) + 1


def corrections(
    tree: Tree, version: int, source: Names, destination: Names, written: Mapping[Names, bytes]
) -> Iterator[Put]:
    """Yield the steps that must follow a rename. `written` has the files that its transaction has put so far."""
    assert holds_definitions(destination)
    files = {}
    origin = (*source, *_DEFINITIONS[len(destination) :])
    entry = tree.find("/".join(origin))
    if entry and entry.kind == FILE:
        files[origin] = entry.data
    elif entry and entry.kind == DIRECTORY:
        files = {tree.names_of(child): child.data for child in tree.children(entry) if child.kind == FILE}
    for names, data in {**files, **written}.items():
        if names[: len(source)] == source:
            place = (*destination, *names[len(source) :])
            content = content_for(tree, version, place, data)
            if content != data:
                yield Put("/" + "/".join(place), content)


def stored[T](tree: Tree, kind: Callable[..., T], path: str) -> T | None:
    """Return the document at a path, unless it is missing or invalid."""
    entry = tree.find(path)
    return decoded(kind, entry.data if entry else None)


def decoded[T](kind: Callable[..., T], data: bytes | None) -> T | None:
    try:
        return decode(kind, data) if data else None
    except InvalidDocument:
        return None
