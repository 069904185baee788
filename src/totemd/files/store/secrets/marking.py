"""Adds the steps to a change that set the attribute "secret", and keep it ([FIL-40]).

The store that admits the change does this. For marks that it has not seen yet, see core/kept_marks.py.
"""

from collections.abc import Mapping, Sequence
from stat import S_IRWXO
from typing import Final

from totemd.files.core.entry import DIRECTORY, LINK, ROOT, Entry, split
from totemd.files.core.errors import FileError
from totemd.files.core.kept_marks import fitting_group
from totemd.files.core.marked_groups import MARK, is_marked, marked_group, plain_group
from totemd.files.core.migrations import has_label
from totemd.files.core.operations import NAME_MAX
from totemd.files.core.rights import Caller, check_path, targets_of
from totemd.files.core.secrecy import is_secret
from totemd.files.core.steps import CheckLock, CheckVersion, MakeDirectory, Put, Rename, SetRights, Step
from totemd.files.core.tree import TreeQueries
from totemd.files.reserved import AGENTS, FIREWALL, SERVICES, WEB
from totemd.files.store.secrets.copies import Copies
from totemd.files.store.secrets.preview import Preview
from totemd.record import replace

_READ_BY_THE_WEB_SERVICE: Final = tuple(f"{top}/" for top in (SERVICES, FIREWALL, WEB))

Wishes = Mapping[int, bool]
"""The argument `secret` of the steps that have one, by their index."""


def with_marked_groups(caller: Caller) -> Caller:
    """Return the caller with the marked form of each group added, so that the attribute changes no permission."""
    if caller.is_root:
        return caller
    marked = [marked_group(plain_group(group), True) for group in caller.groups if len(group + MARK) <= NAME_MAX]
    return Caller(caller.user, tuple(dict.fromkeys([*caller.groups, *marked])))


def is_plain_write(tree: TreeQueries, steps: Sequence[Step], copies: Copies) -> bool:
    """Return True if the steps only write files, and need no `Marking`. Most changes are like that."""
    for step in steps:
        if isinstance(step, Put):
            entry = tree.lookup(step.target)
            had_label = entry is not None and has_label(entry.data)
            if had_label or is_marked(step.rights.group) or copies.may_be_copy(step.data):
                return False
        elif not isinstance(step, CheckVersion | CheckLock):
            return False
    return True


class Marking:
    """Rewrites one change. `obstacle` says why nothing can be made secret on request; it is empty if it can."""

    def __init__(
        self,
        tree: TreeQueries,
        caller: Caller,
        copies: Copies,
        *,
        is_token: bool,
        obstacle: str,
        is_mount: bool = False,
    ) -> None:
        self._tree = tree
        self._preview = Preview(tree, caller)
        self._caller = caller
        self._copies = copies
        self._is_token = is_token
        self._obstacle = obstacle
        self._is_mount = is_mount
        self._steps: list[Step] = []
        self._checks: dict[int, CheckVersion] = {}
        self._created_by: dict[int, int] = {}
        """The index in `_steps` for each new entry's ident."""

    def rewrite(self, steps: Sequence[Step], wishes: Wishes) -> tuple[Step, ...]:
        """Return the steps to replicate, or raise FileError."""
        assert not self._steps
        for index, step in enumerate(steps):
            if isinstance(step, CheckVersion | CheckLock):
                self._steps.append(step)
            else:
                self._add(step, wishes.get(index))
        return (*self._checks.values(), *self._steps)

    def _add(self, step: Step, wish: bool | None) -> None:
        preview = self._preview
        source = targets_of(step)[0]
        target = targets_of(step)[-1]
        before = preview.lookup(source)
        is_restored_secret = names_mark(step)
        if isinstance(step, SetRights) and step.group is not None:
            step = self._keeping_mark(step, step.group, before)
        if isinstance(step, Rename):
            self._pin(source)
            if before is not None and before.ident == ROOT:
                raise FileError("access", "cannot move the root directory")
            self._mark_below(before)
        keeps_secret = is_restored_secret or self._carries_secret(step, before)
        after = preview.apply(step, before)
        if before is None and after is not None:
            self._created_by[after.ident] = len(self._steps)
        self._steps.append(step)
        if is_restored_secret and self._is_token and after is not None:
            self._check_not_needed(after)
        if wish is not None:
            self._fulfil(step, target, wish)
        elif after is not None and (keeps_secret or self._is_copy(step, after)) and self._lacks_mark(after):
            self._set(target, after, True)

    def _keeping_mark(self, step: SetRights, group: str, entry: Entry | None) -> SetRights:
        if entry is not None and entry.secret:
            group = fitting_group(plain_group(group), True)
        if self._is_token and entry is not None and group == entry.marked_group():
            # This needs no check, for which a large upload has no room.
            return replace(step, group=None)
        self._pin(step.target)
        return replace(step, group=group)

    def _pin(self, target: str | int) -> None:
        """Make a token's change fail if one that is still on its way puts something else at `target`."""
        if not self._is_token:
            return
        ident = self._existing(target).ident
        original = self._tree.get(ident)
        if original is not None:
            self._checks[ident] = CheckVersion(self._tree.path_of(original), original.version)
            return
        index = self._created_by[ident]
        creation = self._steps[index]
        if isinstance(creation, MakeDirectory):
            self._steps[index] = replace(creation, may_exist=False)
        elif isinstance(creation, Put) and creation.if_version is None:
            self._steps[index] = replace(creation, if_version=0)

    def _existing(self, target: str | int) -> Entry:
        check_path(self._caller, self._preview, target)
        return self._preview.at(target)

    def _carries_secret(self, step: Step, entry: Entry | None) -> bool:
        """Return whether the step moves or rewrites a secret, or puts something in the place of one."""
        if not isinstance(step, Put | Rename | MakeDirectory):
            return False
        if entry is not None and is_secret(self._preview, entry):
            return True
        if entry is not None and not isinstance(step, Rename):
            return False
        replaced = self._tree.lookup(targets_of(step)[-1])
        return replaced is not None and is_secret(self._tree, replaced)

    def _mark_below(self, moved: Entry | None) -> None:
        """Mark what is secret only because it is in AGENTS, before its directory moves."""
        preview = self._preview
        if moved is None or moved.kind != DIRECTORY or preview.names_of(moved)[:1] != split(AGENTS):
            return
        for original in self._tree.below(moved):
            entry = preview.at(original.ident)
            path = preview.path_of(entry)
            if preview.find(path) is entry and is_secret(preview, entry) and not entry.secret:
                self._set(path, entry, True)

    def _is_copy(self, step: Step, entry: Entry) -> bool:
        is_own_write = isinstance(step, Put) and self._caller.user in ("root", entry.owner)
        if self._is_token or not is_own_write or not self._copies.is_copy(self._tree, entry):
            return False
        return not self._preview.path_of(entry).startswith(_READ_BY_THE_WEB_SERVICE)

    def _lacks_mark(self, entry: Entry) -> bool:
        return entry.kind != LINK and not is_secret(self._preview, entry)

    def _fulfil(self, step: Step, target: str | int, wish: bool) -> None:
        entry = self._existing(target)
        path = self._preview.path_of(entry)
        if not wish:
            if self._is_token:
                raise FileError("access", "only a user on a node may end the secrecy of a file")
            if is_secret(self._preview, self._set(target, entry, False)):
                reasons = f"its directory, its first line, or a mode in {AGENTS} that lets only root read it"
                raise FileError("invalid", f"{path} would stay secret because of {reasons}")
            return
        if entry.kind == LINK:
            raise FileError("invalid", f"{path} is a link: make its target secret")
        self._check_not_needed(entry)
        if self._lacks_mark(entry):
            if self._obstacle:
                raise FileError("not_supported", self._obstacle)
            self._set(target, entry, True)
        elif isinstance(step, SetRights) and not self._obstacle and not entry.secret:
            # The wish must outlast the other reason, such as a mode.
            self._set(target, entry, True)
        # On the mount, only chmod changes a mode.
        if not self._is_mount:
            self._close(step, target)

    def _close(self, step: Step, target: str | int) -> None:
        """Take away the access of other users, except what the step's own mode gives them."""
        assert isinstance(step, Put | MakeDirectory | SetRights)
        named = (step.mode or 0) if isinstance(step, SetRights) else step.rights.mode
        entry = self._existing(target)
        if unwanted := entry.mode & S_IRWXO & ~named:
            closing = SetRights(target, mode=entry.mode & ~unwanted)
            self._steps.append(closing)
            self._preview.apply(closing, entry)

    def _check_not_needed(self, entry: Entry) -> None:
        path = self._preview.path_of(entry)
        if entry.ident == ROOT or f"{path}/".startswith(_READ_BY_THE_WEB_SERVICE):
            raise FileError("invalid", f"{path} cannot be secret, because the web service needs it")

    def _set(self, target: str | int, entry: Entry, secret: bool) -> Entry:
        step = SetRights(target, group=fitting_group(entry.group, secret))
        self._steps.append(step)
        changed = self._preview.apply(step, entry)
        assert changed is not None
        return changed


def names_mark(step: Step) -> bool:
    """Return whether a step has a group with the mark, as a restore sends it."""
    if isinstance(step, Put | MakeDirectory):
        return is_marked(step.rights.group)
    return isinstance(step, SetRights) and is_marked(step.group or "")


def sets_group(step: Step) -> bool:
    """Return whether a step sets the group of an existing entry."""
    return isinstance(step, SetRights) and step.group is not None
