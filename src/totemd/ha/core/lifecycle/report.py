"""What a node tells the others about a service: whether it can run it, and whether it may have a copy."""

from totemd.ha.core.lifecycle import promises
from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.model.observation import Ability, Observation, combine, unlikely
from totemd.ha.core.model.reports import Caveat, Fitness
from totemd.ha.core.model.warning_kinds import UNOBSERVED
from totemd.ha.core.placing.risks import is_lifted_by_fencing
from totemd.ownership.states import State


def _doubt(context: Context) -> Caveat | None:
    """Return a warning if this host may have a copy, although the runner has neither started nor seen one."""
    seen = context.workload.observation
    if not (context.is_stopped and seen.suggests_copy):
        return None
    return Caveat(f"{UNOBSERVED}:{context.nodeid}", f"a copy cannot be ruled out, because {seen.evidence}")


def _is_unobserved(context: Context) -> bool:
    doubt = _doubt(context)
    return doubt is not None and doubt.id not in context.definition.acknowledged


def may_give_up(context: Context) -> bool:
    """Return whether the service is absent here, or other nodes know that it may not be (OWN-33)."""
    placement = context.placement
    is_known = context.nodeid in placement.sightings.unobserved or context.nodeid in placement.sightings.strays
    return is_known or not _is_unobserved(context)


def problem(context: Context) -> str:
    """Return why this node cannot run the service, or "" if it can."""
    workload = context.workload
    if workload.condition is State.BLOCKED:
        return f"the service did not stop: {workload.detail}"
    return context.incidents.problem or workload.observation.veto


def fitness(context: Context, situation: Situation, now: float) -> Fitness | None:
    """Return the service's entry in this node's report, or None if it has not been examined here yet."""
    workload = context.workload
    if workload.condition is State.UNKNOWN or context.is_outdated:
        return None
    is_accounted_for = context.is_stopped or context.is_owner
    # Others wait for a missing report, so a slower check on the preferred node does not cost it the service.
    is_pending = context.followed.is_pending or workload.observation.is_pending
    is_unobserved = _is_unobserved(context)
    if is_pending and is_accounted_for and not is_unobserved:
        return None

    obstacle = situation.leaving.reason if situation.leaving else problem(context)
    power_fenced = context.nodeid in context.placement.fenceable and promises.risks(context).needs_power_off
    warnings = _warnings(context, power_fenced=power_fenced)
    accepted = [warning for warning in warnings if warning.id in context.definition.acknowledged]
    unaccepted = [warning for warning in warnings if warning not in accepted]
    return Fitness(
        context.name,
        context.definition.revision,
        problem=obstacle or context.followed.problem,
        warning="; ".join(warning.text for warning in unaccepted),
        stray=is_unobserved or not (is_accounted_for or context.ownership.may_inherit(now)),
        failures=len(context.incidents.failures),
        last_failure=context.incidents.last_cause,
        # A report that is too large loses the last ones.
        warnings=(*unaccepted, *accepted),
        units=workload.units,
        exposure=workload.exposure,
        check_fails=bool(context.followed.failure) and not obstacle,
        power_fenced=power_fenced,
        observation=_observation(context),
        unobserved=is_unobserved,
        has_receiver=workload.transfer.has_receiver,
    )


def _warnings(context: Context, *, power_fenced: bool) -> list[Caveat]:
    warnings = [*context.workload.warnings, *context.incidents.warnings]
    if doubt := _doubt(context):
        warnings.insert(0, doubt)
    if power_fenced and context.nodeid in context.placement.switchable:
        return [warning for warning in warnings if not is_lifted_by_fencing(warning)]
    return warnings


def _observation(context: Context) -> Observation:
    """Add what only a start can show, such as a wrong path on the service's own disk (OWN-32)."""
    seen = context.workload.observation
    cause = context.incidents.failed_start
    if cause and not context.is_owner:
        return combine(seen, unlikely(f"the last start on this node failed: {cause}", Ability.UNKNOWN))
    return seen
