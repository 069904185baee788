"""What an owner tells the other nodes: its record, or a signal while that cannot be written (OWN-10)."""

from totemd.ha.core.lifecycle import blame, promises, readdressing, waits
from totemd.ha.core.lifecycle.context import Context
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.model.signals import SIGNAL_AFTER_S, Signal
from totemd.ha.core.placing import reasons
from totemd.ha.core.placing.reasons import REASON_LENGTH_MAX
from totemd.ha.core.placing.risks import Proof, recorded_units, returning_units
from totemd.ownership.rules import (
    MANUAL,
    OwnerRecord,
    Terms,
)
from totemd.ownership.states import FOREIGN, PUBLISHED, State
from totemd.record import replace


def publish(context: Context, situation: Situation) -> None:
    """Bring the record of a service that this process owns up to date."""
    assert context.is_owner
    stored = context.own_record
    if context.failback.has_settled() and not context.incidents.refuses_move:
        # What brought it here, such as a drain, may be long over. The history keeps it.
        context.copy.placed_reason = reasons.SETTLED
    terms = stored.terms
    # OWN-7: the watchdog is armed before other nodes can rely on it.
    if promises.is_watchdog_ready(context, situation):
        terms = promises.terms(context, situation)
    request = stored.request if _has_open_request(context) else context.definition.request
    state, reason = published(context)
    context.ownership.hold(owner_record(context, terms, state, reason, request), context.timer.now)


def _has_open_request(context: Context) -> bool:
    """Return whether the administrator has asked for a move or a restart that has yet to happen."""
    target = context.placement.target
    if context.requests.is_recent():
        # A target that seems absent may just have connected.
        target = context.definition.target
    is_moving = context.is_other_node(target) and not context.incidents.refuses_move
    is_restarting = context.requests.wants_restart(context.definition, context.state)
    return is_moving or context.departure.is_active or is_restarting


def published(context: Context) -> tuple[State, str]:
    """Return the state that the owner publishes, and its reason."""
    if context.state is State.BLOCKED:
        return State.BLOCKED, context.workload.detail
    if context.is_blocked:
        return State.BLOCKED, context.own_record.reason
    seen = context.workload.observation
    awaits_look = context.state is State.UNKNOWN and not context.timer.reached(waits.for_look(context).until)
    if seen.is_unobserved and not awaits_look:
        return State.UNKNOWN, seen.evidence
    if context.awaits_others:
        return State.WAITING, context.placement.why_waiting()
    if context.state in FOREIGN:
        return context.legacy.state, context.copy.placed_reason
    return _progress(context)


def _progress(context: Context) -> tuple[State, str]:
    """Return the same for a service that this runner starts, runs or stops."""
    copy = context.copy
    if remark := context.departure.remark or context.job_wait.remark:
        return State.RUNNING, remark
    match copy.state:
        case State.RUNNING if context.followed.failure:
            return State.FAILED, context.followed.failure
        case State.RUNNING:
            return State.RUNNING, readdressing.remark(context) or copy.placed_reason + context.failback.remark
        case State.PAUSED:
            return State.WAITING, copy.workload.detail
        case State.FAILED:
            return State.FAILED, copy.workload.detail
        case State.STOPPING:
            return State.STOPPING, copy.stop_reason
        case State.ASSIGNED if not context.examination.complete:
            return State.STARTING, "the other nodes have yet to look for their own copies of the service"
        case State.ASSIGNED if not context.succession.is_over:
            return State.STARTING, "another service may still have some of its units or addresses"
        case _:
            return State.STARTING, copy.why_starting()


def owner_record(context: Context, terms: Terms, state: State, reason: str, request: int) -> OwnerRecord:
    """Return a record that names this process as the owner."""
    assert state in PUBLISHED
    me = context.process.me
    is_running = context.state is State.RUNNING
    last = context.ownership.record or OwnerRecord(me, terms)
    last = context.failback.kept(last, request)
    # These fields say why the mode is manual.
    proof = context.proof if terms.mode == MANUAL else Proof.TIME
    last = with_payloads(context, last)
    return replace(
        last.followed_by(me, terms, reason[:REASON_LENGTH_MAX]),
        state=state.value,
        request=request,
        examined=context.definition.revision if context.is_examined and not context.awaits_guards else last.examined,
        boot_id=context.process.boot_id,
        blame=blame.as_owner(context),
        escapes=proof is Proof.ADMINISTRATOR,
        may_return=proof is Proof.ADMINISTRATOR_DESPITE_FENCING,
        power_fenced=proof is Proof.POWER_OFF and not context.ownership.may_overlap,
        ran_on=me.nodeid if is_running else last.ran_on,
        ran_with=readdressing.setup_to_publish(context) if is_running else last.ran_with,
        migration=context.migration,
        awaits_job=bool(context.job_wait.remark),
        is_unproven=state is State.BLOCKED and not blame.is_proven(context),
    )


def with_payloads(context: Context, last: OwnerRecord) -> OwnerRecord:
    """Record the units that use an engine without a name, so that the service stays on this node (OWN-42)."""
    nodeid = context.nodeid
    returning = returning_units(context.definition, context.workload.units)
    if context.definition.payloads:
        last = replace(last, payloads=())
    if context.state is not State.RUNNING:
        # A new runner may not have looked at the units yet.
        returning = tuple(dict.fromkeys((*recorded_units(context.definition, last, nodeid), *returning)))
    return replace(last, pinned_to=nodeid if returning else 0, pinned_by=returning)


def is_write_late(context: Context) -> bool:
    """Return whether the record has been outdated for so long that the store may not work."""
    return context.timer.elapsed(context.ownership.unrecorded_since, SIGNAL_AFTER_S)


def signal(context: Context) -> Signal | None:
    """Return what other nodes must learn although the owner record cannot be written."""
    if not is_write_late(context):
        return None
    if context.is_owner:
        state, _ = published(context)
        return Signal(state=state.value)
    ended = context.ownership.ended_tenure
    return Signal(ended) if ended else None
