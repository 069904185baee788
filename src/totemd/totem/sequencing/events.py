"""The entry points of the sequencer protocol, apart from the token's visit."""

from totemd.totem.core import Core, State
from totemd.totem.ordering import hold
from totemd.totem.ordering.delivery import deliver
from totemd.totem.sequencing import fallback, pacing, progress, sequencer, submitting, terms
from totemd.wire.packets import Mcast, clock_of
from totemd.wire.sequencing import Progress, Refusal, Submission


def want_to_send(core: Core) -> None:
    """Arrange for queued packets to be sent."""
    if core.sequencing.term.sequencer and core.membership.state is State.OPERATIONAL:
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
    if term.sequencer and term.sequencer != core.me:
        if term.number < last.seq <= state.followed:
            term.clock.note(clock_of(last.raw), core.now)
        # One report answers the whole batch of inputs.
        state.wanted = state.wanted or progress.owes_report(core)
        hold.note_traffic(core)
    progress.set_timers(core)
    deliver(core)


def handle_packet(core: Core, packet: Submission | Refusal | Progress) -> None:
    membership = core.membership
    if (
        membership.state is not State.OPERATIONAL
        or packet.ring != membership.ring
        or packet.sender not in membership.memb
        or packet.sender == core.me
    ):
        return
    if isinstance(packet, Submission):
        sequencer.handle_submission(core, packet)
    elif isinstance(packet, Progress):
        progress.handle_progress(core, packet)
    else:
        submitting.handle_refusal(core, packet)


def handle_timer(core: Core) -> None:
    state, now = core.sequencing, core.now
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
    state, ordering, upper = core.sequencing, core.ordering, core.upper
    orders = state.term.sequencer == core.me
    if orders:
        progress.collect(core)
    pacing.take_acknowledgements(core)
    ordering.release_stable()
    if orders:
        # An overdue answer may just have arrived.
        progress.set_timers(core)
    may_send = sequencer.begin_burst(core) if orders else state.term.sequencer != 0 and submitting.has_room(core)
    is_awaited = may_send and upper.waits_for_token()
    if is_awaited:
        upper.token_received()
    state.wanted = False
    sent = 0
    if orders and may_send:
        sent = sequencer.order(core)
        if sent:
            hold.note_traffic(core)
            progress.collect(core)
    elif may_send and not ordering.waiting_trans_ack:
        sent = submitting.submit_queued(core)
    elif not state.term.sequencer and (ordering.queue or upper.waits_for_token()):
        hold.cancel_hold(core)
    if state.term.sequencer not in (0, core.me):
        progress.acknowledge(core)
    was_full = orders and pacing.is_buffer_full(core)
    deliver(core)
    if core.membership.state is not State.OPERATIONAL:
        return
    ordering.release_stable()
    state.wanted = state.wanted or (was_full and not pacing.is_buffer_full(core))
    progress.set_timers(core)
    if sent or is_awaited:
        upper.token_sent()
