"""Recognises the changes that an on-call token may make as root: restarts, moves and drains.

The rule lists what may differ, so any other setting of a service, including a future one, stays with the admins.
"""

from collections.abc import Sequence
from typing import Final

from totemd.documents import InvalidDocument, decode, encode
from totemd.files.core.steps import MakeDirectory, Put, Step
from totemd.files.core.tree import Tree
from totemd.ha.core.model.definitions import Definition, Policy
from totemd.ha.core.model.paths import DEFINITIONS, NODES, OWNERS, POLICY, ROOT
from totemd.ha.store.put_back import stored
from totemd.limits import REMOVED_NODES_MAX, SERVICES_MAX
from totemd.ownership.rules import OwnerRecord
from totemd.record import replace

_DIRECTORIES: Final = tuple(MakeDirectory(path, may_exist=True) for path in (ROOT, DEFINITIONS, OWNERS, NODES))


def only_steers(tree: Tree, steps: Sequence[Step]) -> bool:
    """Return whether a change does nothing else. Raise FileError if it rests on an outdated version of a file."""
    writes = [step for step in steps if step not in _DIRECTORIES]
    # The compare-and-swap of the policy keeps maintenance from beginning meanwhile.
    if not any(isinstance(step, Put) and step.target == POLICY for step in writes):
        return False
    try:
        return all(isinstance(step, Put) and _steers(tree, step) for step in writes)
    except InvalidDocument:
        return False


def _steers(tree: Tree, step: Put) -> bool:
    path = str(step.target)
    directory, _, name = path.rpartition("/")
    is_plain_swap = step.if_version is not None and step == Put(path, step.data, step.if_version)
    if not is_plain_swap or not (path == POLICY or directory == DEFINITIONS):
        return False
    found = tree.lookup(path)
    # The verdict holds only for this version.
    tree.check_version(found, path, step.if_version)
    # Bytes are compared, since decoding ignores keys that a runner of another release might obey.
    if path == POLICY:
        policy = decode(Policy, found.data) if found else Policy()
        wanted = decode(Policy, step.data)
        steered = replace(
            policy,
            drained=wanted.drained,
            drained_live=wanted.drained_live,
            drained_save=wanted.drained_save,
            routes=wanted.routes,
        )
        is_bounded = max(len(wanted.drained), len(wanted.drained_live), len(wanted.drained_save)) <= REMOVED_NODES_MAX
        is_bounded = is_bounded and len(wanted.routes) <= SERVICES_MAX
        return is_bounded and not policy.maintenance and step.data == encode(steered)
    if found is None:
        return False
    old, new = decode(Definition, found.data), decode(Definition, step.data)
    restarts = new.restart != old.restart
    owner = stored(tree, OwnerRecord, f"{OWNERS}/{name}")
    requested = old.requested(old, owner.request if owner else 0, new.target, restarts=restarts, manner=new.manner)
    return old.started and not old.maintenance and step.data == encode(requested)
