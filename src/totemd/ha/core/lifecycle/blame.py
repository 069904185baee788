"""Decides whether a failed stop may cost this host, and what the owner record says about that (OWN-30)."""

from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.local.stalls import Partner
from totemd.ha.core.model.warning_kinds import STALLED_STANDBY
from totemd.ha.core.placing.reasons import REASON_LENGTH_MAX
from totemd.ha.core.placing.suspension import (
    has_run,
    kept_by_owner,
    new_blame,
    setup_of,
    standing_blame,
    why_suspended,
)
from totemd.ha.core.ports import Purpose, Stop
from totemd.ownership.rules import (
    Blame,
)
from totemd.ownership.states import State


def standing(context: Context) -> Blame | None:
    """Return the blame in the owner record, unless it is void."""
    return standing_blame(context.ownership.record, context.definition, context.placement.sightings.ended)


def is_proven(context: Context) -> bool:
    """Return whether what this host has started has run before, on any node."""
    return has_run(context.ownership.record, setup_of(context.workload))


def _may_cost_host(context: Context) -> bool:
    return bool(context.ownership.watchdog_s or context.placement.may_fence(context.nodeid))


def as_owner(context: Context) -> Blame:
    """Return the blame for a record that this process writes as the owner."""
    stored = context.ownership.record
    if stored is None:
        return Blame()
    is_host_lost = stored.boot_id != context.process.boot_id or stored.owner.nodeid != context.nodeid
    kept = kept_by_owner(standing(context), context.state, is_host_lost=is_host_lost)
    is_to_blame = context.is_blocked and _may_cost_host(context) and not context.copy.is_stop_forced
    if is_to_blame and not kept.nodeid:
        cause = context.workload.detail[:REASON_LENGTH_MAX]
        return new_blame(stored, context.definition, cause, suspends=not is_proven(context))
    return kept


def suspension(context: Context) -> Stop | None:
    """Return why this node must not start the service, if it is suspended or will be once its owner is lost."""
    blame = as_owner(context)
    if not (blame.is_final and blame.suspends):
        return None
    return Stop(Purpose.ADMINISTRATOR, why_suspended(context.name, blame, context.host.label))


def needs_reset(context: Context, now: float) -> bool:
    """Return whether to let the watchdog reset this host, because the service should have stopped but has not."""
    # The reset for a failed stop waits until the cluster will remember it. The deadline never waits.
    blame = standing(context)
    is_on_record = blame is not None and not (blame.is_final or blame.suspends)
    is_accounted_for = context.copy.is_stop_forced or is_on_record
    has_failed = context.workload.state is State.BLOCKED and is_accounted_for
    overdue = now >= context.ownership.stop_at or has_failed
    return bool(context.ownership.watchdog_s) and overdue and not context.is_stopped


def partner(context: Context) -> Partner:
    """Return what decides whether a stalled disk leads to a failover, or to the drop of a standby."""
    blame = standing(context)
    has_cost_a_host = blame is not None and blame.is_final
    # Nothing can be unmounted from a stalled disk, so without fencing a stop would only block the service.
    would_be_fenced = _may_cost_host(context) and is_proven(context) and not has_cost_a_host
    has_successor = context.placement.gains_without(context.nodeid) and not context.is_pinned
    return Partner(would_be_fenced and has_successor, _stalled_elsewhere(context))


def _stalled_elsewhere(context: Context) -> frozenset[str]:
    stalled = set()
    for nodeid, fitness in context.placement.sightings.fitness.items():
        for condition in fitness.conditions:
            if condition.kind == STALLED_STANDBY and condition.subject and nodeid != context.nodeid:
                stalled.add(condition.subject)
    return frozenset(stalled)
