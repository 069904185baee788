"""Updates the failure detector at each stage of forming a new ring (protocol/, chapter "Failure detection")."""

from collections.abc import Mapping
from math import inf

from totemd.ids import NodeId
from totemd.totem.causes import Departure
from totemd.totem.core import Core
from totemd.totem.detector import admission, evidence, grants, timeout_change
from totemd.totem.detector.blame import Cut, Measurement
from totemd.totem.detector.quarantine import Reason
from totemd.totem.detector.timing import Timing
from totemd.totem.effects import ProbeHosts
from totemd.totem.membership.state import State
from totemd.wire.packets import JOIN_FRESH, JOIN_LEASE, Join


def node_starts(core: Core) -> None:
    """Set the failure detector's timing at startup, when this node is alone and knows only its own corosync.conf."""
    detector = core.detector
    detector.use_timing(detector.timing.timeout_s, 1, len(detector.voting.votes()))


def gather_begins(core: Core) -> None:
    """On entering GATHER, start the failure detector's timer, to detect a stall while the new ring forms."""
    detector = core.detector
    if core.membership.state is State.OPERATIONAL and _has_failed_silently(core):
        # Searching all paths for another cause would only take time from the new ring.
        detector.explained_until = core.now + detector.timing.timeout_s / 2
    if detector.enabled and not detector.guards and core.membership.state is State.OPERATIONAL:
        # A node that is alone has no token to show progress.
        detector.progress_at = core.now
        detector.deadline = min(detector.deadline, core.now + detector.timing.late_s)


def _has_failed_silently(core: Core) -> bool:
    """Return whether the stall has suspects, and all of them are silent and have been declared failed."""
    detector = core.detector
    return bool(detector.suspects) and all(
        nodeid in core.membership.failed and detector.link(nodeid, core.now).is_silent(core.now, detector.timing)
        for nodeid in detector.suspects
    )


def join_received(core: Core, join: Join) -> None:
    """Record from a join message whether its sender is newly started, and whether it runs a failure detector."""
    detector = core.detector
    if join.system_from != core.me:
        detector.link(join.system_from, core.now).fresh = bool(join.flags & JOIN_FRESH)
    if not join.flags & JOIN_LEASE and not detector.guards:
        # This node has no ring to protect, and the next ring will use only the token and consensus timeouts.
        detector.enabled = False


def recovery_begins(core: Core) -> None:
    """Make the new ring's token renew quorum leases, in place of the old ring's. Called on entering RECOVERY.

    A quorum lease lets one node count another's vote for a limited time. Leases are used only if all members run
    totemd's failure detector.
    """
    membership = core.membership
    members = membership.new_memb if membership.recovery.timeouts else ()
    timing = Timing(max(membership.recovery.timeouts, default=0.0), len(members))
    core.detector.agreement.begin_ring()
    core.detector.lease.token_begins(members, membership.ring.seq, timing.lease_s)


def exclude_failed(core: Core) -> dict[NodeId, Departure]:
    """Quarantine failed nodes at a membership change, so that they cannot rejoin for a while.

    A failed node is quarantined if it stalled the old ring, or if another member has already quarantined it. Return a
    map from node id to the reason to report for that node's departure.
    """
    membership, detector, now = core.membership, core.detector, core.now
    quarantine = detector.quarantine
    departures = {nodeid: detector.hosts.departure(nodeid) for nodeid in membership.memb}
    departed = membership.leavers | membership.crashed | detector.gone
    # A member that was dropped without a stall has done no harm, and may return immediately. A refused outside node
    # needs a case here too, or its next packet would start another gather.
    stalled = detector.enabled and now - detector.progress_at > detector.timing.stall_s
    accused = [
        nodeid
        for nodeid in membership.failed
        if (stalled or _has_done_harm(core, nodeid))
        and nodeid not in departed
        and nodeid not in membership.without_lease
        and (nodeid not in quarantine.cases or quarantine.cases[nodeid].admitted)
    ]
    if accused and membership.recovery.timeouts:
        measured = evidence.paths(core, [nodeid for nodeid in membership.proc if nodeid != core.me], accused)
        reasons = {nodeid: _start_quarantine(core, nodeid, measured) for nodeid in accused}
        for nodeid, reason in reasons.items():
            if reason is not Reason.SILENT:
                departures[nodeid] = Departure.CUT_OFF if reason is Reason.CUT else Departure.QUARANTINED
        if set(reasons.values()) == {Reason.SILENT} and not detector.pauses:
            # The cause of the stall is known. More heartbeats would only compete with the new ring's synchronization.
            detector.measure_until = detector.answer_until = -inf
    listed = detector.voting.votes()
    for nodeid, case in list(quarantine.cases.items()):
        if nodeid in membership.new_memb or nodeid not in listed or not membership.recovery.timeouts:
            quarantine.close(nodeid, now)
        elif case.admitted:
            case.repeat_probation()
    return departures


def _has_done_harm(core: Core, nodeid: NodeId) -> bool:
    """Return whether there is evidence against a failed node, although the ring is not stalled now."""
    detector = core.detector
    if detector.recent_marks(nodeid, core.now) or admission.is_kept_out_by_others(core, nodeid):
        return True
    if not detector.active or nodeid == core.me:
        return False
    # Another member may have seen the stalls, while the token made just enough progress here.
    measured = evidence.paths(core, [each for each in core.membership.proc if each != core.me], [nodeid])
    return evidence.reason_for(nodeid, measured) not in (Reason.SILENT, Reason.CUT)


def _start_quarantine(core: Core, nodeid: NodeId, measured: Mapping[Cut, Measurement]) -> Reason:
    """Keep a removed node from rejoining until its network works, so that it cannot disrupt the ring again.

    Return the kind of fault, such as a cut or flapping link. The fault is diagnosed from `measured`, the measurements
    of the network paths between the nodes.
    """
    detector, ring = core.detector, core.membership.new_memb
    # A fault between two excluded nodes is no evidence against either.
    links = {cut: path for cut, path in measured.items() if nodeid in cut and (cut[0] in ring or cut[1] in ring)}
    marks = detector.recent_marks(nodeid, core.now)
    reason = evidence.reason_for(nodeid, links)
    is_excused = reason is Reason.SILENT and nodeid in detector.paused(core.now)
    if not is_excused and reason in (Reason.SILENT, Reason.CUT) and sum([was_silent for _, was_silent in marks]) > 1:
        reason = Reason.FLAPPING
    case = detector.quarantine.exclude(nodeid, reason, core.now)
    admission.take_evidence(core, case, reason, evidence.faults_of(nodeid, links))
    # The eviction counts against the node, and lengthens its quarantines, only if there is evidence of the fault and
    # the remaining nodes are a majority. A ring without quorum tries a node again before its wait is over, several
    # times a second. That is still the same fault.
    if (case.evidence or marks) and not is_excused and detector.is_majority(ring) and core.now >= case.not_before:
        detector.quarantine.strike(nodeid, core.now, detector.timing)
    return reason


def ring_installed(core: Core) -> None:
    """Update the failure detector with the members and the failure timeout of a newly installed ring."""
    membership, detector, now = core.membership, core.detector, core.now
    members = membership.memb if membership.recovery.timeouts else ()
    detector.ring = membership.ring
    detector.timeouts = dict(zip(members, membership.recovery.timeouts, strict=True))
    listed = detector.voting.votes()
    timeout_s = max(membership.recovery.timeouts, default=core.parameters.silence_s)
    detector.use_timing(timeout_s, len(membership.memb), len(listed))
    timeout_change.promise(core, timeout_change.target_s(core))
    detector.enabled = bool(members)
    detector.guards = len(members) > 1
    detector.takes_no_messages_until = -inf
    detector.lease.install(members, membership.ring.seq, membership.trans, membership.recovery.withheld)
    detector.pauses = {nodeid: until for nodeid, until in detector.pauses.items() if nodeid in members and until > now}
    # A pause ends with its node's return. That node itself sees the majority leave or arrive.
    back = [nodeid for nodeid in membership.memb if nodeid not in membership.trans]
    if not detector.is_majority(membership.trans):
        back.append(core.me)
    detector.announced = {nodeid: detector.announced[nodeid] for nodeid in detector.paused(now) if nodeid not in back}
    detector.marks = {nodeid: marks for nodeid, marks in detector.marks.items() if nodeid in membership.trans}
    detector.gone, detector.suspects, detector.renounced = set(), [], False
    detector.links = {nodeid: link for nodeid, link in detector.links.items() if nodeid in listed}
    detector.progress_at, detector.token_seq = now, 0
    if not detector.active:
        detector.deadline = now + detector.timing.late_s if detector.guards else inf
    detector.hosts.begin_ring(membership.trans, len(membership.memb), now, core.budget, survey=detector.guards)
    detector.roll_call.begin(membership.memb, now)
    for nodeid, left_s in detector.paused(now).items():
        if nodeid in members and not detector.announced[nodeid][1]:
            # The new ring may need a member that the last one could spare.
            grants.pause_announced(core, nodeid, left_s, hold=False)
    # Force a report: the same set of votes can mean something else in another ring.
    detector.counted = frozenset([0])
    grants.report(core)
    for nodeid, case in detector.quarantine.cases.items():
        if case.since == now and admission.is_waiting(core, case):
            wait_s, reason = case.not_before - now, evidence.explained(core, nodeid, case.reason)
            core.log("warning", f"node {nodeid} is quarantined ({reason.value}) for at least {wait_s:.0f} s")


def survey_hosts(core: Core) -> None:
    """Ping the other members' hosts while the ring is healthy, to learn which hosts normally answer pings."""
    # Each node starts with its successor, so that the nodes ping different hosts.
    members = core.membership.memb
    others = [nodeid for nodeid in members if nodeid > core.me] + [nodeid for nodeid in members if nodeid < core.me]
    hosts = core.detector.hosts.survey(others, core.now, core.budget)
    if hosts:
        core.emit(ProbeHosts(hosts))
