"""What an heir does with a record that names its host: a predecessor's, a reservation, or an unacknowledged claim."""

from typing import Final

from totemd.ha.core.lifecycle import promises, publishing
from totemd.ha.core.lifecycle.context import Context, Role
from totemd.ha.core.lifecycle.leaving import Leaving, release
from totemd.ha.core.lifecycle.waits import Awaited, Wait
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.placing import reasons
from totemd.ha.core.ports import Purpose, Stop
from totemd.ownership.rules import (
    RESERVED,
    OwnerRecord,
)
from totemd.ownership.states import INACTIVE, State, parse_published
from totemd.record import replace

ADOPT_S: Final = 60.0
"""How long a node leaves the units that it is to adopt running, while its claim is not acknowledged."""


def inherit(context: Context, situation: Situation, leaving: Leaving) -> None:
    """Take over the record. The write tells other nodes that this host is alive and cleans up."""
    now = context.timer.now
    assert context.role(now) is Role.HEIR
    stored = context.own_record
    is_stopped = context.state in INACTIVE
    if stored.owner != context.process.me:
        _succeed(context, stored)
    elif is_stopped and not context.in_maintenance(situation) and (stop := leaving.reason(situation)):
        release(context, stop)
        return

    state, reason = _progress_of_stop(context, stored)
    # Maintenance does not cancel a stop: what is left of the service may have an older fencing token.
    resumes_stop = state is not State.STARTING
    if context.was_left_running(now) and not resumes_stop:
        state = parse_published(stored.state)
        kept_token = stored.token or context.ownership.version
        context.legacy.take_word(State.STARTING if is_stopped else state)
    else:
        kept_token = 0
        _stop_copy(context)

    # What is still active was started under the stored terms.
    terms = promises.terms(context, situation) if is_stopped else stored.terms
    claim = publishing.owner_record(context, terms, state, reason, stored.request)
    context.ownership.hold(replace(claim, token=kept_token), now)


def _succeed(context: Context, stored: OwnerRecord) -> None:
    """Continue from a record that another process has written."""
    context.copy.placed_reason = reasons.why_inherited(stored, context.process.boot_id)
    context.requests.note_restarted(stored.request)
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
    return State.STARTING, context.copy.placed_reason


def adoption_wait(context: Context) -> Wait:
    assert context.state is State.ADOPTING
    return Wait(Awaited.ADOPTION, context.copy.entered_at + ADOPT_S)


def _stop_copy(context: Context) -> None:
    if context.state is not State.ADOPTING:
        reason = "the service was active, but this totemd-services process had not started it"
        context.begin_stop(Stop(Purpose.DEADLINE, reason))
    elif context.timer.reached(adoption_wait(context).until):
        reason = f"the node could not record within {ADOPT_S:g} s that it adopts the service"
        context.begin_stop(Stop(Purpose.DEADLINE, reason))
