"""Keeps the mark of a secret against a change that a store has admitted before it saw that mark ([FIL-40]).

Each replica flags a change at its delivery. The journal has the flag, so that a replay has the same result.
"""

from typing import Final

from totemd.files.core.entry import LINK, ROOT, Entry
from totemd.files.core.errors import FileError
from totemd.files.core.marked_groups import MARK, is_marked, marked_group, plain_group
from totemd.files.core.operation_bytes import checked_operation
from totemd.files.core.operations import GROUPS_MAX, NAME_MAX, Change, Operation
from totemd.files.core.rights import Caller
from totemd.files.core.steps import Rename, SetRights
from totemd.files.core.tree import Tree

# Flags travel as groups of the caller, like the author. No store accepts a name with NUL from a client.
KEEPS_MARKS: Final = "\0keeps marks"
KEEPS_GROUPS: Final = "\0keeps groups"
"""Set by the admitting store: the groups in the steps only say whether to set or to clear the mark."""


def with_flag(change: Change, flag: str) -> Change:
    """Return the change with a flag before its author. In a full list of groups, an earlier flag survives."""
    groups = list(change.caller.groups)
    if len(groups) == GROUPS_MAX:
        del groups[-3]
    groups.insert(max(1, len(groups) - 1), flag)
    return Change(change.steps, Caller(change.caller.user, tuple(groups)))


def as_delivered(encoded: bytes, operation: Operation) -> tuple[bytes, Operation]:
    """Return an operation as the replicas apply and journal it."""
    if not isinstance(operation, Change) or not _may_drop_mark(operation):
        return encoded, operation
    try:
        return checked_operation(with_flag(operation, KEEPS_MARKS), is_good=True)
    except FileError:
        # It has no room for the flag, on every replica alike.
        return encoded, operation


def _may_drop_mark(change: Change) -> bool:
    for step in change.steps:
        if isinstance(step, Rename) or (isinstance(step, SetRights) and step.group is not None):
            return True
    return False


def fitting_group(group: str, secret: bool) -> str:
    """Like `marked_group`, but raise FileError if the result is too long."""
    stored = marked_group(group, secret)
    if len(stored) > NAME_MAX:
        raise FileError("invalid", f"the group of a secret has at most {NAME_MAX - len(MARK)} characters")
    return stored


def group_after(tree: Tree, step: SetRights, caller: Caller) -> str | None:
    """Return the group that a step stores, if any."""
    if step.group is None or KEEPS_MARKS not in caller.groups:
        return step.group
    present = tree.at(step.target)
    if KEEPS_GROUPS in caller.groups:
        return fitting_group(present.group, is_marked(step.group))
    return fitting_group(plain_group(step.group), is_marked(step.group) or present.secret)


def rename(tree: Tree, step: Rename, caller: Caller, version: int, time_ns: int) -> Entry:
    """Move an entry. Mark it if it leaves a marked directory, or replaces a marked entry."""
    needs_mark = KEEPS_MARKS in caller.groups and (
        _is_under_mark(tree, tree.at(step.target)) or _is_under_mark(tree, tree.find(step.to))
    )
    moved = tree.rename(step.target, step.to, version, time_ns, replaces=step.replaces)
    if not needs_mark or moved.kind == LINK or _is_under_mark(tree, moved):
        return moved
    return tree.set_rights(moved.ident, version, group=fitting_group(moved.group, True), in_private=True)


def _is_under_mark(tree: Tree, entry: Entry | None) -> bool:
    while entry is not None and entry.ident != ROOT:
        if entry.secret:
            return True
        entry = tree.get(entry.parent)
    return False
