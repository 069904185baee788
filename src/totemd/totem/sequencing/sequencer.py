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
from totemd.totem.sequencing.state import BACKLOG_BYTES, PENDING_MAX, RANK_BITS, Term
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
        progress.note_sent(core, submission.sender, submission.term)
    elif (
        term.sequencer != core.me
        or submission.term != term.number
        or submission.index < term.expected.get(submission.sender, 0)
    ):
        # The sender has missed a message.
        progress.report(core, submission.sender)
    elif (
        len(term.arrived) + len(term.accepted) < PENDING_MAX * len(core.membership.memb)
        and submission.stamp >> RANK_BITS <= term.clock.microseconds(core.now) + STAMP_AHEAD_MAX_S * US_PER_S
    ):
        term.arrived.append((core.now, submission))
        state.wanted = True


def _stamp_of(submission: Submission) -> int:
    return submission.stamp


def _take_due(term: Term, now: float) -> list[Submission]:
    """Remove the submissions that have waited long enough, and those with lower stamps. Return them by stamp."""
    wait_s = term.collect_s if term.collect_s >= COLLECT_MIN_S else 0.0
    limit = -1
    for arrived_at, submission in term.arrived:
        if arrived_at + wait_s <= now:
            limit = max(limit, submission.stamp)
    due = [each[1] for each in term.arrived if each[1].stamp <= limit]
    term.arrived = [each for each in term.arrived if each[1].stamp > limit]
    term.collect_deadline = term.arrived[0][0] + wait_s if term.arrived else inf
    if len(due) > 1:
        due.sort(key=_stamp_of)
    return due


def _note_overtaken(core: Core, submission: Submission) -> None:
    """Let submissions wait longer, up to half a hop, if that would have saved this one."""
    term, limit_s = core.sequencing.term, core.sequencing.round_trip.seconds / 4
    late_s = ((term.last_stamp - submission.stamp) >> RANK_BITS) / US_PER_S + core.now - term.accepted_at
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
            term.expected[sender], term.last_stamp = expected + 1, submission.stamp
            term.accepted.append(submission)
            term.collect_s /= 1 + 1 / COLLECT_SUBMISSIONS + (core.now - term.accepted_at) / COLLECT_MEMORY_S
            term.accepted_at = core.now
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


def begin_burst(core: Core) -> bool:
    """Return whether the sequencer may order packets now, and if so accept the submissions that are due.

    Otherwise they wait unaccepted, so that those that arrive meanwhile are sorted in and need no refusal.
    """
    term = core.sequencing.term
    term.collect_deadline = term.resume_deadline = inf
    pacing.begin_burst(core)
    is_bulk = len(core.ordering.queue) > 1
    if fallback.is_token_overdue(core) or pacing.members_lag(core, is_bulk=is_bulk) or not pacing.fits(core, 0):
        return False
    accept_arrived(core)
    return True


def order(core: Core) -> int:
    """Multicast the accepted submissions and one burst of this node's own packets. Return the number of packets."""
    state, ordering = core.sequencing, core.ordering
    term = state.term
    clock_us = term.clock.microseconds(core.now)
    burst: list[bytes] = []
    own_follow = bool(ordering.queue) and not ordering.waiting_trans_ack and not _yields_to_token(core)
    previous, is_contended = 0, False
    while term.accepted and pacing.may_order(core, term.accepted[0]):
        submission = term.accepted.popleft()
        payload, guarantee = submission.payload, GUARANTEE_SAFE if submission.safe else GUARANTEE_AGREED
        follows = pacing.may_order(core, term.accepted[0]) if term.accepted else own_follow
        asks = pacing.note_packet(core, len(payload), ends_burst=not follows, is_own=False)
        marks = clock_us | asks << ASKS_SHIFT
        burst.append(number_next(core, submission.sender, submission.this_seqno, guarantee, payload, marks))
        core.stats.mcast_rx += 1
        if submission.sender != previous:
            previous = submission.sender
            _score(term, previous)
        if submission.has_backlog:
            is_contended = is_contended or term.backlogged not in (0, previous)
            term.backlogged = previous
    if own_follow and not term.accepted:
        _order_own(core, clock_us, burst)
    if not burst:
        return 0
    limit = MCAST_HEADER_SIZE + min(core.payload_size, payload_limit(core.traffic.window.size_bytes))
    for data in burst if len(burst) == 1 else bundled(core.me, burst, limit):
        core.broadcast(data, to_self=False)
    core.stats.direct_mcast_tx += len(burst)
    terms.follow(core)
    progress.note_multicast(core, len(burst))
    _pass_on(core, is_contended)
    return len(burst)


def _yields_to_token(core: Core) -> bool:
    """Return whether bulk traffic pauses for the token, which would otherwise wait behind it at every member."""
    state, ordering, members = core.sequencing, core.ordering, len(core.membership.memb)
    queueing_s = core.traffic.window.queueing_s(core.now)
    has_backlog = ordering.queued_bytes(BACKLOG_BYTES) > BACKLOG_BYTES
    if has_backlog:
        state.term.own_backlog_at = core.now
    if ordering.parked or not has_backlog:
        return False
    if core.now > state.visited_at + (TURN_S if ordering.hurried_laps else core.rest_s):
        if ordering.hurried_laps:
            hold.cancel_hold(core)
        return True
    ahead = members - state.rank - 1
    resume_at = state.visited_at + queueing_s + core.traffic.lap.seconds * ahead / members
    if core.now < resume_at and queueing_s * ahead > PATIENCE_S:
        state.term.resume_deadline = resume_at
        return True
    return False


def _order_own(core: Core, clock_us: int, burst: list[bytes]) -> None:
    state, ordering = core.sequencing, core.ordering
    limit, before = payload_limit(core.traffic.window.size_bytes), len(burst)
    for left in range(visit_packets(core.parameters, wide=True), 0, -1):
        if not ordering.queue or not pacing.fits(core, ordering.next_size(limit)):
            break
        outgoing = ordering.take_packet()
        ordering.note_ordered(outgoing)
        payload, guarantee = outgoing[0], GUARANTEE_SAFE if outgoing[1] else GUARANTEE_AGREED
        asks = pacing.note_packet(core, len(payload), ends_burst=left == 1 or not ordering.queue, is_own=True)
        marks = clock_us | asks << ASKS_SHIFT
        burst.append(number_next(core, core.me, ordering.take_number(), guarantee, payload, marks))
        pacing.note_own(core, outgoing)
        core.stats.mcast_tx += 1
    else:
        state.wanted = bool(ordering.queue)
    if len(burst) > before:
        _score(state.term, core.me)


def _score(term: Term, sender: NodeId) -> None:
    term.favourite_score += 1 if sender == term.favourite else -RIVAL_WEIGHT
    term.favourite_score = min(term.favourite_score, DOMINANT_SCORE)
    if term.favourite_score <= 0:
        term.favourite, term.favourite_score = sender, 1


def _pass_on(core: Core, is_contended: bool) -> None:
    """Appoint a dominant sender. Several senders with long queues take turns with the token instead."""
    state = core.sequencing
    term = state.term
    if term.backlogged and (is_contended or core.now < term.own_backlog_at + PATIENCE_S):
        terms.appoint(core, 0)
        hold.demand_rotation(core)
    elif term.backlogged:
        terms.appoint(core, term.backlogged)
    elif term.favourite != core.me and term.favourite_score == DOMINANT_SCORE and not term.accepted:
        terms.appoint(core, term.favourite)
