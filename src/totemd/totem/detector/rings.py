"""What the detector does when a ring ends, is recovered, and is installed (protocol/, chapter "Failure detection")."""

from math import inf

from totemd.ids import NodeId
from totemd.totem.causes import Departure
from totemd.totem.core import Core, State
from totemd.totem.detector import admission, evidence, grants
from totemd.totem.detector.quarantine import Reason
from totemd.totem.detector.timing import Timing
from totemd.totem.effects import AskMachines


def gather_begins(core: Core) -> None:
    """Start watching the formation of a ring, and stop counting the votes of nodes that are given up."""
    detector = core.detector
    if not detector.lease.members:
        return
    if not detector.guards and core.membership.state is State.OPERATIONAL:
        # A lone node has no token to show progress.
        detector.progress_at = core.now
        detector.deadline = min(detector.deadline, core.now + detector.timing.late_s)


def recovery_begins(core: Core) -> None:
    """Let the new ring's token carry grants, if all its members take part in the lease."""
    membership = core.membership
    members = membership.new_memb if membership.tried_timeouts else ()
    timing = Timing(max(membership.tried_timeouts, default=0.0), len(members))
    core.detector.lease.token_begins(members, membership.ring.seq, timing.lease_s)


def exclude_failed(core: Core) -> dict[NodeId, Departure]:
    """Open a case for every node that was given up for the ring that is being installed. Return how each one went."""
    membership, detector, now = core.membership, core.detector, core.now
    quarantine = detector.quarantine
    failed = [
        nodeid
        for nodeid in membership.failed
        if nodeid not in membership.leavers and nodeid not in membership.crashed and nodeid not in detector.gone
    ]
    ways = {nodeid: detector.hosts.departure(nodeid) for nodeid in membership.memb}
    watched = [nodeid for nodeid in failed if nodeid not in membership.without_lease]
    if watched and membership.tried_timeouts:
        measured = evidence.paths(core, [nodeid for nodeid in membership.proc if nodeid != core.me])
        for nodeid in watched:
            known = quarantine.cases.get(nodeid)
            if known is not None and not known.admitted:
                continue
            reason = evidence.reason_for(nodeid, measured)
            if reason is Reason.SILENT and len(detector.marks.get(nodeid, ())) > 1:
                reason = Reason.FLAPPING
            quarantine.exclude(nodeid, reason, now).evidence = evidence.faults_of(nodeid, measured)
            if detector.is_majority(membership.new_memb):
                quarantine.strike(nodeid, now, detector.timing)
            if reason is not Reason.SILENT:
                ways[nodeid] = Departure.CUT_OFF if reason is Reason.CUT else Departure.QUARANTINED
    listed = detector.voting.votes()
    for nodeid, case in list(quarantine.cases.items()):
        case.admitted = False
        if nodeid in membership.new_memb or nodeid not in listed or not membership.tried_timeouts:
            quarantine.close(nodeid, now)
    return ways


def ring_installed(core: Core) -> None:
    """Take over the members and the failure timeout of a new ring."""
    membership, detector, now = core.membership, core.detector, core.now
    members = membership.memb if membership.tried_timeouts else ()
    detector.ring = membership.ring
    detector.timeouts = dict(zip(members, membership.tried_timeouts, strict=True))
    detector.timing = Timing(max(membership.tried_timeouts, default=core.parameters.silence_s), len(membership.memb))
    detector.guards = len(members) > 1
    detector.lease.install(members, membership.ring.seq, membership.tried_withheld)
    detector.pauses = {nodeid: until for nodeid, until in detector.pauses.items() if nodeid in members and until > now}
    detector.marks = {nodeid: marks for nodeid, marks in detector.marks.items() if nodeid in membership.trans}
    detector.gone, detector.suspects = set(), []
    listed = detector.voting.votes()
    detector.links = {nodeid: link for nodeid, link in detector.links.items() if nodeid in listed}
    detector.progress_at, detector.assess_at = now, inf
    if not detector.active:
        detector.deadline = now + detector.timing.late_s if detector.guards else inf
    detector.hosts.begin_ring(membership.trans, now, survey=detector.guards)
    detector.roll_call.begin(membership.memb, now)
    # The same set can mean something else in another ring.
    detector.counted = frozenset([0])
    grants.report(core)
    for nodeid, case in detector.quarantine.cases.items():
        if case.since == now and admission.is_waiting(core, case):
            wait_s = case.not_before - now
            core.log("warning", f"node {nodeid} is quarantined ({case.reason.value}) for at least {wait_s:.0f} s")


def survey_hosts(core: Core) -> None:
    """Find out which hosts answer while all is well."""
    hosts = core.detector.hosts.survey([nodeid for nodeid in core.membership.memb if nodeid != core.me], core.now)
    if hosts:
        core.emit(AskMachines(hosts))
