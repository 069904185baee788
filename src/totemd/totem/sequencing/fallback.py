"""A member objects to the sequencer, which makes the ring go on as plain Totem.

Plain Totem needs no path but the token's, and shows the failure detector which node stalls the ring.
"""

from typing import Final

from totemd.totem.core import Core
from totemd.totem.ordering import hold
from totemd.totem.sequencing.state import TOKEN
from totemd.totem.sequencing.timers import PATIENCE_S

OBJECTION_MIN_S: Final = 0.1
OBJECTION_MAX_S: Final = 30.0
RELAPSE_S: Final = 5.0
"""A failure this soon after the end of an objection doubles its length."""


def needs_token(core: Core) -> bool:
    """Return whether this node sends only with the token, because of totem.direct_token."""
    return not core.parameters.direct_token or core.keeps_corosync_order


def objects(core: Core) -> bool:
    """Return whether this node wants the token to order."""
    state = core.sequencing
    if needs_token(core) or state.detours:
        return True
    if state.objects_once or core.now < state.objects_until:
        return True
    if state.gap_retry.has_given_up or state.submission_retry.has_given_up:
        return True
    # The packets of the synchronization are sent only with the token.
    return state.term.sequencer != TOKEN and bool(core.ordering.transitional_queue)


def is_token_overdue(core: Core) -> bool:
    """Return whether this node may be cut off, so that its new messages should wait for the next ring."""
    state = core.sequencing
    expected_at = state.visited_at + core.rest_s + state.round_trip.lap_s
    return core.now > expected_at + PATIENCE_S


def object_once(core: Core) -> None:
    """End the term, and let the token order for a few rotations."""
    core.sequencing.objects_once = True
    hold.demand_rotation(core)


def give_up(core: Core) -> None:
    """Let the token order for a while, because a request has gone unanswered."""
    state = core.sequencing
    if core.now >= state.objects_until:
        is_relapse = core.now < state.objects_until + RELAPSE_S
        if is_relapse:
            state.objection_s = min(2 * state.objection_s, OBJECTION_MAX_S)
        else:
            state.objection_s = OBJECTION_MIN_S
        state.objects_until = core.now + state.objection_s
        core.stats.sequencer_timeouts += 1
        core.traffic.window.note_timeout()
        core.on_unanswered(state.term.sequencer)
    object_once(core)
