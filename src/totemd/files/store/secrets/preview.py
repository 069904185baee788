"""Shows the tree as the steps of a change will leave it, before the change is sent."""

from totemd.files.core.entry import DIRECTORY, FILE, LINK, PRIVATE, Entry, split
from totemd.files.core.marked_groups import is_marked, plain_group
from totemd.files.core.rights import Caller
from totemd.files.core.steps import MakeDirectory, MakeLink, Put, Remove, Rename, SetRights, Step
from totemd.files.core.tree import PRIVATE_RIGHTS, Rights, TreeQueries


def _changed(entry: Entry, parent: int, name: str, rights: Rights, data: bytes) -> Entry:
    # mypyc does not accept `replace` for a compiled record.
    return Entry(
        entry.ident,
        parent,
        name,
        entry.kind,
        entry.version,
        entry.mtime_ns,
        rights.mode,
        rights.owner,
        plain_group(rights.group),
        data,
        is_marked(rights.group),
    )


def _rights(entry: Entry) -> Rights:
    return Rights(entry.mode, entry.owner, entry.marked_group())


class Preview(TreeQueries):
    """Answers lookups, but lists no directories. New entries have negative idents.

    It need not notice that a step will fail, because the whole change then fails.
    """

    def __init__(self, tree: TreeQueries, caller: Caller) -> None:
        self._tree = tree
        self._caller = caller
        self._entries: dict[int, Entry] = {}
        self._children: dict[tuple[int, str], int] = {}

    def get(self, ident: int) -> Entry | None:
        """Return the entry with this ident, or None."""
        return self._entries.get(ident) or self._tree.get(ident)

    def child(self, directory: int, name: str) -> int:
        """Return the ident of a directory's entry; 0 if there is none."""
        return self._children.get((directory, name), self._tree.child(directory, name))

    def apply(self, step: Step, entry: Entry | None) -> Entry | None:
        """Apply a step to `entry`, which is its target or None. Return the resulting entry."""
        if entry is None:
            match step:
                case Put():
                    if isinstance(step.target, str):
                        return self._create(step.target, FILE, step.rights, step.data)
                case MakeDirectory():
                    return self._create(step.path, DIRECTORY, step.rights, b"")
                case MakeLink():
                    return self._create(step.path, LINK, step.rights, b"")
            return None
        match step:
            case Remove():
                self._children[entry.parent, entry.name] = 0
                return None
            case Rename():
                self._children[entry.parent, entry.name] = 0
                return self._place(entry, step.to)
            case Put():
                entry = _changed(entry, entry.parent, entry.name, _rights(entry), step.data)
            case SetRights():
                mode = entry.mode if step.mode is None else step.mode
                rights = Rights(mode, step.owner or entry.owner, step.group or entry.marked_group())
                entry = _changed(entry, entry.parent, entry.name, rights, entry.data)
        self._entries[entry.ident] = entry
        return entry

    def _create(self, path: str, kind: int, rights: Rights, data: bytes) -> Entry | None:
        if split(path)[:1] == (PRIVATE,):
            rights = PRIVATE_RIGHTS[kind]
        elif not self._caller.is_root:
            rights = Rights(rights.mode, self._caller.user, self._caller.groups[0])
        ident = -1 - len(self._entries)
        group, secret = plain_group(rights.group), is_marked(rights.group)
        return self._place(Entry(ident, 0, "", kind, 0, 0, rights.mode, rights.owner, group, data, secret), path)

    def _place(self, entry: Entry, path: str) -> Entry | None:
        names = split(path)
        way = list(self.way(names))
        if not names or len(way) < len(names):
            return None
        entry = _changed(entry, way[-1].ident, names[-1], _rights(entry), entry.data)
        # A moved entry has lost its name, so no way leads through it.
        assert all(directory.ident != entry.ident for directory in way[1:])
        self._entries[entry.ident] = entry
        self._children[entry.parent, entry.name] = entry.ident
        return entry
