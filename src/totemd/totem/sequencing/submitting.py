"""A member sends its packets to the sequencer, and keeps them until it sees them ordered.

The sequencer orders submissions only by ascending stamp. So if it is cut off, the members that remain can deliver their
pending submissions without contradicting whatever it has delivered.
"""

from typing import Final

from totemd.totem.core import Core
from totemd.totem.ordering.congestion import PACKET_BYTES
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
REFUSALS_MAX: Final = 5
"""After so many refusals in a row, the token is the better way to take turns."""
LEAD_DECAY: Final = 32
LEAD_MEMORY_S: Final = 0.5
"""A lead that outlasts the sequencer's wait for it gets the other members refused."""


def has_room(core: Core) -> bool:
    """Return whether this node may submit another packet."""
    state, ordering = core.sequencing, core.ordering
    return (
        state.term.pending_bytes < core.traffic.submissions.refresh(core.now)
        and not (state.term.pending and state.term.pending[-1].submission.has_backlog)
        # A message sent with the token beyond a gap shows that this term is over, and must not be overtaken.
        and ordering.own_high <= ordering.aru
        # This node may be cut off, and would have to deliver whatever it has submitted.
        and not state.submission_retry.is_overdue
        and not fallback.is_token_overdue(core)
    )


def submit_queued(core: Core) -> int:
    """Submit as many queued packets as allowed, and return their number."""
    state, ordering = core.sequencing, core.ordering
    term = state.term
    first = term.submitted
    is_bulk = ordering.queued_bytes(BACKLOG_BYTES) > BACKLOG_BYTES
    while ordering.queue and has_room(core):
        if is_bulk:
            ordering.cut_next(BACKLOG_NOTICE_BYTES)
        else:
            ordering.next_size(payload_limit(core.traffic.submissions.size_bytes))
        outgoing = ordering.take_packet()
        payload, safe, _ = outgoing
        term.pending_bytes += HEADERS_BYTES + len(payload)
        has_backlog = is_bulk or len(term.pending) + 1 == PENDING_MAX
        submission = Submission(
            core.me, core.membership.ring, term.number, term.submitted, _next_stamp(core), ordering.take_number(),
            safe, has_backlog, payload, term.seen,
        )  # fmt: skip
        term.submitted += 1
        term.pending.append(Pending(outgoing, submission, core.now, term.pending_bytes))
        _send(core, term.pending[-1])
    _set_timer(core)
    return term.submitted - first


def _next_stamp(core: Core) -> int:
    term = core.sequencing.term
    if term.lead_us:
        unused_us = max(0, term.clock.microseconds(core.now) - (term.own_stamp >> RANK_BITS))
        term.lead_us = int(term.lead_us / (1 + unused_us / (LEAD_MEMORY_S * US_PER_S)))
    time_us = min(term.clock.microseconds(core.now) + term.lead_us, STAMP_MAX >> RANK_BITS)
    term.own_stamp = max(time_us, (term.own_stamp >> RANK_BITS) + 1) << RANK_BITS | core.sequencing.rank
    return term.own_stamp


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
    state.wanted = state.wanted or bool(core.ordering.queue) or core.upper.waits_for_token()
    pending = term.pending.popleft()
    term.pending_bytes -= HEADERS_BYTES + len(pending.outgoing[0])
    term.refusals, term.seen = 0, message.seq
    term.lead_us -= term.lead_us // LEAD_DECAY
    state.round_trip.note_answer(core.now - pending.stamped_at)
    if pending.stamped_at > state.submission_answered_at + MEMORY_S:
        state.submission_baseline.seconds = 0.0
    state.submission_answered_at = core.now
    state.submission_baseline.note(core.now - pending.stamped_at, pending.flight_bytes)
    baseline_s = state.submission_baseline.seconds or state.round_trip.seconds
    core.traffic.submissions.note_round(pending.stamped_at, core.now, pending.flight_bytes, baseline_s, may_grow=True)
    core.ordering.note_ordered(pending.outgoing)
    core.stats.mcast_tx += 1
    _set_timer(core)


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
        if core.now - first.sent_at < (core.traffic.paced_s if first.is_repeated else state.round_trip.seconds / 2):
            return
        # The sequencer keeps those that have overtaken it, and the others may still wait in a queue.
        unordered = unordered[: max(1, REPEAT_BYTES * len(term.pending) // term.pending_bytes)]
    else:
        _stamp_again(core, unordered, refusal.stamp)
    for pending in unordered:
        pending.is_repeated = True
        _send(core, pending)
    _set_timer(core)


def _stamp_again(core: Core, unordered: list[Pending], last_stamp: int) -> None:
    term, first = core.sequencing.term, unordered[0]
    core.stats.submissions_refused += 1
    if term.refusals:
        late_us = (last_stamp - first.submission.stamp) >> RANK_BITS
        term.lead_us = min(term.lead_us + late_us, int((core.now - first.stamped_at) * US_PER_S))
    term.refusals += 1
    if term.refusals >= REFUSALS_MAX:
        fallback.object_once(core)
    term.own_stamp = max(term.own_stamp, last_stamp)
    for pending in unordered:
        old = pending.submission
        pending.stamped_at = core.now
        pending.submission = Submission(
            old.sender, old.ring, old.term, old.index, _next_stamp(core), old.this_seqno, old.safe, old.has_backlog,
            old.payload, old.seen,
        )  # fmt: skip


def retry(core: Core) -> None:
    """Repeat the oldest submission, and at first the newest, whose answer shows whether others are missing."""
    state = core.sequencing
    pending = state.term.pending
    is_first = not state.submission_retry.is_overdue
    is_cheap = is_first and state.term.pending_bytes <= PACKET_BYTES
    if not state.submission_retry.back_off(core.now, 0.0 if is_cheap else core.traffic.paced_s):
        fallback.give_up(core)
        return
    _send(core, pending[0])
    if is_first and len(pending) > 1:
        _send(core, pending[-1])
