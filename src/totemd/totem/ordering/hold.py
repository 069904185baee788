"""The token rests at the representative while nobody needs it (protocol/, chapter "Ordering", "Hold")."""

from math import inf
from typing import Final

from totemd.totem.core import Core
from totemd.totem.detector.timing import REST_MAX_S
from totemd.totem.ordering.circulation import (
    begin_lap,
    end_lap,
    forward_token,
    start_heartbeat_timer,
    start_token_timers,
)
from totemd.totem.ordering.sequence import MASK
from totemd.totem.ordering.state import LAP_ANSWER_S
from totemd.totem.sequencing.timers import US_PER_S
from totemd.wire.packets import HoldCancel, encode_hold_cancel, with_retrans_flg

HURRIED_LAPS: Final = 2
"""The number of rotations without a rest after a slow one. Renewing the quorum lease takes two."""

INCOMPLETE_REST_S: Final = 0.05
"""The longest rest of a token that a member needs to request a missing message."""


def pass_on(core: Core, data: bytes, *, is_complete: bool) -> None:
    """Forward the encoded token, or let it rest. `is_complete` says that it shows no member missing a message."""
    ordering = core.ordering
    start_token_timers(core)
    ordering.parked, ordering.hold_deadline = False, inf
    if core.membership.is_representative:
        end_lap(core)
        if not ordering.hurried_laps and ordering.held and not ordering.hold_cancelled:
            is_needed = not is_complete and not core.sequencing.token_is_idle
            _park(core, data, min(core.rest_s, INCOMPLETE_REST_S) if is_needed else core.rest_s)
            return
        _start_lap(core)
    forward_token(core, data)
    start_heartbeat_timer(core)


def note_lap(core: Core, lap_s: float) -> None:
    """Count the rotations without a rest that follow a slow one, which has used up much of the quorum lease."""
    ordering, detector = core.ordering, core.detector
    was_held_up = detector.guards and lap_s > detector.timing.late_s - detector.timing.rest_s
    ordering.hurried_laps = HURRIED_LAPS if was_held_up else max(0, ordering.hurried_laps - 1)


def hurry(core: Core) -> None:
    """Make the token rotate until every member has seen a whole rotation that began after now."""
    if core.membership.is_representative:
        # The count falls by one before it is first used, and the others may be a rotation behind.
        core.ordering.hurried_laps = HURRIED_LAPS + 2
        demand_rotation(core)


def _park(core: Core, data: bytes, rest_s: float) -> None:
    ordering = core.ordering
    ordering.parked, ordering.parked_at = True, core.now
    ordering.keep_token(core.membership.successor(core.membership.new_memb), data)
    # The first members in the ring have been waiting since the rotation began.
    begin = min(core.now, ordering.lap_begun_at + LAP_ANSWER_S) if core.detector.guards else core.now
    ordering.hold_deadline = begin + rest_s


def _start_lap(core: Core) -> None:
    core.ordering.hold_cancelled = False
    core.stats.laps += 1
    begin_lap(core)


def release(core: Core) -> None:
    """Forward the resting token, if it is here."""
    ordering = core.ordering
    if not ordering.parked or ordering.token_copy is None:
        return
    data = ordering.token_copy[1]
    if ordering.reports_rest:
        data = with_retrans_flg(data, min(int((core.now - ordering.parked_at) * US_PER_S), MASK >> 1))
    ordering.parked, ordering.hold_deadline = False, inf
    core.detector.lease.token_released(core.now)
    _start_lap(core)
    forward_token(core, data)


def expect_rest(core: Core, rests: bool) -> None:
    """Say whether the token rests after this rotation, however many messages were sent."""
    core.ordering.held = rests


def note_traffic(core: Core) -> None:
    """Limit the rest while a sequencer orders, because only the token reaches a member that does not hear it."""
    ordering = core.ordering
    if ordering.parked:
        ordering.hold_deadline = min(ordering.hold_deadline, ordering.parked_at + REST_MAX_S)


def cancel_hold(core: Core) -> None:
    """Make the token rotate if it may be resting."""
    if core.ordering.held:
        demand_rotation(core)


def demand_rotation(core: Core) -> None:
    core.ordering.held = False
    core.stats.token_hold_cancel_tx += 1
    core.broadcast(encode_hold_cancel(HoldCancel(core.me, core.membership.ring)), to_self=True)


def handle_hold_cancel(core: Core, packet: HoldCancel) -> None:
    core.stats.token_hold_cancel_rx += 1
    if packet.ring == core.membership.ring:
        core.ordering.seq_unchanged = 0
        core.ordering.hold_cancelled = True
        release(core)
