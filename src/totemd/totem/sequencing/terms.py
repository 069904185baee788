"""Who may assign sequence numbers. That right moves only by an appointment, which is a message in the total order."""

from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.ordering import hold
from totemd.totem.ordering.sending import number_next
from totemd.totem.sequencing import fallback, pacing, progress, submitting
from totemd.totem.sequencing.state import Term
from totemd.wire.packets import GUARANTEE_APPOINTMENT, GUARANTEE_SAFE, Mcast, OrfToken
from totemd.wire.sequencing import (
    ASKS_ALL,
    ASKS_OFFSET,
    ASKS_WITNESSES,
    MARK_IDLE,
    MARK_OBJECTIONS,
    TOKEN_MARK,
    marks_of,
)

UNHEEDED_VISITS_MAX: Final = 50


def follow(core: Core) -> None:
    """Apply the messages up to `aru` to the term. Call this before they are delivered or acknowledged."""
    state, ordering = core.sequencing, core.ordering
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
        sequencer = 0
    submitting.take_back(core)
    if state.term.asks_mask and state.asked_high > state.acknowledged:
        progress.report(core, state.term.sequencer)
    state.term = Term(appointment.seq, sequencer, core.now)
    state.stability_retry.stop()
    state.flight.forget_questions()
    state.wanted = True
    # The new sequencer has not seen the earlier acknowledgements.
    state.acknowledged = state.asked_high = 0
    if sequencer == core.me:
        core.stats.token_loan_rx += 1
    elif sequencer:
        state.term.asks_mask = ASKS_ALL | (ASKS_WITNESSES if pacing.is_witness(core, core.me, sequencer) else 0)
    else:
        core.stats.token_return_rx += 1
        state.objects_once = True


def appoint(core: Core, sequencer: NodeId) -> None:
    """Pass the right to order to a member, or to the token for 0. This node must have that right."""
    core.stats.token_loan_tx += 1
    core.stats.mcast_tx += 1
    number, payload = core.ordering.take_number(), sequencer.to_bytes(4, "little")
    core.broadcast(number_next(core, core.me, number, GUARANTEE_APPOINTMENT, payload, 0), to_self=False)
    follow(core)
    progress.guard_tail(core, is_urgent=True)


def token_arrived(core: Core, token: OrfToken) -> int:
    """Find out whether the token gives the right to send. Return its `seq`, raised by what a sequencer has ordered."""
    state, ordering = core.sequencing, core.ordering
    marks = marks_of(token.target)
    if state.term.sequencer == core.me and (marks & MARK_OBJECTIONS or fallback.objects(core)):
        appoint(core, 0)
    state.visited_at = core.now
    if ordering.aru < token.seq:
        # The missing messages may hold an appointment.
        state.token_is_idle = bool(marks & MARK_IDLE)
        return token.seq
    state.token_is_idle = state.term.sequencer != 0
    return ordering.aru if state.capable or state.token_is_idle or marks & MARK_IDLE else token.seq


def is_stuck(core: Core, token: OrfToken) -> bool:
    """Return whether a term outlasts an objection although all members have all messages: nobody is its sequencer."""
    state = core.sequencing
    is_unheeded = state.is_active and marks_of(token.target) & MARK_OBJECTIONS and token.aru == token.seq
    state.unheeded_visits = state.unheeded_visits + 1 if is_unheeded else 0
    return state.unheeded_visits > UNHEEDED_VISITS_MAX


def token_leaves(core: Core, token: OrfToken, seq: int, others_backlog: int) -> tuple[int, int]:
    """Return the outgoing token's `target` and `seq`. The representative begins a term if no member objects."""
    state, ordering, membership = core.sequencing, core.ordering, core.membership
    if not state.capable and not state.is_active and not marks_of(token.target):
        return token.target, seq
    objections = marks_of(token.target) & MARK_OBJECTIONS
    is_contended = ordering.cbl > 0 and others_backlog > 0 and bool(ordering.current_queue())
    if fallback.objects(core) or is_contended:
        objections = MARK_OBJECTIONS
    elif membership.is_representative and objections:
        objections -= 1
    state.objects_once = False
    pacing.take_acknowledgements(core)
    if state.token_is_idle:
        hold.expect_rest(core, not objections)
    elif (
        membership.is_representative
        and not objections
        and state.capable
        and membership.settled
        and not ordering.waiting_trans_ack
        and ordering.aru == seq
    ):
        appoint(core, core.me)
        state.token_is_idle, seq = True, seq + 1
        hold.expect_rest(core, False)
    state.wanted = state.is_active
    return TOKEN_MARK | objections | (MARK_IDLE if state.token_is_idle else 0), seq
