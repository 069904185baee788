"""Installing a ring: old messages, the two memberships, OPERATIONAL (protocol/, chapter "Recovery")."""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.api import MembershipKind, RingMembership
from totemd.totem.causes import Departure, describe
from totemd.totem.core import Core, State
from totemd.totem.detector import suspicion
from totemd.totem.membership import stored_number
from totemd.totem.ordering import old_ring
from totemd.wire.packets import FEATURE_DIRECT_TOKEN, Sign

_BY_SIGN: Final = {
    Sign.REFUSES: Departure.NO_DAEMON,
    Sign.ANSWERS: Departure.UNRESPONSIVE,
    Sign.SILENT: Departure.MACHINE_SILENT,
    Sign.UNKNOWN: Departure.SILENT,
}


def install_ring(core: Core) -> None:
    """End recovery: deliver, in order, old messages, transitional membership, old messages that only its members
    can vouch for, regular membership."""
    membership, detector = core.membership, core.detector
    membership.consensus = set()
    membership.saved = False
    last_recovered = old_ring.take_over_recovered(core)
    contiguous = old_ring.deliver_in_old_configuration(core)
    if membership.has_left:
        # An old message was the order to stop.
        return
    left = tuple(nodeid for nodeid in membership.memb if nodeid not in membership.trans)
    joined = tuple(nodeid for nodeid in membership.new_memb if nodeid not in membership.trans)
    cause = membership.cause
    departures = {nodeid: _departure(core, nodeid) for nodeid in left}
    reason = describe(cause, joined, departures)
    membership.memb = membership.new_memb
    upper = core.upper
    ways = tuple(departures.values())
    upper.membership_changed(
        RingMembership(MembershipKind.TRANSITIONAL, membership.ring, membership.trans, (), left, reason, cause, ways)
    )
    core.ordering.await_synchronization()
    detector.alone_deadline = inf
    membership.untold = {}
    membership.attempts_lost = 0
    detector.stood_still = detector.has_slept = False
    core.reach(None)
    old_ring.deliver_in_transitional_configuration(core, contiguous)
    if membership.has_left:
        return
    upper.switch_reassembly()
    _switch_windows(core, last_recovered)
    membership.change_state(State.OPERATIONAL)
    membership.settled = len(membership.memb) == 1
    core.lending.reset(in_ring=membership.all_announced(FEATURE_DIRECT_TOKEN, membership.memb))
    suspicion.begin_ring(core)
    detector.pauses = {
        nodeid: until for nodeid, until in detector.pauses.items() if nodeid in membership.memb and until > core.now
    }
    membership.newcomers = {}
    membership.shown_until = 0.0
    detector.hearing.installed(membership.memb, core.now)
    detector.roll_call.begin(membership.memb, core.now)
    stored_number.renew(core, lost_members=bool(left))
    core.stats.operational_entered += 1
    core.stats.continuous_gather = 0
    core.log("notice", f"ring {membership.ring} formed: members {', '.join(map(str, membership.memb))}; {reason}")
    upper.membership_changed(
        RingMembership(
            MembershipKind.REGULAR,
            membership.ring,
            membership.memb,
            joined,
            (),
            reason,
            cause,
            (),
            membership.largest_part,
        )
    )


def _departure(core: Core, nodeid: NodeId) -> Departure:
    """How a member of the last ring went that is not in this one."""
    if nodeid in core.membership.leavers:
        return Departure.LEFT
    if nodeid in core.membership.crashed:
        return Departure.CRASHED
    if nodeid in core.detector.hearing.left_out:
        return Departure.CUT_OFF
    return _BY_SIGN[core.detector.suspicion.last_sign(nodeid)]


def _switch_windows(core: Core, last_recovered: int) -> None:
    membership = core.membership
    core.ordering.begin_ring(last_recovered)
    membership.recovery_queue.clear()
    membership.recovered.clear()
    membership.set_retrans_flg = False
    membership.proc = dict.fromkeys(membership.new_memb)
    membership.failed = {}
    membership.leavers = set()
    membership.crashed = set()
    membership.received_flg = True
    membership.over = membership.old_ring, core.now + core.parameters.join_timeout_s
    membership.old_ring = membership.ring
