"""What a node tells the others about a service: whether it can run it, and whether it may have a copy."""

from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.model.conditions import Condition, Effect, bar_among
from totemd.ha.core.model.entries import with_findings
from totemd.ha.core.model.observation import Ability, Observation, combine, unlikely
from totemd.ha.core.model.reports import Fitness
from totemd.ha.core.model.warning_kinds import FOLLOWED_CHECK, KEPT_UNIT, LEAVING, UNOBSERVED
from totemd.ha.core.placing.reasons import KEEPS_CRASHING
from totemd.ha.core.placing.risks import Proof
from totemd.ownership.states import State


def _awaits_unit(context: Context) -> bool:
    """Return whether an ending service keeps one of its units here (OWN-38). No acknowledgement can undo that."""
    return any(one.kind == KEPT_UNIT for one in context.workload.observation.conditions)


def _doubt(context: Context) -> Condition | None:
    """Return a warning if this host may have a copy, although the runner has neither started nor seen one."""
    seen = context.workload.observation
    if not (context.is_stopped and seen.suggests_copy) or _awaits_unit(context):
        return None
    return Condition(UNOBSERVED, str(context.nodeid), f"a copy cannot be ruled out, because {seen.evidence}")


def _is_unobserved(context: Context) -> bool:
    doubt = _doubt(context)
    return doubt is not None and doubt.id not in context.definition.acknowledged


def _objects(context: Context) -> bool:
    """Return whether this host leaves the units alone, so that no node may start them (OWN-44)."""
    objection = context.objection
    return objection is not None and objection.effect is Effect.BARS


def _may_have_copy(context: Context) -> bool:
    return _is_unobserved(context) or _awaits_unit(context) or _objects(context)


def may_give_up(context: Context) -> bool:
    """Return whether the service is absent here, or other nodes know that it may not be (OWN-33)."""
    sightings = context.placement.sightings
    is_known = context.nodeid in (*sightings.unobserved, *sightings.strays)
    return is_known or not _may_have_copy(context)


def _own_bar(context: Context) -> Condition | None:
    """Return what this runner's past holds against a start, whatever the host shows."""
    workload = context.workload
    if workload.state is State.BLOCKED:
        return Condition("blocked", "", f"the service did not stop: {workload.detail}", Effect.BARS)
    if cause := context.incidents.problem:
        return Condition("given-up", "", cause, Effect.BARS)
    return None


def problem(context: Context) -> str:
    """Return why this node cannot run the service, or "" if it can."""
    bar = _own_bar(context) or context.workload.observation.bar
    return bar.text if bar else ""


def fitness(context: Context, situation: Situation, now: float) -> Fitness | None:
    """Return the service's entry in this node's report, or None if it has not been examined here yet."""
    workload = context.workload
    if workload.state is State.UNKNOWN or context.is_outdated:
        return None
    is_accounted_for = context.is_stopped or context.is_owner
    # Others wait for a missing report, so a slower check on the preferred node does not cost it the service.
    is_pending = context.followed.is_pending or workload.observation.is_pending
    may_have_copy = _may_have_copy(context)
    if is_pending and is_accounted_for and not may_have_copy:
        return None

    seen = _observation(context)
    conditions = _conditions(context, situation, seen)
    bar = bar_among(conditions)
    is_stray = may_have_copy or not (is_accounted_for or context.ownership.may_inherit(now))
    entry = Fitness(
        context.name,
        context.definition.revision,
        stray=is_stray,
        failures=len(context.incidents.failures),
        last_failure=context.incidents.last_cause,
        units=workload.units,
        exposure=workload.exposure,
        check_fails=bool(context.followed.failure) and bar is not None and bar.kind == FOLLOWED_CHECK,
        # Release 0.6 reads this; it goes with the next release.
        power_fenced=context.nodeid in context.placement.fenceable and context.proof is Proof.POWER_OFF,
        unobserved=_is_unobserved(context),
        has_receiver=workload.transfer.has_receiver,
    )
    return with_findings(entry, seen, conditions, context.definition.acknowledged)


def _conditions(context: Context, situation: Situation, seen: Observation) -> list[Condition]:
    """Return the runner's conditions and the host's. Of two equal bars, the earlier is the node's problem."""
    conditions = []
    if situation.leaving:
        conditions.append(Condition(LEAVING, "", situation.leaving.reason, Effect.BARS))
    if bar := _own_bar(context):
        conditions.append(bar)
    if doubt := _doubt(context):
        conditions.append(doubt)
    conditions += seen.conditions
    conditions += context.incidents.warnings
    conditions += context.data_warnings.conditions
    if context.is_on_unstable_node():
        conditions.append(Condition("crashing", "", KEEPS_CRASHING, Effect.LAST_RESORT, is_certain=False))
    if (bar := seen.bar) and bar not in conditions:
        conditions.append(bar)
    # A followed check fails on most standbys, and must not hide a real obstacle.
    if context.followed.problem and not bar_among(conditions):
        conditions.append(Condition(FOLLOWED_CHECK, "", context.followed.problem, Effect.BARS))
    return conditions


def _observation(context: Context) -> Observation:
    """Add what only a start can show, such as a wrong path on the service's own disk (OWN-32)."""
    seen = context.workload.observation
    cause = context.incidents.failed_start
    if cause and not context.is_owner:
        return combine(seen, unlikely(f"the last start on this node failed: {cause}", Ability.UNKNOWN, "failed-start"))
    return seen
