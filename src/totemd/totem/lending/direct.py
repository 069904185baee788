"""Token lending, which lets a node on an idle ring send without waiting for the token to come round.

After one rotation without new messages, the representative keeps the token. A node that wants to send borrows it: the
node asks, gets the token by unicast, and multicasts at once. Its messages count as part of the representative's turn.
All members must support this (protocol/, "The direct token").

The token rotates again to confirm receipt, to retransmit, to deliver SAFE messages, or if many nodes want to send.
"""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.limits import SEQUENCE_WINDOW
from totemd.totem.core import Core, State
from totemd.totem.lending.resting import US_PER_S, asks_max, in_force, release, set_rest_timer
from totemd.totem.ordering import gaps
from totemd.totem.ordering.circulation import send_token, start_token_timers
from totemd.totem.ordering.delivery import advance_aru, deliver
from totemd.totem.ordering.flow import visit_packets, window_packets
from totemd.totem.ordering.sending import send_queued
from totemd.totem.ordering.sequence import MASK, precedes, precedes_or_equals
from totemd.totem.ordering.state import LAP_ANSWER_S
from totemd.wire.packets import (
    HoldCancel,
    Lap,
    TokenAsk,
    TokenLoan,
    TokenTaken,
    encode_hold_cancel,
    encode_token_ask,
    encode_token_loan,
    encode_token_taken,
)

PACKETS_MAX: Final = 512
"""How many packets all nodes together may multicast while the token is not rotating."""

BYTES_MAX: Final = 1 << 20
"""Maximum number of bytes that may be multicast between two token rotations, so that no receive buffer overflows."""

ASKS_MAX: Final = 3
"""How many times a node asks for the held token to be sent to it, before it falls back to a hold cancel."""

HOPS_MAX: Final = 4
"""How many times a request for the token may be forwarded in search of the node that holds it."""


def packets_max(core: Core) -> int:
    """Return how many more packets may be multicast while the token's rotation is paused.

    On an idle ring, totemd stops the token's rotation and lends the token directly to nodes that ask to send. At this
    limit, the token must rotate again to collect acknowledgements.
    """
    ordering, lending = core.ordering, core.lending
    # Packets that this node has not received, or has yet to send, may have the maximum size.
    missing = max(0, lending.seq - ordering.aru)
    fitting = (BYTES_MAX - ordering.window.added_bytes + lending.bytes_at_visit) // core.payload_size - missing
    return min(lending.base + PACKETS_MAX - lending.seq, fitting)


def want_token(core: Core) -> None:
    """Arrange for this node to get the token on an idle ring, where the token has stopped rotating.

    With token lending, a sender can borrow the token from the node that holds it. In that case, only set a flag, so
    that `use_token` runs after the current input. Without lending, restart the rotation with a token hold cancel, as
    corosync does.
    """
    lending = core.lending
    if core.parameters.direct_token and (lending.parked or lending.holding or lending.called):
        # Defer the request until the whole input has been handled, because there may be more to send.
        lending.wanted = True
    else:
        cancel_hold(core)


def cancel_hold(core: Core) -> None:
    """Send a hold cancel, so that the token of an idle ring starts rotating again."""
    lending = core.lending
    if not lending.held:
        return
    lending.held = lending.called = False
    core.stats.token_hold_cancel_tx += 1
    core.broadcast(encode_hold_cancel(HoldCancel(core.me, core.membership.ring)), to_self=True)


def handle_hold_cancel(core: Core, packet: HoldCancel) -> None:
    """Handle a member's request that the held token start rotating again."""
    core.stats.token_hold_cancel_rx += 1
    if packet.ring == core.membership.ring:
        core.ordering.expect_traffic()
        request_lap(core)


def use_token(core: Core) -> None:
    """Multicast this node's queued packets on an idle ring, or ask to borrow the token in order to do so.

    On an idle ring, totemd stops the token's rotation and lends the token directly to nodes that ask to send.
    """
    ordering, lending = core.ordering, core.lending
    lending.wanted = False
    if core.membership.state is not State.OPERATIONAL or ordering.token_deadline <= core.now:
        return
    if lending.holding or (lending.parked and lending.restable):
        _use_held_token(core)
    elif ordering.current_queue() or core.upper.waits_for_token():
        if lending.parked:
            # The parked token carries retransmit requests, so it must rotate.
            ordering.expect_traffic()
            release(core)
        else:
            _ask(core)


def _use_held_token(core: Core) -> None:
    """Use the token that this node holds: multicast the queued packets, and deliver them locally.

    Afterwards, keep the token, send it to a node that has asked for it, or restart its rotation.
    """
    lending = core.lending
    upper = core.upper
    awaited = upper.waits_for_token()
    if awaited:
        upper.token_received()
    queue = core.ordering.current_queue()
    sent = _send(core) if queue else 0
    # Packets that were queued just now have either been sent or are covered by `left`.
    lending.wanted = False
    left = bool(queue)
    if sent:
        deliver(core)
    if (sent or awaited) and core.membership.state is State.OPERATIONAL:
        upper.token_sent()
    if core.membership.state is not State.OPERATIONAL:
        return
    if lending.parked and not in_force(core):
        release(core)
        return
    if lending.asks and (left or len(lending.asks) > asks_max(core)):
        lending.lap_due = Lap.BUSY
    elif lending.lap_due is Lap.NONE and (
        (left and not sent)
        or core.now >= lending.rest_end
        or packets_max(core) <= 0
        or lending.safe_high > lending.base
        or not core.parameters.direct_token
        or not (lending.unreached.isdisjoint(lending.asks) and lending.detours.isdisjoint(lending.asks))
    ):
        lending.lap_due = Lap.ONE
    if lending.lap_due is not Lap.NONE:
        _rotate(core)
    elif lending.asks:
        _give(core, next(iter(lending.asks)))
    elif lending.parked and lending.favourite and lending.favourite not in lending.unreached | lending.detours:
        _give(core, lending.favourite)
    elif sent or lending.hold_deadline == inf:
        # The delivered messages may have triggered replies.
        lending.wanted = lending.wanted or left
        set_rest_timer(core)


def _send(core: Core) -> int:
    """Multicast queued packets with the next sequence numbers, and return how many were sent."""
    ordering, lending = core.ordering, core.lending
    parameters = core.parameters
    last = min(lending.seq + packets_max(core), ordering.window.released + SEQUENCE_WINDOW // 2)
    allowed = min(visit_packets(parameters, wide=lending.in_ring), last - lending.seq)
    if not lending.in_ring:
        # The other members count this visit's packets against the standard flow control limits.
        allowed = min(
            allowed, parameters.max_messages_packets - ordering.trc, parameters.window_size_packets - lending.fcc
        )
    seq, sent = send_queued(core, ordering.window, lending.seq, allowed, operational=True)
    advance_aru(core)
    core.stats.direct_mcast_tx += sent
    if lending.parked and sent:
        _update_fcc(core, seq)
        lending.favourite = 0
    lending.seq = seq
    return sent


def _update_fcc(core: Core, seq: int) -> None:
    """Update the token's flow control count (fcc) with the messages sent while the token was not rotating.

    `seq` is the sequence number of the last such message.
    """
    lending = core.lending
    window = window_packets(core.parameters, wide=lending.in_ring)
    # The count is capped at the window size, because a larger value would block all senders for one rotation.
    counted = min(seq - lending.seq, max(0, window - lending.fcc))
    lending.fcc += counted
    core.ordering.count_sent(counted, seq)


def rest_ends(core: Core) -> None:
    """Handle the expiry of the token hold timer by making the token rotate again."""
    lending = core.lending
    lending.hold_deadline = inf
    if lending.parked:
        release(core)
    elif lending.holding:
        lending.lap_due = Lap.ONE
        _rotate(core)


def request_lap(core: Core) -> None:
    """Request another full token rotation, to start as soon as any rotation in progress has ended."""
    lending = core.lending
    lending.cancelled = True
    if lending.parked:
        release(core)
    elif lending.holding:
        lending.lap_due = max(lending.lap_due, Lap.ONE)
        lending.wanted = True


def note_gap(core: Core) -> None:
    """Make the token rotate, so that it can carry a retransmit request for a missing message.

    Do nothing if this node has asked a member for the message directly, and that request has not timed out.
    """
    if core.now < core.ordering.gap_awaited_until:
        return
    if core.lending.holding or core.lending.parked:
        request_lap(core)
    else:
        cancel_hold(core)


def _rotate(core: Core) -> None:
    if core.lending.parked:
        release(core)
    else:
        _give(core, core.membership.ring.rep)


def _give(core: Core, nodeid: NodeId) -> None:
    """Unicast the token out of ring order: to a node that wants to send, or back to the representative."""
    lending = core.lending
    token_seq = (core.ordering.my_token_seq + 1) & MASK
    rested_s = core.now + core.rest_s - lending.rest_end
    age_us = min(max(0, int(rested_s * US_PER_S)), MASK)
    # A rotation serves all members, so it needs no waiting list.
    waiting = [asker for asker in lending.asks if asker != nodeid and lending.lap_due is Lap.NONE]
    loan = TokenLoan(
        core.me, core.membership.ring, token_seq, lending.seq, lending.base, age_us, lending.lap_due, tuple(waiting)
    )
    if core.membership.ring.rep == core.me:
        lending.lent = True
        lending.held = True
    lending.parked = lending.holding = False
    lending.hold_deadline = inf
    lending.asks.clear()
    lending.holder, lending.last_waiting = nodeid, waiting[-1] if waiting else 0
    lending.loan_out = True
    lending.given_to, lending.given_seq, lending.given_token_seq = nodeid, lending.seq, token_seq
    core.stats.token_loan_tx += 1
    send_token(core, nodeid, encode_token_loan(loan))
    core.ordering.retransmit_at(core.now + core.loan_answer_s)


def handle_loan(core: Core, loan: TokenLoan) -> None:
    """Handle a token that was sent directly to this node instead of around the ring.

    On an idle ring, the representative lends the token to members that want to multicast. This function handles both
    the loan and the token's return to the representative.
    """
    membership, ordering, lending = core.membership, core.ordering, core.lending
    core.stats.token_loan_rx += 1
    if ordering.discard_tokens or loan.ring != membership.ring or membership.state is not State.OPERATIONAL:
        return
    if precedes_or_equals(loan.token_seq, ordering.my_token_seq):
        core.stats.duplicate_tokens += 1
        core.unicast(loan.sender, encode_token_taken(TokenTaken(core.me, membership.ring, loan.token_seq)))
        return
    is_rep = membership.ring.rep == core.me
    known = lending.seq if is_rep else ordering.passed_seq
    if (
        loan.sender not in membership.memb
        or loan.sender == core.me
        or (is_rep and not lending.lent)
        or not known <= loan.seq <= ordering.window.released + SEQUENCE_WINDOW
        or loan.base > loan.seq
    ):
        core.stats.implausible_tokens += 1
        return
    ordering.take_loan(loan.token_seq)
    start_token_timers(core)
    ordering.retransmit_at(inf)
    lending.ask_deadline = lending.hold_deadline = inf
    lending.loan_out = False
    lending.holder, lending.last_waiting = core.me, 0
    if loan.waiting:
        earlier = {asker: loan.token_seq for asker in loan.waiting if asker != core.me and asker in membership.memb}
        # The loan's list decides both the order (left operand) and the token_seq (right operand).
        lending.asks = earlier | lending.asks | earlier
    lending.lap_due = loan.lap
    if is_rep:
        core.stats.token_return_rx += 1
        alone = loan.sender == lending.given_to and loan.token_seq == (lending.given_token_seq + 1) & MASK
        lending.favourite = loan.sender if alone and loan.seq > lending.given_seq else 0
        lending.lent = False
        lending.parked = True
        _update_fcc(core, loan.seq)
    else:
        lending.holding = True
        lending.base = loan.base
        # The loan's age omits its time in transit, which adds up if it is handed from member to member.
        began_at = min(core.now - loan.age_us / US_PER_S, lending.visited_at + LAP_ANSWER_S)
        lending.rest_end = began_at + core.rest_s
    lending.seq = loan.seq
    gaps.ask(core, loan.sender, loan.seq)
    if lending.lap_due is Lap.NONE and (lending.cancelled or ordering.aru < loan.seq):
        lending.lap_due = Lap.ONE
    lending.wanted = True


def handle_taken(core: Core, taken: TokenTaken) -> None:
    """Stop retransmitting a lent token, now that its recipient has acknowledged it.

    On an idle ring, totemd stops the token's rotation and lends the token directly to nodes that ask to send.
    """
    lending = core.lending
    if (
        taken.ring == core.membership.ring
        and lending.loan_out
        and taken.sender == lending.given_to
        and taken.token_seq == lending.given_token_seq
    ):
        _has_arrived(core)


def note_message(core: Core, sender: NodeId, seq: int) -> None:
    """Infer from a new multicast that `sender` holds the token. `seq` must be the highest number received so far."""
    lending = core.lending
    if sender not in core.membership.memb:
        return
    lending.note_holder(sender)
    if lending.loan_out and seq > lending.given_seq:
        _has_arrived(core)
    if lending.holding and seq > lending.seq:
        # Only the token holder assigns numbers, so the loan that this node holds cannot be genuine.
        lending.holding = False
        core.stats.implausible_tokens += 1
        lending.hold_deadline = inf
        lending.wanted = bool(core.ordering.current_queue())


def _has_arrived(core: Core) -> None:
    core.lending.loan_out = False
    core.ordering.retransmit_at(inf)


# Requesting the token


def _ask(core: Core) -> None:
    lending = core.lending
    # A borrower must be able to return the token.
    if not lending.called or not in_force(core) or core.membership.ring.rep in lending.detours:
        cancel_hold(core)
        return
    if core.membership.ring.rep == core.me and not lending.lent:
        return
    if lending.ask_deadline == inf:
        lending.asks_sent = 0
        _send_ask(core, lending.ask_target)


def _send_ask(core: Core, nodeid: NodeId) -> None:
    membership, lending = core.membership, core.lending
    lending.asks_sent += 1
    lending.ask_deadline = core.now + core.loan_answer_s / 2
    if nodeid == core.me or nodeid not in membership.memb or nodeid in lending.detours:
        nodeid = membership.ring.rep
    if nodeid != core.me:
        core.stats.token_ask_tx += 1
        core.unicast(
            nodeid, encode_token_ask(TokenAsk(core.me, membership.ring, core.me, core.ordering.my_token_seq, 0))
        )


def ask_again(core: Core) -> None:
    """Repeat an unanswered request to borrow the token.

    On an idle ring, totemd stops the token's rotation and lends the token directly to nodes that ask to send. After
    ASKS_MAX requests, send a hold cancel instead, so that the token arrives by normal rotation.
    """
    lending = core.lending
    lending.ask_deadline = inf
    if not core.ordering.current_queue() and not core.upper.waits_for_token():
        return
    if lending.asks_sent < ASKS_MAX and lending.called and in_force(core):
        _send_ask(core, lending.holder if core.membership.ring.rep == core.me else core.membership.ring.rep)
    else:
        lending.held = True
        cancel_hold(core)


def handle_ask(core: Core, ask: TokenAsk) -> None:
    """Handle a member's request to get the token out of turn. If another node has the token, forward the request."""
    membership, lending = core.membership, core.lending
    core.stats.token_ask_rx += 1
    if ask.ring != membership.ring or membership.state is not State.OPERATIONAL or ask.asker == core.me:
        return
    if ask.asker not in membership.memb or ask.sender not in membership.memb:
        return
    is_rep = membership.ring.rep == core.me
    if lending.parked and not (lending.restable and in_force(core)):
        core.ordering.expect_traffic()
        release(core)
    elif lending.parked or lending.holding:
        if not (is_rep and precedes(ask.token_seq, lending.lap_token_seq)):
            lending.asks[ask.asker] = ask.token_seq
            lending.wanted = True
    elif (is_rep and not lending.lent) or (
        lending.ask_deadline != inf and (ask.sender == membership.ring.rep or asks_max(core) > 1)
    ):
        # The token is rotating, or is on its way here.
        lending.asks[ask.asker] = ask.token_seq
    else:
        _forward(core, ask)


def _forward(core: Core, ask: TokenAsk) -> None:
    """Forward a request to borrow the token to the token's likely holder, or else to the representative.

    On an idle ring, totemd stops the token's rotation and lends the token directly to nodes that ask to send.

    If no node is left to try, or the request has been forwarded HOPS_MAX times, send a hold cancel to restart the
    rotation.
    """
    membership = core.membership
    rep = membership.ring.rep
    target = core.lending.ask_target
    elsewhere = (core.me, ask.asker, ask.sender)
    if target in elsewhere or target not in membership.memb or target in core.lending.detours:
        target = rep
    if ask.hops < HOPS_MAX and target not in elsewhere and target not in core.lending.detours:
        core.stats.token_ask_tx += 1
        core.unicast(
            target, encode_token_ask(TokenAsk(core.me, membership.ring, ask.asker, ask.token_seq, ask.hops + 1))
        )
    else:
        cancel_hold(core)
