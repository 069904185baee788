"""Stopping and restarting the token's rotation on an idle ring (protocol/, chapter "The direct token").

After one rotation without new messages, the token rests at the ring's representative. A node that wants to send asks
for the token and receives it directly. This is called lending. When rotation resumes, the representative updates the
token's sequence number and flow control count as if it had sent the borrowers' messages itself.
"""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.limits import SEQUENCE_WINDOW
from totemd.totem.core import Core, State
from totemd.totem.ordering.circulation import (
    begin_lap,
    end_lap,
    forward_token,
    start_heartbeat_timer,
    start_token_timers,
)
from totemd.totem.ordering.sequence import MASK, precedes
from totemd.totem.ordering.state import LAP_ANSWER_S
from totemd.wire.packets import (
    DIRECT_LAP,
    LOAN_WAITING_MAX,
    PLAIN_TOKEN_SIZE,
    Lap,
    pack_plain_token,
    token_target,
    unpack_plain_token,
)

US_PER_S: Final = 1_000_000

# Only a later message or a rotation reveals that a message was lost. But a rotation wakes every member, so it follows
# each message closely only on a network that is known to lose packets.
QUIET_S: Final = 0.05
"""Seconds without a new message after which a sender lets the token rotate again.

The rotation confirms that all members have received the last message.
"""

LOSSY_QUIET_S: Final = 0.002
"""Seconds without a new message after which a sender lets the token rotate again, on a lossy network.

A network counts as lossy for LOSS_MEMORY_S seconds after a message was lost.
"""
LOSS_MEMORY_S: Final = 30.0

QUIET_MEMBERS: Final = 16
"""The ring size above which a sender may wait longer for further messages before it lets the token rotate."""
# Rotations are expensive in a large ring: one after every message would leave no CPU time for the messages.
QUIET_PER_MEMBER_S: Final = 0.003
"""Seconds that an idle sender keeps the token in a large ring, for each member beyond QUIET_MEMBERS."""

# A new ring must be formed before the sequence numbers run out, and only a rotating token triggers that.
RESTING_SEQ_MAX: Final = 0x70000000 - 2 * SEQUENCE_WINDOW
"""Once message sequence numbers exceed this value, the token is no longer handed directly to senders."""

BUSY_LAPS: Final = 4
"""After heavy traffic, the token must make this many quiet rotations in a row before it may stop rotating."""

HURRIED_LAPS: Final = 2
"""The number of rotations that the token makes without a pause after a slow rotation.

Members' votes count towards quorum only for a limited time, and renewing them takes two rotations.
"""

VISITS_PER_LOAN: Final = 2
"""Handing the token directly to a sender (a loan) costs about as much as this many hops around the ring.

When several nodes send, this estimate decides whether ordinary rotation is cheaper.
"""


def in_force(core: Core) -> bool:
    """Return whether `totem.direct_token` is in effect, so that an idle token may go straight to a sender.

    All members must support the option, and service synchronization must have finished.
    """
    return (
        core.lending.in_ring
        and core.parameters.direct_token
        and core.membership.settled
        and not core.ordering.waiting_trans_ack
        and core.membership.state is State.OPERATIONAL
    )


def loans_per_rotation(core: Core) -> int:
    """Return the number of token loans above which one full rotation would serve the senders more efficiently.

    A loan hands an idle ring's token directly to a node that wants to send. It counts as VISITS_PER_LOAN hops of the
    token, while a rotation takes one hop per member.
    """
    return max(2, len(core.membership.memb) // VISITS_PER_LOAN)


def asks_max(core: Core) -> int:
    """Return the maximum number of members that may be waiting to get the token directly, out of ring order.

    If more members want to send, the token resumes its normal rotation.
    """
    membership = core.membership
    # The waiting list came in the same version as the quorum lease. Older members would drop it.
    if membership.without_lease and not membership.without_lease.isdisjoint(membership.memb):
        return 1
    return min(loans_per_rotation(core), LOAN_WAITING_MAX)


def note_visit(core: Core, target: int) -> int:
    """Record that the rotating token has arrived, and return the target_nodeid for the outgoing token's header.

    `target` is the value received in that field, which totemd uses as a signal. The representative writes the magic
    number DIRECT_LAP if it plans to hold the token after this rotation, and otherwise resets that number to 0. Other
    members leave the field unchanged.
    """
    membership, lending = core.membership, core.lending
    if membership.state is not State.OPERATIONAL:
        return target
    lending.ask_deadline = inf
    lending.visited_at, lending.last_waiting = core.now, 0
    lending.bytes_at_visit = core.ordering.window.added_bytes
    lending.loan_out = lending.holding = lending.lent = False
    lending.wanted = bool(core.ordering.current_queue())
    if membership.ring.rep == core.me:
        was_busy = len(lending.senders) > 1 and core.ordering.passed_seq - lending.lap_base > loans_per_rotation(core)
        lending.busy_laps = BUSY_LAPS if was_busy else max(0, lending.busy_laps - 1)
        if in_force(core) and not lending.busy_laps:
            return DIRECT_LAP
        return 0 if target == DIRECT_LAP else target
    lending.asks.clear()
    lending.cancelled = False
    lending.holder = membership.ring.rep
    lending.called = target == DIRECT_LAP
    if lending.called:
        lending.held = True
    return target


def pass_on(core: Core, data: bytes, seq: int, aru: int, *, asks_nothing: bool = True) -> None:
    """Send the token to the next member, or hold it if this node is the representative of an idle ring.

    `data` is the encoded token. `asks_nothing` means that the token carries no retransmit requests.
    """
    start_token_timers(core)
    if aru != seq and in_force(core):
        core.lending.note_loss(core.now)
    if core.membership.ring.rep == core.me:
        end_lap(core)
        stays = _may_hold_token(core, seq, aru)
        if not _must_renew_leases(core) and (core.lending.held or (stays and asks_nothing)):
            _keep(core, data, seq, aru)
            return
        _start_lap(core, data, seq)
    core.lending.parked = False
    forward_token(core, data)
    start_heartbeat_timer(core)


def _must_renew_leases(core: Core) -> bool:
    """Return whether the token must keep rotating on an idle ring in order to renew the quorum leases.

    A quorum lease lets one node count another's vote for a limited time. A slow rotation uses up much of that time, so
    the next HURRIED_LAPS rotations follow without a pause.

    Each call counts off one of those rotations, so call this exactly once per rotation.
    """
    lending, detector = core.lending, core.detector
    slow_s = detector.timing.late_s - detector.timing.rest_s
    was_held_up = detector.guards and core.now - detector.lease.lap_begun_at > slow_s
    lending.hurried_laps = HURRIED_LAPS if was_held_up else max(0, lending.hurried_laps - 1)
    return lending.hurried_laps > 0


def _may_hold_token(core: Core, seq: int, aru: int) -> bool:
    """Return whether the token may stay at the ring's representative instead of rotating again.

    The main conditions are:

    - Every member has all messages that were sent before the rotation that just ended.
    - No member is waiting to deliver a SAFE message.
    - At most a few nodes want to send. Unlike in corosync, they can borrow the held token directly.
    """
    ordering, lending = core.ordering, core.lending
    lending.safe_laps = lending.safe_laps + 1 if ordering.window.released >= lending.safe_high else 0
    if not lending.called or lending.cancelled or not in_force(core):
        return False
    if (
        lending.busy_laps
        or not lending.lap_base <= aru <= seq <= RESTING_SEQ_MAX
        or seq > ordering.window.released + SEQUENCE_WINDOW // 2
        or lending.safe_laps < 2
    ):
        return False
    # A node that asked before its visit in this rotation has already been served.
    for asker in [asker for asker, seen in lending.asks.items() if precedes(seen, lending.lap_token_seq)]:
        del lending.asks[asker]
    wanting = len(lending.asks) + bool(ordering.current_queue())
    return aru == seq if not wanting else wanting <= asks_max(core)


def _keep(core: Core, data: bytes, seq: int, aru: int) -> None:
    ordering, lending = core.ordering, core.lending
    lending.parked = True
    lending.kept_at = core.now
    ordering.keep_token(core.membership.successor(core.membership.new_memb), data)
    lending.holder = core.me
    lending.seq, lending.base = seq, min(ordering.last_seq, aru)
    lending.lap_due = Lap.NONE
    # The first members in the ring have been waiting since the rotation began.
    begin = min(core.now, ordering.lap_begun_at + LAP_ANSWER_S) if core.detector.guards else core.now
    lending.rest_end = begin + core.rest_s
    lending.hold_deadline = inf
    set_rest_timer(core)
    # A loan request may be pending, and the driver has to learn of the new timers.
    lending.wanted = lending.wanted or in_force(core)
    lending.restable = len(data) == PLAIN_TOKEN_SIZE
    if lending.restable:
        fields = unpack_plain_token(data)
        lending.target = fields[1]
        lending.aru, lending.aru_addr = fields[4], fields[5]
        lending.backlog, lending.fcc, lending.retrans_flg = fields[8:11]


def _start_lap(core: Core, data: bytes, seq: int) -> None:
    lending = core.lending
    lending.called = token_target(data) == DIRECT_LAP
    lending.cancelled = False
    lending.lap_base = seq
    lending.lap_token_seq = (core.ordering.my_token_seq + 1) & MASK
    lending.senders.clear()
    core.stats.laps += 1
    begin_lap(core)


def release(core: Core) -> None:
    """Forward the token that the representative has been holding, which starts a rotation."""
    lending = core.lending
    if core.ordering.token_copy is None:
        return
    if lending.lap_due is Lap.BUSY:
        lending.busy_laps = BUSY_LAPS
    data = _rebuild_token(core) if lending.restable else core.ordering.token_copy[1]
    lending.parked = False
    lending.hold_deadline = inf
    core.detector.lease.token_released(core.now)
    _start_lap(core, data, lending.seq)
    lending.lap_due = Lap.NONE
    forward_token(core, data)


def update_token_aru(core: Core, aru: int, aru_addr: NodeId, seq: int) -> tuple[int, NodeId]:
    """Return the token's new (aru, aru_addr), taking into account which messages this node has received.

    `seq` is the token's highest message number. See protocol rule [ORD-13].
    """
    if precedes(core.ordering.aru, aru) or aru_addr in (core.me, 0) or aru_addr not in core.membership.new_memb:
        aru = core.ordering.aru
        aru_addr = 0 if aru == seq else core.me
    return aru, aru_addr


def _rebuild_token(core: Core) -> bytes:
    """Encode the token with which the representative restarts rotation after holding it.

    Members may have borrowed the held token to send messages, so the seq and aru fields are brought up to date.
    """
    lending = core.lending
    target = lending.target
    if in_force(core):
        target = 0 if lending.busy_laps else DIRECT_LAP
    elif target == DIRECT_LAP:
        target = 0
    retrans_flg = lending.retrans_flg
    if core.detector.visited_at == lending.kept_at:
        # See `token.note_rotation`.
        retrans_flg = min(int((core.now - lending.kept_at) * US_PER_S), MASK >> 1)
    aru, aru_addr = update_token_aru(core, lending.aru, lending.aru_addr, lending.seq)
    ring = core.membership.ring
    return pack_plain_token(
        core.me, target, lending.seq, (core.ordering.my_token_seq + 1) & MASK, aru, aru_addr, ring.rep, ring.seq,
        lending.backlog, lending.fcc, retrans_flg,
    )  # fmt: skip


def set_rest_timer(core: Core) -> None:
    """Set the time at which this node stops holding the token and lets it rotate."""
    lending = core.lending
    quiet_s = LOSSY_QUIET_S if core.now < lending.loss_seen_at + LOSS_MEMORY_S else QUIET_S
    quiet_s = max(quiet_s, QUIET_PER_MEMBER_S * (len(core.membership.memb) - QUIET_MEMBERS))
    quiet_end = inf if lending.seq == lending.base else core.now + quiet_s
    lending.hold_deadline = min(lending.rest_end, quiet_end)
