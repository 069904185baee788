"""Protects the files of highly available services from changes that would harm a service or a host.

The store runs these checks through its `Hooks`, so they cover totemctl, the HTTP API, the Python client and the mount.

- Live state (owner records, node reports and failure logs) belongs to the runners. Any other change to an owner
  record, even a chmod, makes the owner stop its service (OWN-9), and can start it on two nodes.
- An admin token is root in the shared files, but a check command runs as root on the hosts, so no token may set one.
- A saved copy of a definition must not repeat the commands in it (`put_back`).
"""

import json
from collections.abc import Sequence
from typing import Final

from totemd.files.core.entry import DIRECTORY, Entry, Names, split
from totemd.files.core.errors import FileError
from totemd.files.core.rights import targets_of
from totemd.files.core.state import State
from totemd.files.core.steps import CheckVersion, MakeDirectory, MakeLink, Put, Remove, Rename, SetRights, Step
from totemd.files.core.tree import Tree
from totemd.files.reserved import Writers, reserved_for
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import DEFINITIONS, LOGS, OWNERS, POLICY, ROOT
from totemd.ha.core.model.public import has_withheld
from totemd.ha.core.model.urls import WITHHELD
from totemd.ha.store import put_back
from totemd.ownership.rules import RESERVED, OwnerRecord
from totemd.record import replace

_ROOT: Final = split(ROOT)
_DEFINITIONS: Final = split(DEFINITIONS)
_LIVE: Final = reserved_for(Writers.RUNNERS)
_NO_CHANGE: Final = MakeDirectory("/", may_exist=True)


def guarded(state: State, steps: Sequence[Step], *, is_token: bool, may_add_check: bool = False) -> tuple[Step, ...]:
    """Return the steps of a client other than a runner in a form that is safe for the services, or raise FileError."""
    admitted: list[Step] = []
    rests_on_services = False
    written: dict[Names, bytes] = {}
    for step in steps:
        places = [_names(state, target) for target in targets_of(step)]
        corrections: list[Put] = []
        if any(names[:1] == _ROOT for names in places):
            try:
                step = _for_client(state, admitted, step, places, is_token=is_token, is_unused=False)
            except FileError:
                if not _is_unused(state.tree):
                    raise
                step = _for_client(state, admitted, step, places, is_token=is_token, is_unused=True)
                rests_on_services = True
            if put_back.holds_definitions(places[-1]) and not _may_command(admitted):
                if isinstance(step, Put):
                    step = replace(step, data=put_back.content_for(state.tree, state.version, places[0], step.data))
                elif isinstance(step, Rename):
                    corrections.extend(put_back.corrections(state.tree, state.version, places[0], places[1], written))
                rests_on_services |= isinstance(step, Put | Rename)
        if isinstance(step, Put):
            _check_complete(places[0], step.data)
            written[places[0]] = step.data
        admitted.append(_for_token(state.tree, step) if is_token else step)
        admitted.extend(corrections)
    if rests_on_services and may_add_check:
        # A service may be added, or get a command, before this change is applied. That rewrites the policy.
        policy = state.tree.find(POLICY)
        admitted.insert(0, CheckVersion(POLICY, policy.version if policy else 0))
    return tuple(admitted)


def _check_complete(place: Names, data: bytes) -> None:
    """An export or a backup by another user than root would replace a working check by one that fails."""
    if place[:-1] != _DEFINITIONS or WITHHELD.encode() not in data:
        return
    if (definition := put_back.decoded(Definition, data)) and has_withheld(definition):
        raise FileError(
            "invalid",
            f"the check of {place[-1]} has {WITHHELD} in place of its command or query, because this copy was read "
            "without root's rights: write the check out, or use a copy that root has made",
        )


def _names(state: State, target: str | int) -> Names:
    if isinstance(target, str):
        return split(target)
    if target > state.version:
        # An earlier step may create that entry, or this replica may lag.
        state.tree.at(target)
    found = state.tree.get(target)
    return () if found is None else state.tree.names_of(found)


def _for_client(
    state: State, earlier: Sequence[Step], step: Step, places: Sequence[Names], *, is_token: bool, is_unused: bool
) -> Step:
    """Check a step that acts at or below ROOT. `places` are its paths."""
    tree, names = state.tree, places[0]
    is_live = names[:2] in _LIVE
    match step:
        case Put() | Remove() if is_live and _is_service_operation(earlier):
            is_allowed = _is_due(tree, step, names, is_token=is_token)
        case Put() if names[:-1] == split(OWNERS) and is_unused and not is_token:
            is_allowed = _is_bequest(step)
        case Put() | MakeLink():
            is_allowed = not is_live
        case MakeDirectory(_, _, rights):
            is_allowed = not is_live or (names in _LIVE and not _exposes(rights.owner, rights.mode))
        case Remove():
            is_allowed = not (is_live or names == _ROOT) or is_unused
        case Rename():
            arrives = places[1][:2] in _LIVE or (places[1] == _ROOT and _may_hold_live_state(state, earlier, names))
            is_allowed = not arrives and (not (is_live or names == _ROOT) or is_unused)
            names = places[1] if arrives else names
        case SetRights(target, mode, owner) if (is_live or names == _ROOT) and not is_unused:
            found = tree.lookup(target)
            if found and found.kind != DIRECTORY and _changes_nothing(step, found):
                # `chmod -R` and `chown -R` visit every record, whose version must stay.
                return _NO_CHANGE
            is_harmless = found.kind == DIRECTORY or _exposes(found.owner, found.mode) if found else len(names) <= 2
            was = found.mode if found else 0
            is_allowed = is_harmless and not _exposes(owner or "root", (mode or 0) & ~was)
        case _:
            is_allowed = True
    if not is_allowed:
        raise FileError(
            "access",
            f"/{'/'.join(names)} records where highly available services run, so this change could stop a service "
            "or start it on two nodes: use `totemctl service` instead",
        )
    return step


def _is_service_operation(earlier: Sequence[Step]) -> bool:
    """Every service operation begins with a compare-and-swap of the policy."""
    return any(isinstance(step, Put) and step.target == POLICY and step.if_version is not None for step in earlier)


def _may_command(earlier: Sequence[Step]) -> bool:
    """A restore may swap the policy too, but only a service operation first creates the directory of the owners."""
    creates_owners = any(isinstance(step, MakeDirectory) and step.path == OWNERS for step in earlier)
    return creates_owners and _is_service_operation(earlier)


def split_service_operation(steps: Sequence[Step]) -> tuple[list[str], tuple[Step, ...]]:
    """For the audit record, return what a service operation acts on, and the steps that belong to no such operation."""
    is_operation = _is_service_operation(steps)
    subjects, others = dict[str, None](), []
    for step in steps:
        places = [split(target) if isinstance(target, str) else () for target in targets_of(step)]
        if is_operation and all(names[:1] == _ROOT for names in places):
            subjects.update((f"service {names[2]}", None) for names in places if len(names) == 3)
        else:
            others.append(step)
    return list(subjects or ["the policy of the services"] * is_operation), tuple(others)


def _is_due(tree: Tree, step: Put | Remove, names: Names, *, is_token: bool) -> bool:
    """Return whether `step` is one of the changes that service operations make to live state."""
    if names[:-1] == split(LOGS):
        return isinstance(step, Remove)
    if names[:-1] != split(OWNERS) or step.if_version is None:
        return False
    found = tree.lookup(step.target)
    # The verdict holds only for this version of the record.
    tree.check_version(found, step.target, step.if_version)
    held = _held(found)
    if isinstance(step, Remove):
        return held is None
    new = put_back.decoded(OwnerRecord, step.data)
    if new is None or new.previous != step.if_version or step.lock or _exposes(step.rights.owner, step.rights.mode):
        return False
    if held is None:
        return new.owner.instance == RESERVED or _is_bequest(step)
    # A takeover, for which root on a node vouches that the owner is off.
    return not is_token and new.owner == replace(held.owner, instance="")


def _is_bequest(step: Put) -> bool:
    """Return whether `step` creates a record as a restore or 0.6's `service apply` does. It lets nobody run."""
    new = put_back.decoded(OwnerRecord, step.data)
    if new is None or step.if_version != 0 or step.lock or _exposes(step.rights.owner, step.rights.mode):
        return False
    return new == new.bequeathed(new.reason)


def _held(entry: Entry | None) -> OwnerRecord | None:
    found = entry and put_back.decoded(OwnerRecord, entry.data)
    return found if found and found.owner.instance else None


def _is_unused(tree: Tree) -> bool:
    """Return whether no service is defined or still stopping, so that what is left of the live state may go."""
    definitions, owners = tree.find(DEFINITIONS), tree.find(OWNERS)
    return not (definitions and tree.has_children(definitions)) and not (
        owners and any(map(_held, tree.children(owners)))
    )


def _may_hold_live_state(state: State, earlier: Sequence[Step], source: Names) -> bool:
    """Return whether the directory `source` would bring live state along if it became ROOT."""
    touched = (_names(state, target) for step in earlier for target in targets_of(step))
    return any(names[: len(source)] == source[: len(names)] for names in touched) or any(
        state.tree.find("/".join((*source, live[-1]))) for live in _LIVE
    )


def _changes_nothing(step: SetRights, found: Entry) -> bool:
    pairs = (step.mode, found.mode), (step.owner, found.owner), (step.group, found.marked_group())
    return step.mtime_ns in (None, found.mtime_ns) and all(wanted in (None, now) for wanted, now in pairs)


def _exposes(owner: str, mode: int) -> bool:
    """Return whether users other than root could write such an entry, which the runners then read as empty."""
    return owner != "root" or bool(mode & 0o022)


def _for_token(tree: Tree, step: Step) -> Step:
    """Return a token's step in a form that cannot change a check command, or raise FileError."""
    match step:
        case Rename(_, path) | MakeLink(path) if _is_setting(tree, path):
            raise FileError("access", f"an API token may not rename or link anything to {DEFINITIONS}")
        case MakeDirectory(path, _, rights) if _is_setting(tree, path):
            _check_rights(rights.owner, rights.mode)
        case SetRights(target, mode, owner) if _is_setting(tree, target):
            _check_rights(owner or "root", mode or 0)
            # A repair would make the runners trust what another user has written.
            if found := tree.lookup(target):
                _check_rights(found.owner, found.mode)
        case Put(target, data, if_version, rights) if _is_setting(tree, target):
            _check_rights(rights.owner, rights.mode)
            found = tree.lookup(target)
            version, before = (found.version, found.data) if found else (0, b"")
            if if_version not in (None, version):
                raise FileError("conflict", f"the definition has version {version}, not {if_version}")
            if _command(data) != _command(before):
                raise FileError("access", "only root on a node may set, change or clear a service's check command")
            # The comparison holds only for this version of the file.
            return replace(step, if_version=version)
    return step


def _is_setting(tree: Tree, target: str | int) -> bool:
    """Return whether `target` is a definition, or one of the three directories above it.

    Whoever can write the topmost can also rename a token's files to GUESTS, or to the firewall's directory.
    """
    # An unknown id is refused, because an earlier step may create its entry.
    names = tree.names_of(tree.at(target)) if isinstance(target, int) else split(target)
    return names[:2] == split(DEFINITIONS)[: len(names)]


def _check_rights(owner: str, mode: int) -> None:
    if _exposes(owner, mode):
        raise FileError("access", "only root on a node may change who can write the definitions of services")


def _command(data: bytes) -> object:
    try:
        return json.loads(data)["supervision"]["check_command"]
    except RecursionError:
        # A runner, whose stack differs, might still parse it.
        raise FileError("invalid", "the service's definition is nested too deeply") from None
    except ValueError, LookupError, TypeError:
        return ""
