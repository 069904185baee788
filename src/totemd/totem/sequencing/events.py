"""The entry points of the sequencer protocol, apart from the token's visit."""

from totemd.totem.core import Core
from totemd.totem.membership.state import State
from totemd.totem.ordering import hold
from totemd.totem.ordering.delivery import deliver
from totemd.totem.sequencing import fallback, pacing, progress, sequencer, submitting, terms
from totemd.totem.sequencing.state import TOKEN
from totemd.wire.packets import Mcast, clock_of
from totemd.wire.sequencing import Progress, Refusal, Submission


def want_to_send(core: Core) -> None:
    """Arrange for queued packets to be sent."""
    has_sequencer = core.sequencing.term.sequencer != TOKEN and core.membership.state is State.OPERATIONAL
    if has_sequencer and not fallback.needs_token(core):
        # Wait until the whole input has been handled, because there may be more to send.
        core.sequencing.wanted = True
    else:
        hold.cancel_hold(core)


def messages_arrived(core: Core, last: Mcast) -> None:
    """Deliver new messages. `last` is the one that arrived last."""
    state = core.sequencing
    if state.term.sequencer == core.me:
        # Another node assigns numbers too, as after a corrupt appointment.
        fallback.object_once(core)
    terms.follow(core)
    term = state.term
    if term.is_ordered_by_another(core.me):
        is_of_this_term = term.number < last.seq <= state.followed
        if is_of_this_term:
            term.clock.note(clock_of(last.raw), core.now)
        if progress.owes_report(core):
            # One report answers the whole batch of inputs.
            state.wanted = True
        hold.note_traffic(core)
    progress.set_timers(core)
    deliver(core)


def handle_packet(core: Core, packet: Submission | Refusal | Progress) -> None:
    membership = core.membership
    is_for_this_ring = membership.state is State.OPERATIONAL and packet.ring == membership.ring
    is_from_peer = packet.sender != core.me and packet.sender in membership.memb
    if not is_for_this_ring or not is_from_peer:
        return
    if isinstance(packet, Submission):
        sequencer.handle_submission(core, packet)
    elif isinstance(packet, Progress):
        progress.handle_progress(core, packet)
    else:
        submitting.handle_refusal(core, packet)


def handle_timer(core: Core) -> None:
    state = core.sequencing
    now = core.now
    if state.wanted or state.term.collect_deadline <= now or state.term.resume_deadline <= now:
        run(core)
    if state.submission_retry.deadline <= now:
        submitting.retry(core)
    if state.gap_retry.deadline <= now:
        progress.retry_gap(core)
    if state.stability_retry.deadline <= now:
        progress.retry_stability(core)
    if state.confirmation_retry.deadline <= now:
        progress.retry_confirmation(core)
    if state.tail_deadline <= now:
        progress.probe_tail(core)


def run(core: Core) -> None:
    """Send and deliver what has become possible during a batch of inputs."""
    state = core.sequencing
    was_sequencer = state.term.sequencer == core.me
    if was_sequencer:
        had_turn = _send_as_sequencer(core)
    else:
        had_turn = _send_as_member(core)
    if state.term.is_ordered_by_another(core.me):
        progress.acknowledge(core)
    was_full = was_sequencer and pacing.is_buffer_full(core)
    deliver(core)
    if core.membership.state is not State.OPERATIONAL:
        return
    core.ordering.release_stable()
    if was_full and not pacing.is_buffer_full(core):
        state.wanted = True
    progress.set_timers(core)
    if had_turn:
        core.upper.token_sent()


def _send_as_sequencer(core: Core) -> bool:
    """Order one burst, if possible. Return whether the layer above has had a turn, as at a visit of the token."""
    progress.collect(core)
    pacing.take_acknowledgements(core)
    core.ordering.release_stable()
    # An overdue answer may just have arrived.
    progress.set_timers(core)
    if not sequencer.begin_burst(core):
        core.sequencing.wanted = False
        return False
    was_awaited = _begin_turn(core)
    if not sequencer.order(core):
        return was_awaited
    hold.note_traffic(core)
    progress.collect(core)
    return True


def _send_as_member(core: Core) -> bool:
    """Submit the queued packets, or call for the token. Return whether the layer above has had a turn."""
    state = core.sequencing
    ordering = core.ordering
    ordering.release_stable()
    if state.term.sequencer == TOKEN:
        state.wanted = False
        if ordering.queue or core.upper.waits_for_token():
            hold.cancel_hold(core)
        return False
    if not submitting.has_room(core):
        state.wanted = False
        return False
    was_awaited = _begin_turn(core)
    if ordering.waiting_trans_ack:
        return was_awaited
    submitted = submitting.submit_queued(core)
    return submitted > 0 or was_awaited


def _begin_turn(core: Core) -> bool:
    """Let the layer above queue the packet that it is filling. Return whether it has waited for that."""
    is_awaited = core.upper.waits_for_token()
    if is_awaited:
        core.upper.token_received()
    # Queueing has set this again, but this turn sends the packet.
    core.sequencing.wanted = False
    return is_awaited
