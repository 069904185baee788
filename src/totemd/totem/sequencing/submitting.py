"""A member sends its packets to the sequencer, and keeps them until it sees them ordered.

The sequencer orders submissions only by ascending stamp. So if it is cut off, the members that remain can deliver their
pending submissions without contradicting whatever it has delivered.
"""

from typing import Final

from totemd.totem.core import Core
from totemd.totem.ordering.congestion import PACKET_BYTES
from totemd.totem.ordering.state import Outgoing
from totemd.totem.ordering.traffic import payload_limit
from totemd.totem.sequencing import fallback
from totemd.totem.sequencing.flight import MEMORY_S
from totemd.totem.sequencing.state import BACKLOG_BYTES, PENDING_MAX, RANK_BITS, Pending
from totemd.totem.sequencing.timers import US_PER_S
from totemd.wire.packets import Mcast, encode_submission
from totemd.wire.sequencing import STAMP_MAX, Refusal, Submission

BACKLOG_NOTICE_BYTES: Final = 256
"""The packet that announces a backlog is cut to this size, because all members may send one at once."""
HEADERS_BYTES: Final = 150
"""About what Ethernet, IP, the transport and the ring add to a submission, which is often small."""
REPEAT_BYTES: Final = 2 * PACKET_BYTES
"""About how much is sent again after a refusal that needs no new stamps."""
REFUSALS_MAX: Final = 5
"""After so many refusals in a row, the token is the better way to take turns."""
LEAD_DECAY: Final = 32
"""Each ordered submission reduces `Term.lead_us` by one part in this many."""
LEAD_MEMORY_S: Final = 0.5
"""A lead that outlasts the sequencer's wait for it gets the other members refused."""


def has_room(core: Core) -> bool:
    """Return whether this node may submit another packet."""
    state = core.sequencing
    ordering = core.ordering
    term = state.term
    if fallback.needs_token(core):
        return False
    if term.pending_bytes >= core.traffic.submissions.refresh(core.now):
        return False
    if term.pending and term.pending[-1].submission.has_backlog:
        # The sequencer answers that with an appointment.
        return False
    if ordering.own_high > ordering.aru:
        # A message sent with the token beyond a gap shows that this term is over, and must not be overtaken.
        return False
    # A node that is cut off has to deliver whatever it has submitted.
    may_be_cut_off = state.submission_retry.is_overdue or fallback.is_token_overdue(core)
    return not may_be_cut_off


def submit_queued(core: Core) -> int:
    """Submit as many queued packets as allowed, and return their number."""
    ordering = core.ordering
    assert not ordering.waiting_trans_ack, "the synchronization's packets need the token"
    is_bulk = ordering.queued_bytes(BACKLOG_BYTES) > BACKLOG_BYTES
    count = 0
    while ordering.queue and has_room(core):
        if is_bulk:
            ordering.cut_next(BACKLOG_NOTICE_BYTES)
        else:
            ordering.next_size(payload_limit(core.traffic.submissions.size_bytes))
        _submit(core, ordering.take_packet(), is_bulk=is_bulk)
        count += 1
    _set_timer(core)
    return count


def _submit(core: Core, outgoing: Outgoing, *, is_bulk: bool) -> None:
    term = core.sequencing.term
    assert term.is_ordered_by_another(core.me), "there is no sequencer to submit to"
    is_last_allowed = len(term.pending) + 1 == PENDING_MAX
    submission = Submission(
        sender=core.me,
        ring=core.membership.ring,
        term=term.number,
        index=term.submitted,
        stamp=_next_stamp(core),
        this_seqno=core.ordering.take_number(),
        safe=outgoing.safe,
        has_backlog=is_bulk or is_last_allowed,
        payload=outgoing.payload,
        needs_confirmation=outgoing.needs_confirmation,
    )
    term.submitted += 1
    term.pending_bytes += HEADERS_BYTES + len(outgoing.payload)
    pending = Pending(outgoing, submission, core.now, term.pending_bytes)
    term.pending.append(pending)
    _send(core, pending)


def _next_stamp(core: Core) -> int:
    term = core.sequencing.term
    clock_us = term.clock.microseconds(core.now)
    previous_us = term.own_stamp >> RANK_BITS
    if term.lead_us:
        unused_us = max(0, clock_us - previous_us)
        decay = 1 + unused_us / (LEAD_MEMORY_S * US_PER_S)
        term.lead_us = int(term.lead_us / decay)
    time_us = min(clock_us + term.lead_us, STAMP_MAX >> RANK_BITS)
    time_us = max(time_us, previous_us + 1)
    stamp = time_us << RANK_BITS | core.sequencing.rank
    assert stamp > term.own_stamp, "a recovery would reorder this node's messages"
    term.own_stamp = stamp
    return stamp


def _send(core: Core, pending: Pending) -> None:
    pending.sent_at = core.now
    core.stats.token_ask_tx += 1
    core.unicast(core.sequencing.term.sequencer, encode_submission(pending.submission))


def _set_timer(core: Core) -> None:
    state = core.sequencing
    if state.term.pending:
        stamp = state.term.pending[0].submission.stamp
        state.submission_retry.expect(stamp, core.now, usual_s=core.budget.lateness_s(core.now) / 2)
    else:
        state.submission_retry.stop()


def confirm(core: Core, message: Mcast) -> None:
    """Note that this node's `message`, and all messages before it, have arrived."""
    state = core.sequencing
    term = state.term
    if not term.pending or term.pending[0].submission.this_seqno != message.this_seqno:
        return
    if core.ordering.queue or core.upper.waits_for_token():
        state.wanted = True
    pending = term.pending.popleft()
    term.pending_bytes -= HEADERS_BYTES + len(pending.outgoing.payload)
    term.refusals = 0
    term.lead_us -= term.lead_us // LEAD_DECAY
    _note_round(core, pending)
    core.ordering.note_ordered(pending.outgoing)
    core.stats.mcast_tx += 1
    _set_timer(core)


def _note_round(core: Core, pending: Pending) -> None:
    """Adapt the timers and the submissions' congestion window to the time that `pending` took to be ordered."""
    state = core.sequencing
    seconds = core.now - pending.stamped_at
    state.round_trip.note_answer(seconds)
    follows_silence = pending.stamped_at > state.submission_answered_at + MEMORY_S
    if follows_silence:
        state.submission_baseline.forget()
    state.submission_answered_at = core.now
    state.submission_baseline.note(seconds, pending.flight_bytes)
    baseline_s = state.submission_baseline.seconds or state.round_trip.seconds
    core.traffic.submissions.note_round(pending.stamped_at, core.now, pending.flight_bytes, baseline_s, may_grow=True)


def take_back(core: Core) -> None:
    """Queue the pending packets again, because their term has ended without them."""
    state = core.sequencing
    core.ordering.put_back([pending.outgoing for pending in state.term.pending])
    state.submission_retry.stop()


def handle_refusal(core: Core, refusal: Refusal) -> None:
    """Repeat the submissions from the one that the sequencer expects."""
    state = core.sequencing
    term = state.term
    if refusal.term != term.number or refusal.sender != term.sequencer:
        return
    unordered = [pending for pending in term.pending if pending.submission.index >= refusal.index]
    if not unordered or unordered[0].submission.index != refusal.index:
        return
    first = unordered[0]
    if first.submission.stamp > refusal.stamp:
        # It was lost or overtaken. A copy may still be accepted, so its stamp must stay.
        wait_s = core.traffic.paced_s if first.is_repeated else state.round_trip.seconds / 2
        if core.now - first.sent_at < wait_s:
            return
        # The sequencer keeps those that have overtaken it, and the others may still wait in a queue.
        count = REPEAT_BYTES * len(term.pending) // term.pending_bytes
        unordered = unordered[: max(1, count)]
    else:
        _stamp_again(core, unordered, refusal.stamp)
    for pending in unordered:
        pending.is_repeated = True
        _send(core, pending)
    _set_timer(core)


def _stamp_again(core: Core, unordered: list[Pending], last_stamp: int) -> None:
    """Give the submissions stamps above `last_stamp`, which the sequencer has accepted from another member."""
    term = core.sequencing.term
    first = unordered[0]
    core.stats.submissions_refused += 1
    if term.refusals:
        late_us = (last_stamp - first.submission.stamp) >> RANK_BITS
        round_trip_us = int((core.now - first.stamped_at) * US_PER_S)
        term.lead_us = min(term.lead_us + late_us, round_trip_us)
    term.refusals += 1
    if term.refusals >= REFUSALS_MAX:
        fallback.object_once(core)
    term.own_stamp = max(term.own_stamp, last_stamp)
    for pending in unordered:
        pending.stamped_at = core.now
        pending.submission = _with_stamp(pending.submission, _next_stamp(core))


def _with_stamp(old: Submission, stamp: int) -> Submission:
    # Unlike `replace`, this compiles to native code.
    return Submission(
        old.sender, old.ring, old.term, old.index, stamp, old.this_seqno, old.safe, old.has_backlog, old.payload,
        old.needs_confirmation,
    )  # fmt: skip


def retry(core: Core) -> None:
    """Repeat the oldest submission, and at first the newest, whose answer shows whether others are missing."""
    state = core.sequencing
    pending = state.term.pending
    assert pending, "the timer has outlasted the submissions"
    is_first = not state.submission_retry.is_overdue
    is_cheap = is_first and state.term.pending_bytes <= PACKET_BYTES
    at_least_s = 0.0 if is_cheap else core.traffic.paced_s
    if not state.submission_retry.back_off(core.now, at_least_s):
        fallback.give_up(core)
        return
    _send(core, pending[0])
    if is_first and len(pending) > 1:
        _send(core, pending[-1])
