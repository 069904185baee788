"""What an heir does with a record that names its host: a predecessor's, a reservation, or an unacknowledged claim."""

from typing import Final

from totemd.ha.core.lifecycle import promises, publishing
from totemd.ha.core.lifecycle.context import Context, Role
from totemd.ha.core.lifecycle.leaving import Leaving, release
from totemd.ha.core.lifecycle.waits import Awaited, Wait, for_look
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.placing import reasons
from totemd.ha.core.ports import Purpose, Stop
from totemd.ownership.rules import (
    RESERVED,
    Contender,
    OwnerRecord,
)
from totemd.ownership.states import FOREIGN, INACTIVE, State, parse_published
from totemd.record import replace

ADOPT_S: Final = 60.0
"""How long a node leaves the units that it is to adopt running, while its claim is not acknowledged."""


def inherit(context: Context, situation: Situation, leaving: Leaving) -> None:
    """Take over the record, and with it a copy that is intact. The write renews the deadline (OWN-52)."""
    now = context.timer.now
    assert context.role(now) is Role.HEIR
    stored = context.own_record
    is_stopped = context.state in INACTIVE
    is_own = stored.owner == context.process.me
    if not is_own:
        _succeed(context, stored)
    # This runner may crash after any write. Each must bring the service nearer to another node.
    flight = leaving.flight(situation)
    may_release = is_stopped and (is_own or flight) and not context.in_maintenance(situation)
    if may_release and (stop := leaving.reason(situation)):
        release(context, stop)
        return
    if flight and context.workload.is_intact:
        context.begin_stop(flight)

    state, reason = _progress_of_stop(context, stored)
    # Maintenance does not cancel a stop: what is left of the service may have an older fencing token.
    resumes_stop = state is not State.STARTING
    is_intact = context.state in FOREIGN and context.workload.is_intact
    if (is_intact or context.was_frozen(now)) and not resumes_stop:
        state = parse_published(stored.state)
        kept_token = stored.token or context.ownership.version
        context.legacy.take_word(State.STARTING if is_stopped else state)
        if is_intact:
            context.copy.take_over()
    else:
        kept_token = 0
        _stop_copy(context, stored)
    if flight and not is_own and stored.state == State.STOPPING and state is State.STOPPING:
        return

    # What is still active was started under the stored terms.
    terms = promises.terms(context, situation) if is_stopped else stored.terms
    claim = publishing.owner_record(context, terms, state, reason, stored.request)
    context.ownership.hold(replace(claim, token=kept_token), now)


def hold_unseen(context: Context) -> None:
    """Renew the deadline of an intact copy before the host has looked at it, which takes long among many services.

    The record stays as it is, because its terms depend on the units.
    """
    now = context.timer.now
    assert context.state is State.UNKNOWN
    stored = context.own_record
    if not context.is_owner:
        is_ending = stored.state in (State.STOPPING, State.BLOCKED)
        if is_ending or context.is_on_unstable_node() or not context.workload.is_intact:
            return
        if stored.owner != context.process.me:
            _succeed(context, stored)
        context.legacy.take_word(parse_published(stored.state))
        context.copy.take_over()
    # OWN-15: a later write would change the fencing token, and nothing can stop the copy yet.
    if now >= context.ownership.stop_at:
        return
    token = stored.token or context.ownership.version
    claim = replace(stored, owner=context.process.me, token=token, fencer=Contender(), fencer_s=0.0)
    if context.timer.reached(for_look(context).until):
        claim = replace(claim, state=State.UNKNOWN.value, reason=context.workload.observation.evidence)
    context.ownership.hold(claim, now)


def _succeed(context: Context, stored: OwnerRecord) -> None:
    """Continue from a record that another process has written."""
    context.copy.placed_reason = reasons.why_inherited(stored, context.process.boot_id)
    context.requests.note_restarted(stored.request)
    if stored.owner.instance != RESERVED:
        context.legacy.inherit()
    is_reserved_here = stored.owner.instance == RESERVED and context.definition.adopt == context.nodeid
    if is_reserved_here and context.state is State.FOUND:
        context.copy.begin_adoption()
        context.legacy.reserve()


def _progress_of_stop(context: Context, stored: OwnerRecord) -> tuple[State, str]:
    """Return the state and the reason to publish. The state is STARTING unless a recorded stop has yet to end."""
    if context.is_blocked:
        return publishing.published(context)
    if stored.state == State.STOPPING and context.state not in INACTIVE:
        return State.STOPPING, stored.reason
    if context.copy.stop and context.copy.stop.purpose is Purpose.MOVE:
        return State.STOPPING, context.copy.stop_reason
    return State.STARTING, context.copy.placed_reason


def adoption_wait(context: Context) -> Wait:
    assert context.state is State.ADOPTING
    return Wait(Awaited.ADOPTION, context.copy.entered_at + ADOPT_S)


def _stop_copy(context: Context, stored: OwnerRecord) -> None:
    if context.copy.stop is not None:
        return
    if stored.state == State.STOPPING or stored.migration.is_under_way:
        # Unlike a stop for the deadline, this lets a guest that was to move keep its memory.
        context.begin_stop(Stop(Purpose.SHUTDOWN, "an earlier totemd-services process had begun to stop or move it"))
    elif context.state is not State.ADOPTING:
        reason = "the service was active, but this totemd-services process had not started it"
        context.begin_stop(Stop(Purpose.DEADLINE, reason))
    elif context.timer.reached(adoption_wait(context).until):
        reason = f"the node could not record within {ADOPT_S:g} s that it adopts the service"
        context.begin_stop(Stop(Purpose.DEADLINE, reason))
