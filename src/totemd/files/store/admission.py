"""Applies the table of reserved subtrees to the changes that clients ask for."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Protocol

from totemd.files.core import quotas
from totemd.files.core.entry import FILE, ROOT, split
from totemd.files.core.errors import FileError
from totemd.files.core.rights import ROOT_CALLER, Caller, targets_of
from totemd.files.core.state import State
from totemd.files.core.steps import CheckVersion, Put, Remove, Rename, SetRights, Step
from totemd.files.core.totals import is_root_only
from totemd.files.core.tree import Tree
from totemd.files.reserved import QUOTAS, Writers, reserved_for
from totemd.files.store.audit import Edit
from totemd.ids import NodeId
from totemd.record import record

ONCALL_GROUP: Final = "totemd-oncall"
TOKEN_CALLERS: Final = {
    "viewer": Caller("totemd-viewer", ("totemd-viewer",)),
    "operator": Caller("totemd-operator", ("totemd-operator", "totemd-viewer")),
    "oncall": Caller("totemd-operator", ("totemd-operator", "totemd-viewer", ONCALL_GROUP)),
    "admin": ROOT_CALLER,
}
"""The user as whom each role of API tokens accesses files."""

_LOCAL: Final = reserved_for(Writers.LOCAL)
_QUOTAS: Final = split(QUOTAS)
_LOGIN: Final = re.compile(r"[\w.@$\\-]{1,64}")

_UNCHECKED_CLIENTS: Final = (
    "contender",
    "definition",
    "election",
    "fencing",
    "guest",
    "inquiries",
    "mount",
    "receiver",
    "totemctl",
    "totemctl health",
    "totemctl web",
    "totemd",
    "totemd-firewall",
    "totemd-services",
)
"""totemd's own programs of release 0.6, which must work without quorum but cannot ask for that. They go with it."""


class Admit(Protocol):
    """Returns a change's steps in a form that is safe for the reserved subtrees, or raises FileError.

    With `may_add_check`, it may put one CheckVersion in front of them.
    """

    def __call__(
        self, state: State, steps: Sequence[Step], *, is_token: bool, may_add_check: bool
    ) -> tuple[Step, ...]: ...


class Edits(Protocol):
    """Returns what a change would do to the services. With `with_files`, also to other settings in the files."""

    def __call__(
        self, tree: Tree, steps: Sequence[Step], nodes: Mapping[NodeId, str], *, is_root: bool, with_files: bool
    ) -> list[Edit]: ...


@record
class Hooks:
    """What depends on the content of reserved files. The features that own those files supply it."""

    admit: Admit
    summarize: Callable[[Sequence[Step]], tuple[list[str], tuple[Step, ...]]]
    """For the audit record, returns the subjects of the operation that a change carries out, and its other steps."""
    sign: Callable[[bytes, bytes, list[object]], bytes]
    """Makes a certificate from the authority's key file, a public key and hosts. It runs in a thread."""
    only_steers: Callable[[Tree, Sequence[Step]], bool]
    """Returns whether a change only restarts or moves services, or drains nodes."""
    edits: Edits
    public: Callable[[bytes], bytes]
    """Returns what every user may know of a service's definition."""
    ports: Callable[[bytes, str], Sequence[tuple[str, int, int]]]
    """Returns the ports that a container's definition at a path publishes, or raises OperatorError."""


@record
class Hello:
    """What a client says about itself."""

    client: str = ""
    role: str = ""
    login: str = ""
    checks_by_default: bool = True
    """Whether a read without the argument `stale` is refused if the replica may be outdated."""

    @staticmethod
    def parse(hello: Mapping[str, object]) -> Hello:
        login = hello.get("login")
        is_name = type(login) is str and _LOGIN.fullmatch(login)
        client = str(hello.get("client"))
        checks = hello.get("check_reads", client not in _UNCHECKED_CLIENTS) is not False
        return Hello(client, str(hello.get("role", "")), str(login) if is_name else "", checks)


def check_quotas_step(tree: Tree, step: Step, caller: Caller, *, is_mount: bool) -> None:
    """Raise FileError if a step would turn quotas off as a side effect. Only root's explicit removal may do that."""
    if not any(_is_quotas(tree, target) for target in targets_of(step)):
        return
    # The replicas ignore a file that others can write, and its invalid lines. A program on the mount would learn of a
    # refusal only at close(2), or after it has removed the file in order to replace it.
    may_write = caller.is_root and not is_mount
    match step:
        case SetRights(target, mode, owner):
            found = tree.lookup(target)
            is_allowed = (found is not None and found.kind != FILE) or _is_roots(owner or "root", mode or 0)
        case Put(_, data, _, rights):
            is_allowed = may_write and _is_roots(rights.owner, rights.mode) and not step.lock and quotas.is_intact(data)
        case Remove():
            is_allowed = may_write
        case Rename(target):
            # An import assembles the file elsewhere.
            found = None if _is_quotas(tree, target) else tree.lookup(target)
            is_allowed = may_write and found is not None and is_root_only(found) and quotas.is_intact(found.data)
        case _:
            is_allowed = True
    if not is_allowed:
        raise FileError(
            "access",
            f"{QUOTAS} holds the quotas, so it must stay valid and writable only by root: use `totemctl files quota`",
        )


def _is_quotas(tree: Tree, target: str | int) -> bool:
    if isinstance(target, str):
        return split(target) == _QUOTAS
    found = tree.get(target)
    return found is not None and (found.parent, found.name) == (ROOT, _QUOTAS[0])


def _is_roots(owner: str, mode: int) -> bool:
    return owner == "root" and not mode & 0o022


def check_token_step(tree: Tree, step: Step) -> None:
    """Raise FileError if an API token's step would change a subtree that is reserved for local users."""
    for target in () if isinstance(step, CheckVersion) else targets_of(step):
        names = tree.names_of(tree.at(target)) if isinstance(target, int) else split(target)
        for top, row in _LOCAL.items():
            removes_it = isinstance(step, Remove) and names == top[: len(names)] and tree.find(row.path) is not None
            if removes_it or names[: len(top)] == top:
                raise FileError("access", f"only root on a node may change {row.path}: see {row.command}")
