"""Changes the addresses of a running service without a restart of its units (OWN-43)."""

from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import needs_no_restart
from totemd.ha.core.placing.suspension import setup_of
from totemd.ownership.rules import Setup
from totemd.ownership.states import State
from totemd.record import replace


def _runs_outdated(context: Context) -> bool:
    return context.is_outdated and (context.state in (State.RUNNING, State.PAUSED) or context.copy.is_taken_over)


def is_readdressing(context: Context) -> bool:
    """Return whether the service goes on running although its addresses are outdated."""
    if not _runs_outdated(context):
        return False
    workload = context.workload
    return needs_no_restart(workload.resources, context.definition.resources, (unit.name for unit in workload.units))


def keeps_former_parts(context: Context) -> bool:
    """Return whether the restart for other parts is put off, because the start could not follow (OWN-44, OWN-45)."""
    if not _runs_outdated(context):
        return False
    old = context.workload.resources
    new = context.definition.resources
    # The other nodes hold a unit that has left the definition, but may have forgotten its payloads.
    if not set(old.units) <= set(new.units) and any(unit.escapes for unit in context.workload.units):
        return False
    # Two services that swap their parts would each wait for the other.
    if any(map(context.process.user_of, old.exclusive - new.exclusive)):
        return False
    has_same_units = (old.units, old.shared) == (new.units, new.shared)
    return _awaits_other_guards(context) or (has_same_units and context.objection is not None)


def _awaits_other_guards(context: Context) -> bool:
    """This node guards new units only after the stop of the former ones."""
    return any(map(context.is_other_node, context.placement.sightings.unguarded(context.nodes)))


def _adds(context: Context) -> bool:
    return not context.definition.resources.exclusive <= context.workload.resources.exclusive


def _is_free_elsewhere(context: Context) -> bool:
    """Return whether no other node can have an address that this one would add (OWN-12, OWN-33, OWN-41)."""
    return context.is_examined and not (context.placement.sightings.strays or context.placement.sightings.unobserved)


def is_on_record(context: Context) -> bool:
    """Return whether the record would be unexplained if the definition lost its new parts again (OWN-41)."""
    stored = context.own_record
    return stored.state != State.RUNNING or stored.ran_with.parts == context.definition.resources.checksum


def _objection(context: Context) -> Condition | None:
    return context.objection or next(iter(context.placement.sightings.objections.values()), None)


def may_readdress(context: Context) -> bool:
    """Return whether the owner may make the change now."""
    is_recorded = is_on_record(context) and context.ownership.unrecorded_since is None
    return not _adds(context) or (_is_free_elsewhere(context) and is_recorded and not _objection(context))


def setup_to_publish(context: Context) -> Setup:
    """Return what a running service has on this node, with the addresses that it is about to get."""
    setup = setup_of(context.workload)
    # OWN-44: such a record would end the objection.
    if is_readdressing(context) and _adds(context) and context.is_examined and not _objection(context):
        return replace(setup, parts=context.definition.resources.checksum)
    return setup


def remark(context: Context) -> str:
    """Say what a running service's new units or addresses wait for, if anything."""
    if not (keeps_former_parts(context) or (is_readdressing(context) and _adds(context))):
        return ""
    if not is_readdressing(context) and _awaits_other_guards(context):
        return "it keeps its former units until the other nodes have guarded the new ones"
    if objection := _objection(context):
        return f"its new addresses wait, because {objection.text}"
    if not _is_free_elsewhere(context):
        return "its new addresses wait until the other nodes have ruled out that they have them"
    return ""
