"""Decides which shared files are secret ([FIL-39]).

The attribute is stored as a suffix of the entry's group, which no real group has. Replicas give it no meaning, so a
replica of 0.4.0 keeps it and has the same digest. Clients see the plain group and the field `secret`.
"""

from codecs import BOM_UTF8
from collections.abc import Sequence
from typing import Final

from totemd.files.core.entry import DIRECTORY, LINK, PRIVATE, Entry
from totemd.files.core.tree import TreeQueries
from totemd.files.reserved import AGENTS, FENCE_SECRETS, SECRET_LABEL
from totemd.releases import Feature, Release

MARKING: Final = Feature("marking files as secret", Release(0, 5))
MARK: Final = ":secret"

_LABELS: Final = SECRET_LABEL.rstrip(), BOM_UTF8 + SECRET_LABEL.rstrip()


def is_marked(group: str) -> bool:
    """Return whether a stored group carries the attribute."""
    return group.endswith(MARK)


def plain_group(group: str) -> str:
    """Return the name in a stored group."""
    return group.removesuffix(MARK)


def stored_group(group: str, secret: bool) -> str:
    """Return the group as replicas and backups store it."""
    return plain_group(group) + (MARK if secret else "")


def has_label(data: bytes) -> bool:
    """Return whether `data` has the first line of older releases' secrets, however an editor has saved it."""
    return data.startswith(_LABELS)


def is_secret_at(top: str, kind: int, mode: int, owner: str, group: str) -> bool:
    """Return whether an entry at or below the top-level path `top` is secret, whatever its directory and content."""
    if is_marked(group) or top == FENCE_SECRETS:
        return True
    if top != AGENTS or owner != "root":
        return False
    access = 0o011 if kind == DIRECTORY else 0o044
    strangers = 0o007 if group == "root" else 0o077
    return not mode & access & strangers


def is_secret(tree: TreeQueries, entry: Entry) -> bool:
    """Return whether a file or directory of `tree` is secret. A link never is: its target is a name."""
    if entry.kind == LINK:
        return False
    if has_label(entry.data):
        return True
    way = _way_up(tree, entry)
    top = "/" + way[-1].name
    for place in way:  # noqa: SIM110 - this runs for each entry that is read or written
        if is_secret_at(top, place.kind, place.mode, place.owner, place.group):
            return True
    return False


def _way_up(tree: TreeQueries, entry: Entry) -> Sequence[Entry]:
    """Return `entry` and the directories above it, without the root."""
    way = [entry]
    directory = tree.get(entry.parent)
    while directory is not None and directory.parent:
        way.append(directory)
        directory = tree.get(directory.parent)
    return way


def is_confidential(path: str, secret: bool) -> bool:
    """Return whether an entry must stay within the cluster: it is secret, or in /private, which admin tokens read."""
    return secret or f"{path}/".startswith(f"/{PRIVATE}/")
