"""Installing a ring: old messages, the two memberships, OPERATIONAL (protocol/, chapter "Recovery")."""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem import stored_number, suspicion
from totemd.totem.api import MembershipKind, RingMembership
from totemd.totem.causes import Departure, describe
from totemd.totem.core import Core, State
from totemd.totem.recovery import unwrap
from totemd.totem.window import Window
from totemd.wire.packets import ENCAPSULATED, FEATURE_DIRECT_TOKEN, GUARANTEE_SAFE, Sign

_BY_SIGN: Final = {
    Sign.REFUSES: Departure.NO_DAEMON,
    Sign.ANSWERS: Departure.UNRESPONSIVE,
    Sign.SILENT: Departure.MACHINE_SILENT,
    Sign.UNKNOWN: Departure.SILENT,
}


def install_ring(core: Core) -> None:
    """End recovery: deliver, in order, old messages, transitional membership, old messages that only its members
    can vouch for, regular membership."""
    core.consensus = set()
    core.saved = False
    last_recovered = _take_over_recovered(core)
    contiguous = _deliver_in_old_configuration(core)
    if core.has_left:
        # An old message was the order to stop.
        return
    left = tuple(nodeid for nodeid in core.memb if nodeid not in core.trans)
    joined = tuple(nodeid for nodeid in core.new_memb if nodeid not in core.trans)
    cause = core.cause
    departures = {nodeid: _departure(core, nodeid) for nodeid in left}
    reason = describe(cause, joined, departures)
    core.memb = core.new_memb
    upper = core.upper
    ways = tuple(departures.values())
    upper.membership_changed(
        RingMembership(MembershipKind.TRANSITIONAL, core.ring, core.trans, (), left, reason, cause, ways)
    )
    core.waiting_trans_ack = True
    core.alone_deadline = inf
    core.untold = {}
    core.attempts_lost = 0
    core.stood_still = core.has_slept = False
    core.reach(None)
    _deliver_in_transitional_configuration(core, contiguous)
    if core.has_left:
        return
    upper.switch_reassembly()
    _switch_windows(core, last_recovered)
    core.change_state(State.OPERATIONAL)
    core.settled = len(core.memb) == 1
    direct = core.direct
    direct.reset()
    direct.in_ring = direct.all_announced(FEATURE_DIRECT_TOKEN, core.memb)
    suspicion.begin_ring(core)
    core.pauses = {nodeid: until for nodeid, until in core.pauses.items() if nodeid in core.memb and until > core.now}
    core.newcomers = {}
    core.shown_until = 0.0
    core.hearing.installed(core.memb, core.now)
    core.roll_call.begin(core.memb, core.now)
    stored_number.renew(core, lost_members=bool(left))
    core.stats.operational_entered += 1
    core.stats.continuous_gather = 0
    core.log("notice", f"ring {core.ring} formed: members {', '.join(map(str, core.memb))}; {reason}")
    upper.membership_changed(
        RingMembership(MembershipKind.REGULAR, core.ring, core.memb, joined, (), reason, cause, (), core.largest_part)
    )


def _departure(core: Core, nodeid: NodeId) -> Departure:
    """How a member of the last ring went that is not in this one."""
    if nodeid in core.leavers:
        return Departure.LEFT
    if nodeid in core.crashed:
        return Departure.CRASHED
    if nodeid in core.hearing.left_out:
        return Departure.CUT_OFF
    return _BY_SIGN[core.suspicion.last_sign(nodeid)]


def _take_over_recovered(core: Core) -> int:
    """Put recovered messages into the old ring's window; gives the last recovery message's number on the new ring."""
    last = 0
    for seq, message in core.recovery_window.held(0, core.aru):
        if message.encapsulated != ENCAPSULATED:
            continue
        last = seq
        inner = unwrap(message)
        if inner is not None and inner.ring == core.old_ring and core.window.add(inner.seq, inner):
            core.old_high = max(core.old_high, inner.seq)
    return last


def _deliver_in_old_configuration(core: Core) -> int:
    """Deliver what the old configuration can still vouch for: all up to the first hole, except from the first SAFE
    message on that was never shown to be everywhere. Gives the last number before the first hole."""
    contiguous = min(core.window.contiguous_from(core.high_delivered), core.old_high)
    while core.high_delivered < contiguous:
        message = core.window.get(core.high_delivered + 1)
        if message is None or (message.guarantee == GUARANTEE_SAFE and core.high_delivered >= core.old_safe_up_to):
            break
        core.high_delivered += 1
        core.upper.packet_delivered(message.sender, message.payload)
        if core.has_left:
            break
    return contiguous


def _deliver_in_transitional_configuration(core: Core, contiguous: int) -> None:
    """Deliver the rest: all up to the first hole, and beyond it what members of the transitional membership sent
    (a message of somebody else might depend on one that is lost)."""
    for seq, message in core.window.held(core.high_delivered, core.old_high):
        if seq <= contiguous or message.system_from in core.deliver_from:
            core.upper.packet_delivered(message.sender, message.payload)
            if core.has_left:
                return
    core.high_delivered = core.old_high


def _switch_windows(core: Core, last_recovered: int) -> None:
    core.window = core.recovery_window
    core.recovery_window = Window()
    core.recovery_queue.clear()
    core.recovered.clear()
    core.window.release(last_recovered)
    core.high_delivered = last_recovered
    core.last_aru = core.safe_up_to = core.old_safe_up_to = 0
    core.set_retrans_flg = False
    core.proc = dict.fromkeys(core.new_memb)
    core.failed = {}
    core.leavers = set()
    core.crashed = set()
    core.received_flg = True
    core.over = core.old_ring, core.now + core.parameters.join_timeout_s
    core.old_ring = core.ring
    core.miss_counts.clear()
    core.unserved = {}
    core.calm_visits = 0
