"""Keeps API tokens from setting the check commands of services.

An admin token is root in the shared files, but a check command runs as root on the hosts. The guard is in the store,
so that it covers every route of the HTTP API, and tokens that are used on the local socket.
"""

import json

from totemd.files.core.entry import split
from totemd.files.core.errors import FileError
from totemd.files.core.steps import MakeDirectory, MakeLink, Put, Rename, SetRights, Step
from totemd.files.core.tree import Tree
from totemd.ha.core.model import DEFINITIONS
from totemd.record import replace


def guarded(tree: Tree, step: Step) -> Step:
    """Return a token's step in a form that cannot change a check command, or raise FileError."""
    match step:
        case Rename(_, path) | MakeLink(path) if _is_guarded(tree, path):
            raise FileError("access", f"an API token may not rename or link anything to {DEFINITIONS}")
        case MakeDirectory(path, _, rights) if _is_guarded(tree, path):
            _check_rights(rights.owner, rights.mode)
        case SetRights(target, mode, owner) if _is_guarded(tree, target):
            _check_rights(owner or "root", mode or 0)
            # A repair would make the runners trust what another user has written.
            if found := tree.lookup(target):
                _check_rights(found.owner, found.mode)
        case Put(target, data, if_version, rights) if _is_guarded(tree, target):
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


def _is_guarded(tree: Tree, target: str | int) -> bool:
    """Return whether `target` is a definition, or one of the two directories above it."""
    # An unknown id is refused, because an earlier step may create its entry.
    names = tree.names_of(tree.at(target)) if isinstance(target, int) else split(target)
    return bool(names) and names[:2] == split(DEFINITIONS)[: len(names)]


def _check_rights(owner: str, mode: int) -> None:
    if owner != "root" or mode & 0o022:
        raise FileError("access", "only root on a node may change who can write the definitions of services")


def _command(data: bytes) -> object:
    try:
        return json.loads(data)["supervision"]["check_command"]
    except RecursionError:
        # A runner, whose stack differs, might still parse it.
        raise FileError("invalid", "the service's definition is nested too deeply") from None
    except (ValueError, LookupError, TypeError):
        return ""
