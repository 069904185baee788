"""Congestion control while the token orders, and in recovery (protocol/, chapter "Congestion control").

The token waits in the same queues as the messages before it, so each rotation is a round. All members measure the same
rotations, and so arrive at about the same window without exchanging it.
"""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.ordering.congestion import PACKET_BYTES
from totemd.totem.ordering.window import Window
from totemd.wire.packets import OrfToken

IDLE_LAPS_TIMED: Final = 3
"""After more idle rotations the token may rest, and a corosync node would not report for how long."""

PATIENT_LAPS: Final = 2
"""A node waits for room during this many rotations per member."""


def token_arrived(core: Core, window: Window, token: OrfToken, seq: int, fcc: int) -> None:
    """Adapt the congestion window to the last rotation, and work out this visit's `room_bytes`."""
    ordering, traffic = core.ordering, core.traffic
    new = seq - traffic.lap_seq
    carried = window.added_bytes - traffic.lap_added_bytes
    mean_bytes = window.held_bytes // len(window) if len(window) else PACKET_BYTES
    if traffic.lap_begun_at != inf:
        resent_bytes = max(0, fcc - new) * mean_bytes
        carried += resent_bytes + max(0, min(new, seq - ordering.aru)) * mean_bytes
        traffic.lap.note(core.now - traffic.lap_begun_at, carried)
        may_grow = token.aru >= traffic.lap_seq and ordering.aru >= seq
        traffic.shared.note_round(traffic.lap_begun_at, core.now, carried, traffic.lap.seconds, may_grow=may_grow)
        # The others' messages say nothing about this node's own uplink.
        may_grow = may_grow and 2 * traffic.own_bytes > PACKET_BYTES
        traffic.window.note_round(traffic.lap_begun_at, core.now, carried, traffic.lap.seconds, may_grow=may_grow)
        if traffic.shared.is_overflow(resent_bytes):
            traffic.shared.note_overflow(token.aru, seq)
            traffic.window.note_overflow(token.aru, seq)
    elif carried <= PACKET_BYTES and ordering.reports_rest:
        traffic.lap.note(core.sequencing.round_trip.lap_s, carried)
    elif fcc < new:
        # A sequencer has sent, and paced, the other messages.
        carried = min(carried, fcc * max(mean_bytes, PACKET_BYTES))
    size_bytes = traffic.shared.refresh(core.now)
    # Counting its own last visit makes a sender yield, so that those who wait take turns.
    others_wait = token.backlog > ordering.pbl or bool(token.rtr_list)
    room_bytes = size_bytes - (carried if others_wait else max(0, carried - traffic.own_bytes))
    traffic.room_bytes = min(room_bytes, traffic.window.refresh(core.now))
    traffic.lap_seq, traffic.lap_added_bytes, traffic.own_bytes = seq, window.added_bytes, 0
    share = size_bytes // len(core.membership.new_memb)
    traffic.credit_bytes = min(traffic.credit_bytes + share, max(share, 2 * PACKET_BYTES))


def plan_turn(core: Core) -> None:
    """Decide whether the send queue goes out at once, takes the room that is left, or waits for more."""
    traffic = core.traffic
    half = min(traffic.window.size_bytes, traffic.shared.size_bytes) // 2
    if traffic.room_bytes >= max(half, traffic.credit_bytes):
        traffic.passed_turns = 0
        return
    queued = core.ordering.queued_bytes(max(half, traffic.credit_bytes))
    if traffic.room_bytes < queued <= traffic.credit_bytes:
        # Small messages wait for nobody's bulk traffic.
        traffic.credit_bytes -= queued
        traffic.room_bytes = queued
    elif traffic.room_bytes < min(half, queued) and traffic.passed_turns < PATIENT_LAPS * len(core.membership.memb):
        # Each turn leaves the ports idle while its first packet reaches the switch.
        traffic.room_bytes = 0
        traffic.passed_turns += 1
    else:
        # Senders with larger windows cannot starve this one.
        traffic.room_bytes = max(traffic.room_bytes, half)
        traffic.passed_turns = 0


def take_room(core: Core, size_bytes: int) -> bool:
    """Count a multicast at this visit, or return False if it must wait. The first may exceed the room."""
    traffic = core.traffic
    if traffic.room_bytes < (size_bytes if traffic.own_bytes else 1):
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
    is_too_large = len(data) * traffic.copies > max(traffic.window.size_bytes, PACKET_BYTES * traffic.copies)
    if is_too_large and traffic.copies > 1 and laggard != core.me and laggard in core.membership.new_memb:
        core.unicast(laggard, data)
    else:
        core.broadcast(data, to_self=False)


def token_leaves(core: Core) -> int:
    """Begin the next round. Return the number of unicast repairs that the token's `fcc` shall count."""
    ordering, traffic = core.ordering, core.traffic
    idle_max = min(IDLE_LAPS_TIMED, core.parameters.seqno_unchanged_const_rotations - 2)
    may_rest = core.sequencing.is_active or ordering.seq_unchanged > max(0, idle_max)
    traffic.lap_begun_at = inf if may_rest else core.now
    repairs, traffic.overflowed_packets = traffic.overflowed_packets, 0
    return 0 if core.sequencing.is_active else repairs
