"""Tells what a change of the shared files does to the services and to the cluster's settings, for the history.

It compares the files before and after, so commands, tokens, the mount and restores are described alike.
Every reader of the history sees the result, and alerts and reports pass it on: it must have no secret.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

from totemd.documents import InvalidDocument
from totemd.files.core.entry import DIRECTORY, FILE, Names, split
from totemd.files.core.rights import targets_of
from totemd.files.core.steps import Put, Remove, Rename, SetRights, Step
from totemd.files.core.tree import Tree
from totemd.files.reserved import AGENTS, FENCE_DEVICES, FIREWALL, GUESTS
from totemd.files.store.audit import EDITS_BYTES_MAX, Edit
from totemd.ha.core.model.definitions import Definition, Policy, validate_name
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY, ROOT
from totemd.ha.core.model.urls import HIDDEN, without_url_paths
from totemd.ha.settings import BLANK, BY_KEY, Kind, settings_of
from totemd.ha.store.put_back import decoded
from totemd.ids import NodeId
from totemd.naming import node_name
from totemd.ownership.migration import Manner
from totemd.ownership.rules import OwnerRecord

type NodeNames = Mapping[NodeId, str]

_ROOT: Final = split(ROOT)
_DEFINITIONS: Final = split(DEFINITIONS)
_OWNERS: Final = split(OWNERS)
_POLICY: Final = split(POLICY)
_SETTINGS_IN_FILES: Final = tuple(map(split, (FENCE_DEVICES, FIREWALL, GUESTS, AGENTS)))
"""The directories whose files may have secrets anywhere, so that only their paths are recorded."""
_TOPS: Final = {_ROOT, *(directory[:1] for directory in _SETTINGS_IN_FILES)}
_FILE_ACTIONS: Final = {Put: "write", Remove: "delete", Rename: "rename"}


def edits_of(tree: Tree, steps: Sequence[Step], nodes: NodeNames, *, is_root: bool, with_files: bool) -> list[Edit]:
    """Return what `steps` would do. `with_files` adds the files in which programs of totemd also keep their state."""
    placed = [(step, [_names(tree, target) for target in targets_of(step)]) for step in steps]
    if not any(names[:1] in _TOPS for _, places in placed for names in places):
        return []
    edits: list[Edit] = []
    # The runners obey no other user's files, and the comparison is costly even if the steps are refused later.
    contents = _contents_after(tree, placed) if is_root else {}
    for place, after in sorted(contents.items()):
        if place == _POLICY or place[:-1] in (_DEFINITIONS, _OWNERS):
            before = _content(tree, place)
            if before != after:
                edits += _of_document(place, before, after, nodes)
    for step, places in placed:
        if isinstance(step, SetRights):
            edits += _of_rights(tree, step, places[0], with_files=with_files)
        elif with_files and type(step) in _FILE_ACTIONS and any(map(_has_settings, places)):
            edits += _of_file(step, places)
    return edits


def _names(tree: Tree, target: str | int) -> Names:
    if isinstance(target, str):
        return split(target)
    found = tree.get(target)
    return () if found is None else tree.names_of(found)


def _content(tree: Tree, place: Names) -> bytes | None:
    found = tree.find("/" + "/".join(place))
    return found.data if found and found.kind == FILE else None


def _contents_after(tree: Tree, placed: Sequence[tuple[Step, Sequence[Names]]]) -> dict[Names, bytes | None]:
    """Return the content of the files that the steps write, and None for those that they take away."""
    after: dict[Names, bytes | None] = {}

    def files_at(place: Names, counterpart: Names) -> dict[Names, bytes]:
        """Return the files at or below `place` that are documents there, or would be at `counterpart`."""
        stored = {one: _content(tree, one) for one in _documents_at(tree, place, counterpart)}
        written = {one: data for one, data in after.items() if one[: len(place)] == place}
        return {one: data for one, data in (stored | written).items() if data is not None}

    for step, places in placed:
        if not all(places):
            continue
        if isinstance(step, Put):
            after[places[0]] = step.data
        elif isinstance(step, Remove):
            after |= dict.fromkeys(files_at(places[0], places[0]))
        elif isinstance(step, Rename):
            source, destination = places
            moved = files_at(source, source) | files_at(source, destination)
            after |= dict.fromkeys(moved)
            after |= {(*destination, *one[len(source) :]): data for one, data in moved.items()}
    return after


def _documents_at(tree: Tree, place: Names, counterpart: Names) -> Iterator[Names]:
    yield place
    if counterpart == _ROOT:
        yield *place, _POLICY[-1]
    if counterpart in (_ROOT, _DEFINITIONS):
        directory = *place, *_DEFINITIONS[len(counterpart) :]
        found = tree.find("/" + "/".join(directory))
        if found and found.kind == DIRECTORY:
            yield from map(tree.names_of, tree.children(found))


def _is_name(name: str) -> bool:
    with suppress(InvalidDocument):
        validate_name(name)
        return True
    return False


def _of_document(place: Names, before: bytes | None, after: bytes | None, nodes: NodeNames) -> Iterator[Edit]:
    name = place[-1]
    if place == _POLICY:
        yield from _of_policy(before, after, nodes)
    elif place[:-1] == _DEFINITIONS and _is_name(name):
        yield from _of_definition(name, before, after, nodes)
    elif place[:-1] == _OWNERS and _is_name(name):
        old = decoded(OwnerRecord, before)
        new = decoded(OwnerRecord, after)
        if old and new and old.owner.instance and not new.owner.instance:
            nodeid = old.owner.nodeid
            yield _edit("takeover", f"take over {name} from {_label(nodeid, nodes)}", service=name, nodeid=nodeid)


def _edit(action: str, text: str, **facts: object) -> Edit:
    return Edit(text, {"action": action, **facts})


def _label(nodeid: NodeId, nodes: NodeNames) -> str:
    return node_name(nodeid, nodes.get(nodeid))


def _of_policy(before: bytes | None, after: bytes | None, nodes: NodeNames) -> Iterator[Edit]:
    old = decoded(Policy, before) or Policy()
    new = decoded(Policy, after)
    if new is None and after:
        yield _edit("write", f"write an invalid {POLICY}", path=POLICY)
        return
    new = new or Policy()
    if old.maintenance != new.maintenance:
        state = "on" if new.maintenance else "off"
        yield _edit(f"maintenance-{state}", f"turn maintenance {state} for all services")
    for nodeid, manner in new.drains().items():
        if nodeid not in old.drained or old.manner_of(nodeid) is not manner:
            yield _edit("drain", f"drain {_label(nodeid, nodes)}", nodeid=nodeid)
    for nodeid in sorted(set(old.drained) - set(new.drained)):
        yield _edit("undrain", f"undrain {_label(nodeid, nodes)}", nodeid=nodeid)


def _of_definition(name: str, before: bytes | None, after: bytes | None, nodes: NodeNames) -> Iterator[Edit]:
    old = decoded(Definition, before)
    new = decoded(Definition, after)
    if after is None:
        yield _edit("remove", f"remove {name}", service=name)
    elif new is None:
        # The mount creates an empty file first. The error is left out, because it can quote a value.
        if after or before:
            yield _edit("invalid", f"write an invalid definition of {name}", service=name)
    elif old is None:
        yield _of_settings("add", name, _differences(settings_of(BLANK), settings_of(new)), nodes)
    else:
        differences = _differences(settings_of(old), settings_of(new)) or _differences(_terms_of(old), _terms_of(new))
        if differences:
            yield _of_settings("change", name, differences, nodes)
        yield from _of_commands(name, old, new, nodes, has_new_settings=bool(differences))


def _terms_of(definition: Definition) -> dict[str, object]:
    """Return what decides about takeovers without being a setting. It often changes along with one."""
    return {
        "acknowledged": definition.acknowledged,
        "mode": definition.terms.mode,
        "disks_to_fence": definition.disks_to_fence,
    }


def _of_commands(
    name: str, old: Definition, new: Definition, nodes: NodeNames, *, has_new_settings: bool
) -> Iterator[Edit]:
    if old.maintenance != new.maintenance:
        state = "on" if new.maintenance else "off"
        yield _edit(f"maintenance-{state}", f"turn maintenance {state} for {name}", service=name)
    # New settings come with a request of their own.
    is_request = old.request != new.request and not has_new_settings
    if old.started and not new.started:
        yield _edit("stop", f"stop {name}", service=name)
    elif old.discarded_runs != new.discarded_runs:
        yield _edit("start", f"start {name} without its saved memory", service=name)
    elif is_request and old.restart != new.restart:
        yield _edit("restart", f"restart {name}", service=name)
    elif is_request and new.manner is Manner.CANCEL:
        yield _edit("cancel-move", f"cancel the move of {name}", service=name)
    elif is_request and new.target:
        yield _edit("move", f"move {name} to {_label(new.target, nodes)}", service=name, nodeid=new.target)
    elif new.started and (is_request or not old.started):
        yield _edit("start", f"start {name}", service=name)


def _differences(old: Mapping[str, object], new: Mapping[str, object]) -> dict[str, tuple[object, object]]:
    return {key: (_public(key, old[key]), _public(key, value)) for key, value in new.items() if value != old[key]}


def _public(key: str, value: object) -> object:
    """Hide all that can have a password: a command, and what follows the port in a URL."""
    if not value or not isinstance(value, str):
        return value
    if key in BY_KEY and BY_KEY[key].root_only:
        return HIDDEN
    return without_url_paths(value)


def _of_settings(action: str, name: str, changed: Mapping[str, tuple[object, object]], nodes: NodeNames) -> Edit:
    texts = []
    for key, (old, new) in changed.items():
        option = BY_KEY[key].option if key in BY_KEY else key
        former = "" if action == "add" else f"{_spelled(key, old, nodes)} -> "
        texts.append(f"{option} {former}{_spelled(key, new, nodes)}")
    text = f"{action} {name} ({'; '.join(texts)})"
    settings = [{"key": key, "old": _plain(old), "new": _plain(new)} for key, (old, new) in changed.items()]
    edit = _edit(action, text, service=name, settings=settings)
    if len(json.dumps(edit.facts)) > EDITS_BYTES_MAX:
        return _edit(action, text, service=name, settings=[{"key": key} for key in changed])
    return edit


def _spelled(key: str, value: object, nodes: NodeNames) -> str:
    kind = BY_KEY[key].kind if key in BY_KEY else None
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, tuple):
        words = (_label(one, nodes) if kind in (Kind.NODES, Kind.RANKING) else str(one) for one in value)
        return " ".join(words) or "none"
    if kind is Kind.TIME:
        return f"{value:g} s"
    return str(value) or "none"


def _plain(value: object) -> object:
    return list(value) if isinstance(value, tuple) else value


def _has_settings(place: Names) -> bool:
    is_hidden = any(name.startswith(".") for name in place)
    return not is_hidden and any(place[: len(directory)] == directory for directory in _SETTINGS_IN_FILES)


def _of_file(step: Step, places: Sequence[Names]) -> Iterator[Edit]:
    # The other end of a rename may be in /private.
    for index, place in enumerate(places):
        if _has_settings(place):
            action = ("delete", "write")[index] if isinstance(step, Rename) else _FILE_ACTIONS[type(step)]
            path = "/" + "/".join(place)
            yield _edit(action, f"{action} {path}", path=path)


def _of_rights(tree: Tree, step: SetRights, place: Names, *, with_files: bool) -> Iterator[Edit]:
    """The runners ignore a file that other users than root can write."""
    found = tree.lookup(step.target)
    if found is None or (step.mode in (None, found.mode) and step.owner in (None, found.owner)):
        return
    path = "/" + "/".join(place)
    if place[:-1] == _DEFINITIONS and _is_name(place[-1]):
        yield _edit("chmod", f"change the mode or owner of {path}", service=place[-1], path=path)
    elif place in (_ROOT, _DEFINITIONS, _POLICY) or (with_files and _has_settings(place)):
        yield _edit("chmod", f"change the mode or owner of {path}", path=path)
