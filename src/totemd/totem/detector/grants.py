"""Keeps a node's vote from counting in two rings at once, and tells votequorum whose votes count.

lease.py defines the quorum lease, or grant, and has the safety argument.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.detector.timing import Timing
from totemd.totem.membership.state import State

PAUSE_EXCHANGE_S: Final = 1.0
"""Seconds for which the members exchange heartbeats after one of them announces `totemctl node pause`.

These heartbeats let the pausing node keep counting the others' quorum votes until its pause ends.
"""
# The quorum leases were extended for the pause. These heartbeats tell peers to restore the normal duration.
SHORTEN_HEARTBEATS: Final = 3
"""Number of heartbeats in which a node tells its peers that it has resumed early from `totemctl node pause`."""


def assume_previous_grants(core: Core, bound_s: float) -> None:
    """At startup, withhold this node's vote for about `bound_s` seconds from any incomplete ring.

    A configured node that is absent from the ring may not have noticed the restart, and may still count this node's
    vote in the old ring. Withholding the vote keeps it from counting in two rings at once.
    """
    # `bound_s` is the longest failure timeout in use before the restart, plus the length of any planned pause.
    # The restart has lost the record of which nodes were really granted a quorum lease.
    listed = core.detector.voting.votes()
    until = core.now + Timing(bound_s, len(listed)).lease_s
    core.detector.lease.restarted(listed.keys(), until, core.membership.ring.seq)


def report(core: Core) -> None:
    """Tell votequorum which members' votes count towards quorum now, and schedule the next check."""
    detector, lease, membership, now = core.detector, core.detector.lease, core.membership, core.now
    counted: frozenset[NodeId] | None = None
    detector.lease_deadline = inf
    if lease.members:
        for nodeid in membership.failed:
            # This node's join releases a failed member from its grant, but not a member that has left or crashed: see
            # `gather.note_release`.
            if nodeid not in membership.leavers and nodeid not in membership.crashed:
                lease.renounce(nodeid)
        granted = lease.granted(now)
        if core.me in lease.withheld and detector.is_majority(granted):
            lease.release_outsiders()
            granted = lease.granted(now)
        counted = None if len(granted) == len(lease.members) else frozenset(granted)
        changes = [*lease.held_until().values(), lease.owes(lease.members)]
        detector.lease_deadline = min([at for at in changes if at > now], default=inf)
        detector.deadline = min(detector.deadline, detector.lease_deadline)
    if counted != detector.counted:
        detector.counted = counted
        had_quorum = detector.voting.claims_quorum()
        detector.voting.count_only(counted, () if lease.forfeited else lease.withheld)
        _review_messages(core, had_quorum=had_quorum)
    if counted is None:
        return
    detector.wake(now)
    forming = membership.state is not State.OPERATIONAL
    if forming and not lease.forfeited and not detector.voting.claims_quorum():
        lease.forfeit()


def _review_messages(core: Core, *, had_quorum: bool) -> None:
    """Keep messages from libcpg clients while only the lease denies the ring its quorum ([SEQ-37]).

    corosync never delivers a message without quorum in a ring that has the votes. To the ring they are simply lost.
    """
    detector = core.detector
    if detector.counted is None or detector.voting.claims_quorum():
        detector.takes_no_messages_until = -inf
        return
    if had_quorum and core.keeps_corosync_order and not core.ordering.waiting_trans_ack:
        # The limit keeps a ring going that lacks quorum for another reason too, such as a lost quorum device.
        detector.takes_no_messages_until = core.now + detector.timing.lease_s


def may_grant(core: Core, holder: NodeId) -> bool:
    """Return whether this node may renew the quorum lease of member `holder`.

    A member that this node considers failed gets no renewal.
    """
    membership = core.membership
    return holder in membership.proc and holder not in membership.failed


def length_s(core: Core, holder: NodeId, asked_at: float) -> float:
    """Return the duration, in seconds, of the quorum lease to give to member `holder`.

    The duration runs from `asked_at`, the time at which `holder` requested the lease.
    """
    # The lease is extended to cover an announced pause of `holder`. It also covers a pause of this node
    # if quorum needs this node's vote. It never exceeds the maximum recorded on disk, because a restarted daemon waits
    # only that long for its old leases to expire.
    detector = core.detector
    if not detector.pauses:
        return detector.timing.lease_s
    until = detector.pauses.get(holder, 0.0)
    if not detector.voting.suffice([nodeid for nodeid in core.membership.memb if nodeid != core.me]):
        until = max(until, detector.pauses.get(core.me, 0.0))
    pause_s = min(until - asked_at, detector.stored_bound_s - detector.timing.timeout_s)
    return detector.timing.lease_s + max(0.0, pause_s)


def release(core: Core, holder: NodeId, ring_seq: int, *, gone: bool = False) -> None:
    """Record that node `holder` gave up its quorum lease early, in ring number `ring_seq`.

    `gone` means that `holder` has left or crashed.
    """
    # Nothing is released if this node has granted `holder` a quorum lease in a newer ring.
    detector = core.detector
    released = detector.lease.release(holder, ring_seq)
    # The departure is reported to other nodes, so it must not come from an earlier incarnation's leave.
    if released and gone and holder in core.membership.memb and ring_seq >= detector.ring.seq:
        detector.gone.add(holder)


def waits_until(core: Core, candidates: Collection[NodeId]) -> float:
    """Return the time until which this node delays forming a ring of `candidates`, or -inf for no delay."""
    # A quorate node first waits until the quorum leases that it granted to the nodes left out have expired. The wait is
    # not needed for safety. It avoids a brief loss of quorum in the new ring, and lets the other side notice the
    # partition first.
    detector = core.detector
    # For the same reason it waits for a witness's vote, while the grants of the nodes left out last.
    until = detector.voting.seek_vote(candidates)
    if until > core.now and detector.voting.claims_quorum():
        return until
    until = detector.lease.owes(candidates)
    if until <= core.now or not detector.voting.claims_quorum():
        return -inf
    members = [nodeid for nodeid in core.membership.memb if nodeid in candidates]
    return until if detector.is_majority(candidates) or detector.voting.suffice(members) else -inf


def is_covered(core: Core, bound_s: float) -> bool:
    """Return whether this node can safely give out quorum leases that last about `bound_s` seconds.

    After a crash, the daemon must wait for its old leases to expire, so it needs to know their length. A length above
    the configured failure timeout is therefore safe only once it is saved on disk.

    When returning False, also start saving `bound_s`.
    """
    # `bound_s` is the failure timeout plus any planned pause (`totemctl node pause`).
    # A timeout that was raised since the start may be in no file: a node applies a change that it cannot store.
    detector = core.detector
    if bound_s > max(detector.stored_bound_s, detector.least_timeout_s):
        detector.voting.store_bound(bound_s)
    return bound_s <= max(detector.stored_bound_s, detector.least_timeout_s)


def needed_bound_s(core: Core) -> float:
    """Return the length in seconds of this node's longest quorum lease, without the margin for renewal.

    The result is saved on disk, so that a restarted daemon knows how long to wait for its old leases to expire.
    """
    # The value is a failure timeout plus any planned pause, in seconds. It must cover both existing leases and new
    # ones.
    detector = core.detector
    timing = detector.timing
    pause_s = max(0.0, max(detector.pauses.values(), default=0.0) - core.now)
    outstanding_s = detector.lease.owes(()) - core.now - (timing.lease_s - timing.timeout_s)
    is_forming = core.membership.state is not State.OPERATIONAL
    coming_s = max(core.membership.recovery.timeouts if is_forming else detector.timeouts.values(), default=0.0)
    promised_s = detector.agreement.promised_s
    return max(core.parameters.silence_s, coming_s, promised_s, timing.timeout_s + pause_s, outstanding_s)


def bound_stored(core: Core, seconds: float) -> None:
    """Record that `seconds`, a new upper bound on the length of quorum leases, has been saved to disk.

    A restarted daemon reads the bound to know how long to wait for its old leases to expire.

    The bound is the failure timeout plus any planned pause (`totemctl node pause`); it excludes the renewal margin.
    """
    core.detector.stored_bound_s = seconds
    if core.detector.pauses:
        _exchange_longer_grants(core)


def pause_announced(core: Core, nodeid: NodeId, seconds: float, *, hold: bool) -> None:
    """Record a member's pause. The ring waits only while a paused member has asked for that, or is needed."""
    detector = core.detector
    detector.announced[nodeid] = core.now + seconds, hold
    left = {each: left_s for each, left_s in detector.paused(core.now).items() if each in core.membership.memb}
    left[nodeid] = seconds
    wait_s = 0.0
    for each, left_s in left.items():
        if detector.announced[each][1] or not detector.voting.can_spare([one for one in left if left[one] >= left_s]):
            wait_s = max(wait_s, left_s)
    for each, left_s in left.items():
        if each == nodeid or not detector.announced[each][1]:
            expect_pause(core, each, min(left_s, wait_s))


def expect_pause(core: Core, nodeid: NodeId, seconds: float) -> None:
    """Do not declare member `nodeid` failed during its announced pause (`totemctl node pause`) of up to `seconds`."""
    detector = core.detector
    if core.now + seconds < detector.pauses.get(nodeid, -inf):
        detector.shorten_until = core.now + SHORTEN_HEARTBEATS * detector.timing.interval_s
    detector.pauses[nodeid] = core.now + seconds
    detector.pause_granted_at = inf
    if detector.guards:
        _exchange_longer_grants(core)


def _exchange_longer_grants(core: Core) -> None:
    detector = core.detector
    if is_covered(core, detector.timing.timeout_s + max(detector.pauses.values()) - core.now):
        detector.pause_granted_at = min(detector.pause_granted_at, core.now)
    detector.measure_until = max(detector.measure_until, max(core.now, detector.shorten_until) + PAUSE_EXCHANGE_S)
    detector.wake(core.now)


def pause_is_granted(core: Core) -> bool:
    """Return whether this node can begin its planned pause (`totemctl node pause`) without causing a loss of quorum."""
    # This node needs a quorum lease from every other member that lasts until the pause ends. Each must also have
    # acknowledged the lease that this node granted for the pause.
    detector = core.detector
    until = detector.pauses.get(core.me, -inf)
    return core.now >= detector.shorten_until and all(
        held_until >= until
        and detector.link(nodeid, core.now).answered_at > detector.pause_granted_at + detector.timing.interval_s
        for nodeid, held_until in detector.lease.held_until().items()
    )
