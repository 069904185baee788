"""Applies the table of reserved subtrees to the changes that clients ask for."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final, Protocol

from totemd.files.core.entry import split
from totemd.files.core.errors import FileError
from totemd.files.core.rights import ROOT_CALLER, Caller, targets_of
from totemd.files.core.state import State
from totemd.files.core.steps import CheckVersion, Remove, Step
from totemd.files.core.tree import Tree
from totemd.files.reserved import Writers, reserved_for
from totemd.files.store.audit import Edit
from totemd.ids import NodeId
from totemd.record import record

TOKEN_CALLERS: Final = {
    "viewer": Caller("totemd-viewer", ("totemd-viewer",)),
    "operator": Caller("totemd-operator", ("totemd-operator", "totemd-viewer")),
    "oncall": Caller("totemd-operator", ("totemd-operator", "totemd-viewer", "totemd-oncall")),
    "admin": ROOT_CALLER,
}
"""The user as whom each role of API tokens accesses files."""

_LOCAL: Final = reserved_for(Writers.LOCAL)
_LOGIN: Final = re.compile(r"[\w.@$\\-]{1,64}")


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


@record
class Hello:
    """What a client says about itself."""

    client: str = ""
    role: str = ""
    login: str = ""

    @staticmethod
    def parse(hello: Mapping[str, object]) -> "Hello":
        login = hello.get("login")
        is_name = type(login) is str and _LOGIN.fullmatch(login)
        return Hello(str(hello.get("client")), str(hello.get("role", "")), str(login) if is_name else "")


def check_token_step(tree: Tree, step: Step) -> None:
    """Raise FileError if an API token's step would change a subtree that is reserved for local users."""
    for target in () if isinstance(step, CheckVersion) else targets_of(step):
        names = tree.names_of(tree.at(target)) if isinstance(target, int) else split(target)
        for top, row in _LOCAL.items():
            removes_it = isinstance(step, Remove) and names == top[: len(names)] and tree.find(row.path) is not None
            if removes_it or names[: len(top)] == top:
                raise FileError("access", f"only root on a node may change {row.path}: see {row.command}")
