"""Congestion control while the token orders, and in recovery (protocol/, chapter "Congestion control").

The token waits in the same queues as the messages before it, so each rotation is a round. All members measure the same
rotations, and so arrive at about the same window without exchanging it.
"""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.ordering.congestion import PACKET_BYTES, QUEUEING_SHARE
from totemd.totem.ordering.traffic import PACKETS_PER_WINDOW, payload_limit
from totemd.totem.ordering.window import Window
from totemd.wire.packets import OrfToken

IDLE_LAPS_TIMED: Final = 3
"""After more idle rotations the token may rest, and a corosync node would not report for how long."""

PATIENT_LAPS: Final = 2
"""A node with bulk traffic waits for room during this many rotations per member."""

TURN_S: Final = 0.004
"""The time that a sender's turn may add to a rotation, however little it sends: it wakes every member."""
FEW_SENDERS: Final = 8
"""The turns of this many senders fit into the allowed queueing delay."""


def token_arrived(core: Core, window: Window, token: OrfToken, seq: int, fcc: int) -> None:
    """Adapt the congestion window to the last rotation, and work out this visit's `room_bytes`."""
    traffic = core.traffic
    carried_bytes = _measure_rotation(core, window, token, seq, fcc)
    # Counting its own last visit makes a sender yield, so that those who wait take turns.
    others_wait = token.backlog > core.ordering.pbl or bool(token.rtr_list)
    if not others_wait:
        carried_bytes = max(0, carried_bytes - traffic.own_bytes)
    shared_bytes = traffic.shared.refresh(core.now)
    traffic.room_bytes = min(shared_bytes - carried_bytes, traffic.window.refresh(core.now))
    traffic.lap_seq = seq
    traffic.lap_added_bytes = window.added_bytes
    traffic.own_bytes = 0
    share_bytes = shared_bytes // len(core.membership.new_memb)
    credit_max = max(share_bytes, 2 * PACKET_BYTES)
    traffic.credit_bytes = min(traffic.credit_bytes + share_bytes, credit_max)


def _measure_rotation(core: Core, window: Window, token: OrfToken, seq: int, fcc: int) -> int:
    """Learn from the last rotation, and return about how many bytes were sent with the token in it."""
    ordering = core.ordering
    traffic = core.traffic
    new_packets = seq - traffic.lap_seq
    received_bytes = window.added_bytes - traffic.lap_added_bytes
    # The token counts only packets. Those that this node has not stored are taken to be like the others.
    mean_bytes = window.held_bytes // len(window) if len(window) else PACKET_BYTES
    may_have_rested = traffic.lap_begun_at == inf
    if may_have_rested:
        if received_bytes <= PACKET_BYTES and ordering.reports_rest:
            traffic.lap.note(core.sequencing.round_trip.lap_s, received_bytes)
        elif fcc < new_packets:
            # A sequencer has sent, and paced, the other messages.
            return min(received_bytes, fcc * max(mean_bytes, PACKET_BYTES))
        return received_bytes
    resent_bytes = max(0, fcc - new_packets) * mean_bytes
    missing_packets = max(0, min(new_packets, seq - ordering.aru))
    carried_bytes = received_bytes + resent_bytes + missing_packets * mean_bytes
    nothing_is_missing = token.aru >= traffic.lap_seq and ordering.aru >= seq
    _note_round(core, carried_bytes, _turns_s(core, window, seq), may_grow=nothing_is_missing)
    if traffic.shared.is_overflow(resent_bytes):
        traffic.shared.note_overflow(token.aru, seq)
        traffic.window.note_overflow(token.aru, seq)
    return carried_bytes


def _turns_s(core: Core, window: Window, seq: int) -> float:
    """Return the part of the last rotation that is put down to the number of its senders, and not to a queue.

    A smaller window would not save that time. It would only carry less than the senders offer.
    """
    lap_seq = core.traffic.lap_seq
    if seq - lap_seq <= FEW_SENDERS:
        return 0.0
    senders = {message.sender for _, message in window.held(lap_seq, min(seq, core.ordering.high))}
    turns_s = TURN_S * max(0, len(senders) - FEW_SENDERS)
    failure_timeout_s = core.parameters.silence_s or core.parameters.token_timeout_s
    return min(turns_s, failure_timeout_s / QUEUEING_SHARE)


def _note_round(core: Core, carried_bytes: int, turns_s: float, *, may_grow: bool) -> None:
    traffic = core.traffic
    began_at = traffic.lap_begun_at
    traffic.lap.note(core.now - began_at, carried_bytes)
    baseline_s = traffic.lap.seconds + turns_s
    traffic.shared.note_round(began_at, core.now, carried_bytes, baseline_s, may_grow=may_grow)
    # The others' messages say nothing about this node's own uplink.
    has_tested_uplink = 2 * traffic.own_bytes > PACKET_BYTES
    traffic.window.note_round(began_at, core.now, carried_bytes, baseline_s, may_grow=may_grow and has_tested_uplink)


def plan_turn(core: Core) -> None:
    """Decide whether the send queue goes out at once, takes the room that is left, or waits for more."""
    traffic = core.traffic
    half_window = min(traffic.window.size_bytes, traffic.shared.size_bytes) // 2
    ample_bytes = max(half_window, traffic.credit_bytes)
    if traffic.room_bytes >= ample_bytes:
        traffic.passed_turns = 0
        return
    bulk_bytes = max(ample_bytes, traffic.shared.size_bytes)
    queued_bytes = core.ordering.queued_bytes(bulk_bytes)
    is_bulk = queued_bytes > bulk_bytes
    is_short_of_room = traffic.room_bytes < min(half_window, queued_bytes)
    can_wait = traffic.passed_turns < PATIENT_LAPS * len(core.membership.memb)
    if traffic.room_bytes < queued_bytes <= traffic.credit_bytes:
        # Small messages wait for nobody's bulk traffic.
        traffic.credit_bytes -= queued_bytes
        traffic.room_bytes = queued_bytes
    elif is_short_of_room and not is_bulk and traffic.credit_bytes >= PACKET_BYTES:
        _spend_credit(core)
    elif is_short_of_room and can_wait:
        # Each turn leaves the ports idle while its first packet reaches the switch.
        traffic.room_bytes = 0
        traffic.passed_turns += 1
    else:
        # Senders with larger windows cannot starve this one.
        traffic.room_bytes = max(traffic.room_bytes, half_window)
        traffic.passed_turns = 0


def _spend_credit(core: Core) -> None:
    """Send as much of the queue as the credit covers. Waiting for room could take long: the others' credit fills it."""
    traffic = core.traffic
    traffic.room_bytes = min(traffic.credit_bytes, traffic.window.size_bytes)
    traffic.credit_bytes -= traffic.room_bytes
    # The first packet of a visit goes out whatever its size, so cut it to the room.
    core.ordering.next_size(payload_limit(PACKETS_PER_WINDOW * traffic.room_bytes))


def take_room(core: Core, size_bytes: int) -> bool:
    """Count a multicast at this visit, or return False if it must wait. The first may exceed the room."""
    traffic = core.traffic
    needed_bytes = size_bytes if traffic.own_bytes else 1
    if traffic.room_bytes < needed_bytes:
        return False
    use_room(core, size_bytes)
    return True


def take_room_for_repair(core: Core, size_bytes: int) -> bool:
    """Like `take_room`, but one retransmission always goes out, because all delivery waits for it."""
    if not core.traffic.own_bytes:
        use_room(core, size_bytes)
        return True
    return take_room(core, size_bytes)


def use_room(core: Core, size_bytes: int) -> None:
    core.traffic.room_bytes -= size_bytes
    core.traffic.own_bytes += size_bytes


def retransmit(core: Core, data: bytes, laggard: NodeId) -> None:
    """Send a message that the token requests. `laggard` is the member with the lowest `aru`."""
    traffic = core.traffic
    # The last unicast copies of a large packet could overflow this node's own queue at every attempt.
    is_too_large = len(data) > PACKET_BYTES and len(data) * traffic.copies > traffic.window.size_bytes
    is_peer = laggard != core.me and laggard in core.membership.new_memb
    if is_too_large and traffic.copies > 1 and is_peer:
        core.unicast(laggard, data)
    else:
        core.broadcast(data, to_self=False)


def token_leaves(core: Core) -> int:
    """Begin the next round. Return the number of unicast repairs that the token's `fcc` shall count."""
    ordering = core.ordering
    traffic = core.traffic
    idle_max = min(IDLE_LAPS_TIMED, core.parameters.seqno_unchanged_const_rotations - 2)
    may_rest = core.sequencing.is_active or ordering.seq_unchanged > max(0, idle_max)
    traffic.lap_begun_at = inf if may_rest else core.now
    repairs = traffic.overflowed_packets
    traffic.overflowed_packets = 0
    return 0 if core.sequencing.is_active else repairs
