"""Decides which shared files are secret ([FIL-39])."""

from totemd.files.core.entry import DIRECTORY, LINK, PRIVATE, ROOT, Entry
from totemd.files.core.migrations import has_label
from totemd.files.core.tree import TreeQueries
from totemd.files.reserved import AGENTS, FENCE_SECRETS


def is_secret_at(top: str, kind: int, mode: int, owner: str, group: str) -> bool:
    """Return whether an entry at or below the top-level path `top` is secret by its place and rights."""
    if top == FENCE_SECRETS:
        return True
    if top != AGENTS or owner != "root":
        return False
    access = 0o011 if kind == DIRECTORY else 0o044
    strangers = 0o007 if group == "root" else 0o077
    return not mode & access & strangers


class Secrecy:
    """Judges the entries of a tree that does not change meanwhile. It looks at each directory only once."""

    def __init__(self, tree: TreeQueries) -> None:
        self._tree = tree
        self._directories: dict[int, tuple[str, bool]] = {}

    def of(self, entry: Entry) -> bool:
        """Return whether a file or directory is secret. A link never is: its target is a name."""
        if entry.kind == LINK or entry.ident == ROOT:
            return False
        _, secret = self._judge(entry)
        return secret or has_label(entry.data)

    def _judge(self, entry: Entry) -> tuple[str, bool]:
        """Return the entry's top-level path, and whether it is secret whatever its content."""
        if entry.parent == ROOT:
            top = "/" + entry.name
            inherits = False
        else:
            if entry.parent not in self._directories:
                directory = self._tree.get(entry.parent)
                self._directories[entry.parent] = ("", True) if directory is None else self._judge(directory)
            top, inherits = self._directories[entry.parent]
        if inherits or entry.secret:
            return top, True
        return top, is_secret_at(top, entry.kind, entry.mode, entry.owner, entry.group)


def is_secret(tree: TreeQueries, entry: Entry) -> bool:
    """Return whether an entry of `tree` is secret."""
    return Secrecy(tree).of(entry)


def is_confidential(path: str, secret: bool) -> bool:
    """Return whether an entry must stay within the cluster: it is secret, or in /private, which admin tokens read."""
    return secret or f"{path}/".startswith(f"/{PRIVATE}/")
