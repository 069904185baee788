"""Admission control: when a node that was evicted for bad links may rejoin (protocol/, chapter "Quarantine").

After a partition, each side keeps a quarantine record for every node of the other side. The sides merge only when no
node on either side objects.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.detector import evidence
from totemd.totem.detector.blame import Cut, Measurement
from totemd.totem.detector.quarantine import PRESENT_S, Case, Reason
from totemd.wire.heartbeat import OBJECTS, PROBED, REFUSES, WAITING, Condition
from totemd.wire.packets import JOIN_FRESH, JOIN_LEASE, Join

IDLE_S: Final = 1.0
"""Seconds between heartbeats to a node that is being kept out of the ring. They tell it that it must still wait."""

_BROKEN: Final = (Condition.SILENT, Condition.DEAF, Condition.NO_UNICAST)
"""The link conditions under which no ring can work. They keep a node out even if its vote is needed for quorum."""
_NOTHING_ARRIVES: Final = (Reason.SILENT, Reason.CUT)


def is_strict(core: Core) -> bool:
    """Return whether the strict rules for readmitting nodes excluded for network faults apply.

    Under these rules, a node must finish its waiting period and pass a full network test. They apply when the ring has
    quorum and a majority of all votes, and so does not need the node.
    """
    # A ring that needs the quarantined nodes' votes lets them rejoin without a waiting period.
    return core.detector.is_majority(core.membership.memb) and core.detector.voting.claims_quorum()


def is_waiting(core: Core, case: Case) -> bool:
    """Return whether a node that was excluded for network faults must still wait before it tries to rejoin.

    The end of the wait is stored in `case`, the record of the exclusion. The wait is waived if the ring needs more
    votes (see `is_strict`).
    """
    return core.now < case.not_before and is_strict(core)


def is_on_probation(core: Core, nodeid: NodeId, case: Case) -> bool:
    """Return whether the links to the excluded node `nodeid` are being tested to see if it may rejoin the ring.

    This test period is called probation. It applies to nodes that were excluded for network faults. `case` is the
    record of the exclusion.
    """
    # The node must have been heard recently. Each side may make the other wait; the test starts when neither does.
    if not case.is_present(core.now) or is_waiting(core, case):
        return False
    return not is_refused_by(core, nodeid, core.now, WAITING)


def is_refused_by(core: Core, nodeid: NodeId, now: float, flag: int = REFUSES) -> bool:
    """Return whether node `nodeid`, which is in another ring, has recently refused to let this node join that ring.

    `flag` is the kind of refusal to look for in that node's heartbeats.
    """
    return _has_reported(core, nodeid, core.me, now, flag)


def is_kept_out_by_others(core: Core, nodeid: NodeId) -> bool:
    """Return whether any ring member has recently reported, in a heartbeat, that node `nodeid` must stay excluded."""
    return any(_has_reported(core, member, nodeid, core.now, OBJECTS) for member in core.membership.memb)


def _has_reported(core: Core, sender: NodeId, about: NodeId, now: float, flag: int) -> bool:
    link = core.detector.links.get(sender)
    peer_report = None if link is None or now - link.heartbeat_at > 2 * IDLE_S else link.reports.get(about)
    return peer_report is not None and bool(peer_report.flags & flag)


def bars(core: Core, nodeid: NodeId) -> bool:
    """Return whether the local node vetoes the return of node `nodeid`, which was excluded for network faults.

    The veto holds even if all other members accept `nodeid`.
    """
    # The veto lasts while the node's waiting period runs, or while its link to this node is faulty.
    case = core.detector.quarantine.cases.get(nodeid)
    if case is None or case.admitted or core.now < case.passed_until:
        return False
    if is_waiting(core, case):
        return True
    condition = core.detector.link(nodeid, core.now).condition(core.now, core.detector.timing)
    return condition not in (Condition.GOOD, Condition.UNKNOWN) if is_strict(core) else condition in _BROKEN


def objects(core: Core, nodeid: NodeId) -> bool:
    """Return whether this node opposes the return of a node that was removed for network faults.

    This uses only local measurements and timers. `refuses` also considers the other members' objections.
    """
    case = core.detector.quarantine.cases.get(nodeid)
    if case is None or case.admitted or core.now < case.passed_until:
        return False
    return is_strict(core) or bars(core, nodeid)


def refuses(core: Core, nodeid: NodeId) -> bool:
    """Return whether any ring member, including this node, opposes the return of a node removed for network faults."""
    case = core.detector.quarantine.cases.get(nodeid)
    if case is None or case.admitted:
        return False
    if objects(core, nodeid):
        return True
    for member in core.membership.memb:
        report = None if member == core.me else evidence.report_of(core, member, nodeid)
        if report is not None and report.flags & OBJECTS and not _is_left_behind(core, member):
            return True
    return False


def _is_left_behind(core: Core, member: NodeId) -> bool:
    """Return whether this node's next ring will have to exclude `member`, a node of its current ring.

    That happens in two cases:

    - `member` has been removed from the nodelist.
    - The current ring is a minority. This node could reach a majority by joining other nodes, but those nodes refuse to
      share a ring with `member`.
    """
    # The caller ignores such a member's objections to readmitting a node.
    if member in core.membership.barred:
        return True
    if core.detector.is_majority(core.membership.memb):
        return False
    accepting = [
        nodeid
        for nodeid in core.detector.quarantine.cases
        if _has_reported(core, nodeid, member, core.now, REFUSES) and not is_refused_by(core, nodeid, core.now)
    ]
    return core.detector.is_majority({core.me, *accepting})


def ignores(core: Core, sender: NodeId, join: Join | None = None) -> bool:
    """Return whether to ignore a packet from `sender`, because that node is still excluded for network faults.

    If the packet is a join message, pass it as `join`. A join message can end the exclusion.
    """
    detector = core.detector
    case = detector.quarantine.cases.get(sender)
    if case is None or case.admitted:
        return False
    if join is not None and not join.flags & JOIN_LEASE:
        # A node without a failure detector cannot take part in a probation.
        detector.quarantine.close(sender, core.now)
        return False
    if join is not None and join.flags & JOIN_FRESH and case.reason is Reason.SILENT:
        detector.quarantine.forgive(sender, core.now)
        return False
    note_present(core, sender)
    invited = join is not None and core.me in join.proc_list and core.me not in join.failed_list
    if invited and not refuses(core, sender):
        case.admitted = True
    return not case.admitted


def admit(core: Core, nodeid: NodeId) -> bool:
    """Try to admit node `nodeid` to the next ring, and return True on success.

    Only a node that was excluded for network faults can be refused. It is refused while its waiting period runs, or
    while its link to the local node is faulty.
    """
    if bars(core, nodeid):
        return False
    if nodeid in core.detector.quarantine.cases:
        core.detector.quarantine.cases[nodeid].admitted = True
    return True


def note_present(core: Core, nodeid: NodeId) -> None:
    """Record a sign of life from node `nodeid`, if it is being kept out of the ring for network faults.

    This node may have heard from `nodeid` directly, or through another node's report.
    """
    case = core.detector.quarantine.cases.get(nodeid)
    if case is not None:
        case.heard_at = core.now
        core.detector.wake(core.now)


def judge_probations(core: Core, probed: Collection[NodeId]) -> None:
    """Check whether the nodes excluded for network faults have recovered, and mark those that may rejoin.

    A node has recovered once heartbeats have got through in both directions for long enough. `probed` lists the nodes
    whose links are also checked with test packets, which must arrive too.
    """
    detector, now, timing = core.detector, core.now, core.detector.timing
    strict, answer_s = is_strict(core), max(timing.lease_s, timing.responsive_s)
    tested = []
    for nodeid, case in detector.quarantine.cases.items():
        if case.admitted or not is_on_probation(core, nodeid, case):
            case.clean_since = inf
            continue
        tested.append(nodeid)
        link, peer_report = detector.link(nodeid, now), evidence.report_of(core, nodeid, core.me)
        condition = link.condition(now, timing)
        if peer_report is None:
            clean = False
        elif strict:
            # A late daemon calls no path slow, but its ring would stall at this round-trip time all the same.
            is_prompt = link.round_trip_s <= timing.slow_lap_s
            clean = is_prompt and condition is Condition.GOOD and peer_report.condition == Condition.GOOD
        else:
            clean = condition not in _BROKEN and peer_report.condition not in _BROKEN
        case.clean_since = min(case.clean_since, now) if clean else inf
        reached = nodeid not in probed or link.carries(full_size=False)
        if peer_report is not None and clean and reached and link.answered_since(now - answer_s):
            proven = nodeid not in probed or (link.carries(full_size=True) and bool(peer_report.flags & PROBED))
            if not strict or (proven and now - case.clean_since >= case.probation_s(timing)):
                case.passed_until = now + answer_s
    if tested and now >= detector.judge_evidence_at:
        detector.judge_evidence_at = now + timing.timeout_s
        _update_evidence(core, tested)


def _update_evidence(core: Core, tested: list[NodeId]) -> None:
    members, cases = core.membership.memb, core.detector.quarantine.cases
    present = [nodeid for nodeid, case in cases.items() if case.is_present(core.now)]
    measured = evidence.paths(core, [nodeid for nodeid in dict.fromkeys([*members, *present]) if nodeid != core.me])
    links: dict[NodeId, dict[Cut, Measurement]] = {nodeid: {} for nodeid in tested}
    for cut, path in measured.items():
        # A fault between two excluded nodes is no evidence against either, but a good path shows that both run.
        if not path.is_faulty or cut[0] in members or cut[1] in members:
            for end in cut:
                if end in links:
                    links[end][cut] = path
    for nodeid in tested:
        case = cases[nodeid]
        faults, reason = evidence.faults_of(nodeid, links[nodeid]), evidence.reason_for(nodeid, links[nodeid])
        # A node that is intermittently reachable keeps the reason for which it was excluded.
        is_heard = core.now - core.detector.link(nodeid, core.now).heard_at <= PRESENT_S
        if not faults or (reason in _NOTHING_ARRIVES and case.reason not in _NOTHING_ARRIVES and is_heard):
            continue
        keeps = reason is Reason.SILENT or case.reason is Reason.FLAPPING
        take_evidence(core, case, case.reason if keeps else reason, faults)


def take_evidence(core: Core, case: Case, reason: Reason, faults: dict[Cut, Measurement]) -> None:
    """Record why a node is excluded from the ring: store `reason` and the measured `faults` in its `case`.

    Log a warning for each network path that is newly found to lose all packets.
    """
    known = case.cuts
    case.reason, case.evidence = reason, faults
    for speaker, listener in sorted(case.cuts - known):
        core.log("warning", f"node {listener} does not hear node {speaker}")


def ready_to_return(core: Core) -> list[NodeId]:
    """Return the ids of the nodes that are ready to rejoin the ring after being removed for network faults.

    As a side effect, mark those nodes as admitted.
    """
    # A node qualifies when it has passed its link test and no node objects. It waits briefly for other nodes that are
    # about to pass, so that they all rejoin in one membership change.
    now, timing, cases = core.now, core.detector.timing, core.detector.quarantine.cases
    ready = [nodeid for nodeid, case in cases.items() if now < case.passed_until and _both_sides_accept(core, nodeid)]
    if not ready:
        return []
    longest_s = max([now - cases[nodeid].clean_since - cases[nodeid].probation_s(timing) for nodeid in ready])
    others = [case for nodeid, case in cases.items() if nodeid not in ready and case.clean_since != inf]
    if others and is_strict(core) and longest_s < timing.late_s:
        return []
    for nodeid in ready:
        cases[nodeid].admitted = True
    return ready


def _both_sides_accept(core: Core, nodeid: NodeId) -> bool:
    peer_report = evidence.report_of(core, nodeid, core.me)
    # A node that is still forming a ring has not yet decided which nodes it excludes.
    if peer_report is None or peer_report.flags & REFUSES or not core.detector.links[nodeid].operational:
        return False
    return not refuses(core, nodeid)
