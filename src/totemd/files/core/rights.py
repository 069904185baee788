"""Unix-style permission checks for the replicated file system.

Each file operation is checked at the moment it is applied, so no other change can come between check and use.
"""

from typing import Final

from totemd.files.core.entry import DIRECTORY, PRIVATE, ROOT, Entry, split
from totemd.files.core.errors import FileError
from totemd.files.core.marked_groups import plain_group
from totemd.files.core.steps import (
    CheckLock,
    CheckVersion,
    MakeDirectory,
    MakeLink,
    Put,
    Remove,
    Rename,
    SetRights,
    Step,
)
from totemd.files.core.tree import Rights, TreeQueries
from totemd.files.reserved import TOKEN_AUTHOR as TOKEN_AUTHOR
from totemd.record import record, replace

READ: Final = 4
WRITE: Final = 2
SEARCH: Final = 1

RECURSIVE_ENTRIES_MAX: Final = 50_000
"""Maximum number of files and directories that a non-root user may move or remove recursively in one transaction.

The limit exists because all replicas are blocked while they apply the transaction.
"""

AUTHOR_PREFIX: Final = "by:"
"""A change carries its author as a last group name. No real group has a colon."""


@record
class Caller:
    """The user name and group names of a client. The first group owns the files that the client creates."""

    # Names are used instead of numeric ids, which may differ between nodes.

    user: str
    groups: tuple[str, ...]

    @property
    def is_root(self) -> bool:
        """Whether the caller bypasses permission checks."""
        return self.user == "root"

    @property
    def author(self) -> str:
        """Who made a change, for the file history; empty if no client did."""
        last = self.groups[-1]
        return last[len(AUTHOR_PREFIX) :] if last.startswith(AUTHOR_PREFIX) else ""


ROOT_CALLER: Final = Caller("root", ("root",))


def may(caller: Caller, entry: Entry | Rights, wanted: int) -> bool:
    """Return whether the caller has the `wanted` permissions on an entry."""
    if caller.is_root:
        return True
    # A caller has the marked form of each group too, as far as it fits. All replicas must agree where it does not.
    group = entry.marked_group() if isinstance(entry, Entry) else entry.group
    shift = 6 if caller.user == entry.owner else 3 if group in caller.groups else 0
    return entry.mode >> shift & wanted == wanted


def reach(caller: Caller, tree: TreeQueries, target: str | int) -> Entry:
    """Look up a file or directory by path or id, checking that the user may traverse the directories above it.

    Raise FileError if the entry does not exist or permission is denied.
    """
    # A permission error must not reveal whether the entry exists.
    if caller.is_root:
        return tree.at(target)
    check_path(caller, tree, target)
    found = tree.at(target)
    check_ancestors(caller, tree, found)
    return found


def check_path(caller: Caller, tree: TreeQueries, target: str | int) -> None:
    """Raise FileError if the caller may not traverse the path to `target`, whether or not the target exists."""
    # By guessing entry ids, a user could find files in a directory without knowing their names. So if `target` is an
    # id, the caller must also be allowed to list every directory above it.
    if caller.is_root:
        return
    if isinstance(target, int):
        found = tree.get(target)
        if found is not None:
            check_ancestors(caller, tree, found, READ | SEARCH)
        return
    for parent in tree.way(split(target)):
        check(caller, tree, parent, SEARCH)


def check_ancestors(caller: Caller, tree: TreeQueries, entry: Entry, wanted: int = SEARCH) -> None:
    """Raise FileError for the topmost directory above `entry` on which the caller lacks the `wanted` permissions."""
    ancestors = []
    parent = tree.get(entry.parent)
    while parent is not None:
        ancestors.append(parent)
        parent = tree.get(parent.parent) if parent.ident != ROOT else None
    for directory in reversed(ancestors):
        check(caller, tree, directory, wanted)


def check(caller: Caller, tree: TreeQueries, entry: Entry, wanted: int) -> None:
    """Raise FileError unless the caller has the `wanted` permissions on the entry."""
    if not may(caller, entry, wanted):
        words = {READ: "read", WRITE: "change", SEARCH: "enter"}
        text = " and ".join(word for bit, word in words.items() if wanted & bit)
        raise FileError("access", f"{caller.user} may not {text} {tree.path_of(entry)}")


def allowed(caller: Caller, tree: TreeQueries, step: Step) -> Step:
    """Check that the user may perform a file operation, and raise FileError if not.

    Return the operation, adjusted so that anything a non-root user creates is owned by that user.
    """
    if caller.is_root:
        return step
    for path in targets_of(step):
        check_path(caller, tree, path)
    match step:
        case Put(target, _, _, rights):
            found = tree.lookup(target)
            if found is None:
                _check_creation(caller, tree, target)
                return replace(step, rights=_owned_by(caller, rights))
            check_ancestors(caller, tree, found)
            check(caller, tree, found, WRITE)
            if step.token:
                _check_removal(caller, tree, found)
            return step
        case CheckVersion() | CheckLock():
            return step
        case MakeDirectory(path, may_exist, rights):
            if not (may_exist and tree.find(path) is not None):
                _check_creation(caller, tree, path)
            return MakeDirectory(path, may_exist, _owned_by(caller, rights))
        case MakeLink(path, to, rights):
            _check_creation(caller, tree, path)
            return MakeLink(path, to, _owned_by(caller, rights))
        case Remove(target, whole):
            found = tree.at(target)
            _check_removal(caller, tree, found)
            for entry in tree.below(found, RECURSIVE_ENTRIES_MAX) if whole else ():
                if tree.has_children(entry):
                    check(caller, tree, entry, WRITE | SEARCH)
            return step
        case Rename(target, to):
            _check_removal(caller, tree, tree.at(target))
            existing = tree.find(to)
            if existing is None:
                _check_creation(caller, tree, to)
            else:
                _check_removal(caller, tree, existing)
            return step
        case SetRights(target):
            found = tree.at(target)
            check_ancestors(caller, tree, found)
            if step.owner is not None and step.owner != found.owner:
                raise FileError("access", "only root can change the owner of a file")
            if step.group is not None and step.group not in (*caller.groups, found.marked_group()):
                group = plain_group(step.group)
                raise FileError("access", f"cannot change the file's group: user {caller.user} is not in group {group}")
            if caller.user != found.owner:
                raise FileError(
                    "access",
                    f"{tree.path_of(found)} is owned by {found.owner}: only the owner or root can change its metadata",
                )
            return step


def targets_of(step: Step) -> tuple[str | int, ...]:
    """Return the paths or entry ids that a file operation acts on: two for a rename, none for a lock."""
    match step:
        case Put(target) | Remove(target) | SetRights(target) | CheckVersion(target):
            return (target,)
        case MakeDirectory(path) | MakeLink(path):
            return (path,)
        case Rename(target, to):
            return target, to
        case CheckLock():
            return ()


def public_path(target: str | int) -> str:
    """Format a path or file id for the cluster's event history, hiding names in the root-only directory /private."""
    if isinstance(target, int):
        return f"entry {target}"
    return f"an entry in /{PRIVATE}" if split(target)[:1] == (PRIVATE,) else target


def _owned_by(caller: Caller, rights: Rights) -> Rights:
    return Rights(rights.mode, caller.user, caller.groups[0])


def _check_creation(caller: Caller, tree: TreeQueries, target: str | int) -> None:
    """Raise FileError unless the caller may create an entry at `target`."""
    names = split(target) if isinstance(target, str) else ()
    parent = tree.find("/".join(names[:-1]))
    if parent is not None and parent.kind == DIRECTORY:
        check_ancestors(caller, tree, parent)
        check(caller, tree, parent, WRITE | SEARCH)
    elif names[:1] == (PRIVATE,):
        # The error must not reveal which private directories exist.
        raise FileError("access", f"{caller.user} may not enter /{PRIVATE}")


def _check_removal(caller: Caller, tree: TreeQueries, entry: Entry) -> None:
    parent = tree.get(entry.parent)
    if parent is not None and entry.ident != ROOT:
        check_ancestors(caller, tree, entry)
        check(caller, tree, parent, WRITE | SEARCH)
