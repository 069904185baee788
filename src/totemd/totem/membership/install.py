"""Installs a new ring, as the last step of recovery (protocol/, chapter "Recovery").

The node delivers the old ring's messages and the configuration changes, and then enters the OPERATIONAL state.
"""

from totemd.totem.api import MembershipKind, RingMembership
from totemd.totem.capabilities import SEQUENCER
from totemd.totem.causes import Departure, describe
from totemd.totem.core import Core
from totemd.totem.detector import rings
from totemd.totem.membership import introductions, stored_number
from totemd.totem.membership.last_will import renew_will
from totemd.totem.membership.state import State
from totemd.totem.ordering import old_ring


def install_ring(core: Core) -> None:
    """End RECOVERY and install the new ring, delivering the following in order.

    1. The old ring's messages that can still be delivered in the old configuration.
    2. The transitional configuration.
    3. The old ring's messages whose guarantees hold only among the transitional members.
    4. The new regular configuration.
    """
    membership = core.membership
    membership.consensus = set()
    membership.saved = False
    last_recovered, pending = old_ring.take_over_recovered(core)
    for own in core.sequencing.term.pending:
        core.ordering.note_ordered(own.outgoing)
    left = tuple(nodeid for nodeid in membership.memb if nodeid not in membership.trans)
    contiguous = old_ring.deliver_in_old_configuration(core, left)
    if membership.has_left:
        # One of the old messages was a shutdown request.
        return
    joined = tuple(nodeid for nodeid in membership.new_memb if nodeid not in membership.trans)
    cause = membership.cause
    by_node = rings.exclude_failed(core)
    by_node.update(dict.fromkeys(membership.crashed, Departure.CRASHED))
    by_node.update(dict.fromkeys(membership.leavers, Departure.LEFT))
    departures = {nodeid: by_node[nodeid] for nodeid in left}
    reason = describe(cause, joined, departures)
    membership.memb = membership.new_memb
    upper = core.upper
    kinds = tuple(departures.values())
    upper.membership_changed(
        RingMembership(MembershipKind.TRANSITIONAL, membership.ring, membership.trans, (), left, reason, cause, kinds)
    )
    core.ordering.await_synchronization()
    old_ring.deliver_in_transitional_configuration(core, contiguous, pending)
    if membership.has_left:
        return
    upper.switch_reassembly()
    core.records.install(introductions.agreed_records(core))
    _switch_windows(core, last_recovered)
    membership.change_state(State.OPERATIONAL)
    membership.settled = len(membership.memb) == 1
    capable = core.records.all_have(SEQUENCER)
    core.sequencing.begin_ring(last_recovered, membership.memb.index(core.me), capable=capable)
    membership.newcomers = {}
    membership.merge_detect_not_before = 0.0
    rings.ring_installed(core)
    stored_number.renew(core, lost_members=bool(left))
    renew_will(core)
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
            membership.recovery.largest_part,
            describe(cause, joined, departures, as_summary=True),
        )
    )


def _switch_windows(core: Core, last_recovered: int) -> None:
    membership = core.membership
    core.ordering.begin_ring(last_recovered)
    membership.recovery.queue.clear()
    membership.recovery.resent.clear()
    membership.recovery.left_behind.clear()
    membership.recovery.set_retrans_flg = False
    membership.proc = dict.fromkeys(membership.new_memb)
    membership.failed = {}
    membership.waiting = membership.unilateral = False
    membership.fresh = membership.fresh and len(membership.new_memb) == 1
    membership.leavers = set()
    membership.diskless_leavers = set()
    membership.crashed = set()
    membership.received_flg = True
    membership.over = membership.old_ring, core.now + core.parameters.join_timeout_s
    membership.old_ring = membership.ring
