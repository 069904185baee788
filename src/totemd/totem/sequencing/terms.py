"""Who may assign sequence numbers. That right moves only by an appointment, which is a message in the total order."""

from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.ordering import hold
from totemd.totem.ordering.sending import number_next
from totemd.totem.sequencing import fallback, pacing, progress, submitting
from totemd.totem.sequencing.state import TOKEN, Term
from totemd.wire.packets import GUARANTEE_APPOINTMENT, GUARANTEE_SAFE, Mcast, OrfToken
from totemd.wire.sequencing import (
    ASKS_ALL,
    ASKS_CONFIRMERS,
    ASKS_OFFSET,
    MARK_IDLE,
    MARK_OBJECTIONS,
    TOKEN_MARK,
    marks_of,
)

UNHEEDED_VISITS_MAX: Final = 50
"""If a term outlasts an objection for more visits of the token, the ring forms again."""


def follow(core: Core) -> None:
    """Apply the messages up to `aru` to the term. Call this before they are delivered or acknowledged."""
    state = core.sequencing
    ordering = core.ordering
    items = ordering.window.items
    while state.followed < ordering.aru:
        state.followed += 1
        message = items[state.followed]
        if message.guarantee == GUARANTEE_APPOINTMENT:
            _begin_term(core, message)
            continue
        if message.guarantee == GUARANTEE_SAFE:
            state.safe_high = message.seq
        if message.raw[ASKS_OFFSET] & state.term.asks_mask:
            state.asked_high = message.seq
        if message.sender == core.me:
            submitting.confirm(core, message)


def _begin_term(core: Core, appointment: Mcast) -> None:
    state = core.sequencing
    sequencer = int.from_bytes(appointment.payload[:4], "little")
    if sequencer not in core.membership.memb:
        sequencer = TOKEN
    submitting.take_back(core)
    state.term = Term(appointment.seq, sequencer, core.now)
    state.stability_retry.stop()
    state.confirmation_retry.stop()
    state.flight.end_term()
    state.wanted = True
    # The new sequencer has not seen the earlier acknowledgements.
    state.acknowledged = 0
    state.asked_high = 0
    if sequencer == core.me:
        core.stats.token_loan_rx += 1
    elif sequencer != TOKEN:
        state.term.asks_mask = ASKS_ALL
        if pacing.is_confirmer(core, core.me, sequencer):
            state.term.asks_mask |= ASKS_CONFIRMERS
    else:
        core.stats.token_return_rx += 1
        state.objects_once = True


def appoint(core: Core, sequencer: NodeId) -> None:
    """Pass the right to order to a member, or to TOKEN. This node must have that right."""
    assert sequencer == TOKEN or sequencer in core.membership.memb, "the next sequencer is no member"
    core.stats.token_loan_tx += 1
    core.stats.mcast_tx += 1
    number = core.ordering.take_number()
    payload = sequencer.to_bytes(4, "little")
    appointment = number_next(core, core.me, number, GUARANTEE_APPOINTMENT, payload, 0)
    core.broadcast(appointment, to_self=False)
    follow(core)
    progress.guard_tail(core, is_urgent=True)


def token_arrived(core: Core, token: OrfToken) -> int:
    """Find out whether the token gives the right to send. Return its `seq`, raised by what a sequencer has ordered."""
    state = core.sequencing
    ordering = core.ordering
    marks = marks_of(token.target)
    if state.term.sequencer == core.me and (marks & MARK_OBJECTIONS or fallback.objects(core)):
        appoint(core, TOKEN)
    state.visited_at = core.now
    if ordering.aru < token.seq:
        # The missing messages may hold an appointment.
        state.token_is_idle = bool(marks & MARK_IDLE)
        return token.seq
    state.token_is_idle = state.term.sequencer != TOKEN
    may_lag = state.capable or state.token_is_idle or bool(marks & MARK_IDLE)
    return ordering.aru if may_lag else token.seq


def is_stuck(core: Core, token: OrfToken) -> bool:
    """Return whether a term outlasts an objection although all members have all messages: nobody is its sequencer."""
    state = core.sequencing
    has_objection = bool(marks_of(token.target) & MARK_OBJECTIONS)
    if state.is_active and has_objection and token.aru == token.seq:
        state.unheeded_visits += 1
    else:
        state.unheeded_visits = 0
    return state.unheeded_visits > UNHEEDED_VISITS_MAX


def token_leaves(core: Core, token: OrfToken, seq: int, others_backlog: int) -> tuple[int, int]:
    """Return the outgoing token's `target` and `seq`. The representative begins a term if no member objects."""
    state = core.sequencing
    marks = marks_of(token.target)
    is_plain_ring = not state.capable and not state.is_active and not marks
    if is_plain_ring:
        return token.target, seq
    objections = _count_objections(core, marks & MARK_OBJECTIONS, others_backlog)
    state.objects_once = False
    pacing.take_acknowledgements(core)
    if state.token_is_idle:
        hold.expect_rest(core, not objections)
    elif not objections and _may_begin_term(core, seq):
        appoint(core, core.me)
        seq += 1
        state.token_is_idle = True
        hold.expect_rest(core, False)
    state.wanted = state.is_active
    target = TOKEN_MARK | objections
    if state.token_is_idle:
        target |= MARK_IDLE
    return target, seq


def _count_objections(core: Core, objections: int, others_backlog: int) -> int:
    """Return the token's countdown of the rotations until a term may begin. An objection restarts it."""
    ordering = core.ordering
    has_packets_left = ordering.cbl > 0 and bool(ordering.current_queue())
    is_contended = has_packets_left and others_backlog > 0
    if is_contended or fallback.objects(core):
        return MARK_OBJECTIONS
    if objections and core.membership.is_representative:
        return objections - 1
    return objections


def _may_begin_term(core: Core, seq: int) -> bool:
    membership = core.membership
    ordering = core.ordering
    is_ring_ready = core.sequencing.capable and membership.settled and not ordering.waiting_trans_ack
    return is_ring_ready and membership.is_representative and ordering.aru == seq
