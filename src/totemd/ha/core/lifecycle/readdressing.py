"""Changes the addresses of a running service without a restart of its units (OWN-43)."""

from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.model.definitions import needs_no_restart
from totemd.ha.core.placing.predecessors import KEPT_UNITS
from totemd.ownership.states import State


def is_readdressing(context: Context) -> bool:
    """Return whether the service goes on running although its addresses are outdated."""
    if not context.is_outdated or context.state not in (State.RUNNING, State.PAUSED):
        return False
    placement = context.placement
    # For an older runner's sake, nodes report stray parts while a record is unexplained. Only a restart ends that.
    if placement.has_heedless_runners or placement.sightings.runners_without(KEPT_UNITS):
        return False
    workload = context.workload
    return needs_no_restart(workload.resources, context.definition.resources, (unit.name for unit in workload.units))


def may_readdress(context: Context) -> bool:
    """Return whether no other node can have an address that this one would add (OWN-12, OWN-33, OWN-41)."""
    if context.definition.resources.exclusive <= context.workload.resources.exclusive:
        return True
    return context.is_examined and not (context.placement.sightings.strays or context.has_suspect)


def remark(context: Context) -> str:
    """Say what a running service's new addresses wait for, if anything."""
    if is_readdressing(context) and not may_readdress(context):
        return "its new addresses wait until the other nodes have ruled out that they have them"
    return ""
