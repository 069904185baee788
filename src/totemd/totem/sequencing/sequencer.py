"""The sequencer numbers and multicasts the members' submissions and its own packets."""

from bisect import insort
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.limits import MCAST_HEADER_SIZE
from totemd.totem.core import Core
from totemd.totem.ordering import hold
from totemd.totem.ordering.flow import visit_packets
from totemd.totem.ordering.sending import number_next
from totemd.totem.ordering.traffic import payload_limit
from totemd.totem.sequencing import fallback, pacing, progress, terms
from totemd.totem.sequencing.state import BACKLOG_BYTES, PENDING_MAX, RANK_BITS, TOKEN, Arrival, Term
from totemd.totem.sequencing.timers import PATIENCE_S, US_PER_S
from totemd.wire.packets import GUARANTEE_AGREED, GUARANTEE_SAFE, bundled, encode_refusal
from totemd.wire.sequencing import ASKS_SHIFT, Refusal, Submission

STAMP_AHEAD_MAX_S: Final = 10.0
"""A stamp further ahead would keep the other members' submissions out."""

TURN_S: Final = 0.025
"""For how long after a visit the sequencer sends from a long queue while the token rotates without rests."""

COLLECT_MIN_S: Final = 0.00002
"""A shorter wait is not worth a timer."""
# The wait decays over this many submissions, and over this time.
COLLECT_SUBMISSIONS: Final = 512
COLLECT_MEMORY_S: Final = 1.0

# A member is appointed when it leads by DOMINANT_SCORE, where each message of another counts RIVAL_WEIGHT against it.
DOMINANT_SCORE: Final = 12
RIVAL_WEIGHT: Final = 4


def handle_submission(core: Core, submission: Submission) -> None:
    """Keep a submission until others that are on their way have had time to arrive."""
    state = core.sequencing
    term = state.term
    core.stats.token_ask_rx += 1
    if submission.term > core.ordering.high:
        # This node has missed the appointment.
        progress.note_sent(core, submission.sender, submission.term)
        return
    is_for_own_term = term.sequencer == core.me and submission.term == term.number
    is_repetition = submission.index < term.expected.get(submission.sender, 0)
    if not is_for_own_term or is_repetition:
        # The sender has missed a message.
        progress.report(core, submission.sender)
        return
    has_room = len(term.arrived) + len(term.accepted) < PENDING_MAX * len(core.membership.memb)
    latest_us = term.clock.microseconds(core.now) + STAMP_AHEAD_MAX_S * US_PER_S
    if has_room and submission.stamp >> RANK_BITS <= latest_us:
        term.arrived.append(Arrival(core.now, submission))
        state.wanted = True


def _stamp_of(submission: Submission) -> int:
    return submission.stamp


def _take_due(term: Term, now: float) -> list[Submission]:
    """Remove the submissions that have waited long enough, and those with lower stamps. Return them by stamp."""
    wait_s = term.collect_s if term.collect_s >= COLLECT_MIN_S else 0.0
    highest_due = -1
    for arrival in term.arrived:
        if arrival.arrived_at + wait_s <= now:
            highest_due = max(highest_due, arrival.submission.stamp)
    due: list[Submission] = []
    waiting: list[Arrival] = []
    for arrival in term.arrived:
        if arrival.submission.stamp <= highest_due:
            due.append(arrival.submission)
        else:
            waiting.append(arrival)
    term.arrived = waiting
    term.collect_deadline = waiting[0].arrived_at + wait_s if waiting else inf
    if len(due) > 1:
        due.sort(key=_stamp_of)
    return due


def _note_overtaken(core: Core, submission: Submission) -> None:
    """Let submissions wait longer, up to half a hop, if that would have saved this one."""
    term = core.sequencing.term
    limit_s = core.sequencing.round_trip.seconds / 4
    older_by_us = (term.last_stamp - submission.stamp) >> RANK_BITS
    late_s = older_by_us / US_PER_S + core.now - term.accepted_at
    if late_s < limit_s + term.collect_s:
        term.collect_s = min(max(term.collect_s, late_s), limit_s)


def accept_arrived(core: Core) -> None:
    """Accept each submission that is its sender's next, and has a higher stamp than all accepted before."""
    term = core.sequencing.term
    if not term.arrived:
        return
    refused: dict[NodeId, None] = {}
    due = _take_due(term, core.now)
    while due:
        submission = due.pop(0)
        sender = submission.sender
        expected = term.expected.get(sender, 0)
        if submission.index == expected and submission.stamp > term.last_stamp:
            _accept(term, submission, core.now)
            following = term.early.pop((sender, expected + 1), None) if term.early else None
            if following is not None and following.stamp > term.last_stamp:
                insort(due, following, key=_stamp_of)
        elif submission.index >= expected:
            refused[sender] = None
            if submission.index == expected:
                _note_overtaken(core, submission)
            elif submission.index < expected + PENDING_MAX:
                term.early[sender, submission.index] = submission
    for sender in refused:
        refusal = Refusal(core.me, core.membership.ring, term.number, term.expected.get(sender, 0), term.last_stamp)
        core.unicast(sender, encode_refusal(refusal))


def _accept(term: Term, submission: Submission, now: float) -> None:
    term.accepted.append(submission)
    term.expected[submission.sender] = submission.index + 1
    term.last_stamp = submission.stamp
    idle_s = now - term.accepted_at
    term.collect_s /= 1 + 1 / COLLECT_SUBMISSIONS + idle_s / COLLECT_MEMORY_S
    term.accepted_at = now


def begin_burst(core: Core) -> bool:
    """Return whether the sequencer may order packets now, and if so accept the submissions that are due.

    Otherwise they wait unaccepted, so that those that arrive meanwhile are sorted in and need no refusal.
    """
    term = core.sequencing.term
    term.collect_deadline = inf
    term.resume_deadline = inf
    pacing.begin_burst(core)
    is_bulk = len(core.ordering.queue) > 1
    if fallback.is_token_overdue(core) or pacing.members_lag(core, is_bulk=is_bulk):
        return False
    if not pacing.fits(core, _next_own_bytes(core)):
        # A turn would close the packet that is being filled, so that each message took a packet of its own.
        return False
    accept_arrived(core)
    return True


def _next_own_bytes(core: Core) -> int:
    """Return the size of this node's packet with which the burst would begin; 0 if there is none."""
    term = core.sequencing.term
    ordering = core.ordering
    if term.arrived or term.accepted or ordering.waiting_trans_ack or not ordering.queue:
        return 0
    return ordering.next_size(payload_limit(core.traffic.window.size_bytes))


def order(core: Core) -> int:
    """Multicast the accepted submissions and one burst of this node's own packets. Return the number of packets."""
    ordering = core.ordering
    term = core.sequencing.term
    assert term.sequencer == core.me, "only the sequencer may assign numbers"
    clock_us = term.clock.microseconds(core.now)
    has_own = bool(ordering.queue) and not ordering.waiting_trans_ack and not fallback.needs_token(core)
    own_follow = has_own and not _yields_to_token(core)
    burst: list[bytes] = []
    is_contended = _order_accepted(core, clock_us, burst, own_follow=own_follow)
    if own_follow and not term.accepted:
        _order_own(core, clock_us, burst)
    if not burst:
        return 0
    _multicast(core, burst)
    terms.follow(core)
    progress.note_multicast(core, len(burst))
    _pass_on(core, is_contended)
    return len(burst)


def _yields_to_token(core: Core) -> bool:
    """Return whether bulk traffic pauses for the token, which would otherwise wait behind it at every member."""
    state = core.sequencing
    ordering = core.ordering
    if ordering.queued_bytes(BACKLOG_BYTES) <= BACKLOG_BYTES:
        return False
    state.term.own_backlog_at = core.now
    if ordering.parked:
        return False
    turn_s = TURN_S if ordering.hurried_laps else core.rest_s
    if core.now > state.visited_at + turn_s:
        if ordering.hurried_laps:
            hold.cancel_hold(core)
        return True
    # The token has left this node, and may still be on its way through the members behind it.
    members = len(core.membership.memb)
    unvisited = members - state.rank - 1
    queueing_s = core.traffic.window.queueing_s(core.now)
    resume_at = state.visited_at + queueing_s + core.traffic.lap.seconds * unvisited / members
    would_be_overdue = queueing_s * unvisited > PATIENCE_S
    if would_be_overdue and core.now < resume_at:
        state.term.resume_deadline = resume_at
        return True
    return False


def _order_accepted(core: Core, clock_us: int, burst: list[bytes], *, own_follow: bool) -> bool:
    """Add accepted submissions to `burst`. Return whether several of their senders have a backlog."""
    term = core.sequencing.term
    previous_sender = 0
    is_contended = False
    while term.accepted and pacing.fits(core, len(term.accepted[0].payload)):
        submission = term.accepted.popleft()
        sender = submission.sender
        if term.accepted:
            ends_burst = not pacing.fits(core, len(term.accepted[0].payload))
        else:
            ends_burst = not own_follow
        asks = pacing.note_submission(core, submission, ends_burst=ends_burst)
        marks = clock_us | asks << ASKS_SHIFT
        guarantee = GUARANTEE_SAFE if submission.safe else GUARANTEE_AGREED
        burst.append(number_next(core, sender, submission.this_seqno, guarantee, submission.payload, marks))
        core.stats.mcast_rx += 1
        if sender != previous_sender:
            _score(term, sender)
            previous_sender = sender
        if submission.has_backlog:
            if term.backlogged and term.backlogged != sender:
                is_contended = True
            term.backlogged = sender
    return is_contended


def _order_own(core: Core, clock_us: int, burst: list[bytes]) -> None:
    """Add packets from this node's send queue to `burst`."""
    state = core.sequencing
    ordering = core.ordering
    limit_bytes = payload_limit(core.traffic.window.size_bytes)
    allowed = visit_packets(core.parameters, wide=True)
    count = 0
    while count < allowed and ordering.queue and pacing.fits(core, ordering.next_size(limit_bytes)):
        outgoing = ordering.take_packet()
        ordering.note_ordered(outgoing)
        count += 1
        ends_burst = count == allowed or not ordering.queue
        asks = pacing.note_packet(
            core, len(outgoing.payload), ends_burst=ends_burst, needs_confirmation=outgoing.needs_confirmation
        )
        marks = clock_us | asks << ASKS_SHIFT
        guarantee = GUARANTEE_SAFE if outgoing.safe else GUARANTEE_AGREED
        burst.append(number_next(core, core.me, ordering.take_number(), guarantee, outgoing.payload, marks))
        core.stats.mcast_tx += 1
    if count == allowed:
        # No window is full, so no acknowledgement need come to start the next burst.
        state.wanted = bool(ordering.queue)
    if count:
        _score(state.term, core.me)


def _multicast(core: Core, burst: list[bytes]) -> None:
    datagrams = burst
    if len(burst) > 1:
        payload_bytes = min(core.payload_size, payload_limit(core.traffic.window.size_bytes))
        datagrams = bundled(core.me, burst, MCAST_HEADER_SIZE + payload_bytes)
    for datagram in datagrams:
        core.broadcast(datagram, to_self=False)
    core.stats.direct_mcast_tx += len(burst)


def _score(term: Term, sender: NodeId) -> None:
    """Count a batch of packets towards the choice of a dominant sender."""
    if sender == term.favourite:
        term.favourite_score = min(term.favourite_score + 1, DOMINANT_SCORE)
    elif term.favourite_score > RIVAL_WEIGHT:
        term.favourite_score -= RIVAL_WEIGHT
    else:
        term.favourite = sender
        term.favourite_score = 1


def _pass_on(core: Core, is_contended: bool) -> None:
    """Appoint a dominant sender. Several senders with long queues take turns with the token instead."""
    term = core.sequencing.term
    has_own_backlog = core.now < term.own_backlog_at + PATIENCE_S
    another_dominates = term.favourite != core.me and term.favourite_score == DOMINANT_SCORE
    if term.backlogged and (is_contended or has_own_backlog):
        terms.appoint(core, TOKEN)
        hold.demand_rotation(core)
    elif term.backlogged:
        terms.appoint(core, term.backlogged)
    elif another_dominates and not term.accepted:
        terms.appoint(core, term.favourite)
