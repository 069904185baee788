"""Decides when to form a ring without some nodes (protocol/, chapters "Failure detection" and "Quarantine").

The failure detector can reach four verdicts, in any state of the ring:

    isolated  This node hears from too few members to keep quorum, and continues with those that still respond.
    down      No member has heard from a node for the failure timeout plus a margin (`Timing.lease_s`).
    sick      Network measurements show that a node has stalled the ring several times.
    disputed  GATHER cannot reach consensus, because a node from another ring lists some participants as failed.
              Either the accuser or the accused nodes are left out.
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Core
from totemd.totem.detector import blame, evidence
from totemd.totem.detector.lease import DRIFT
from totemd.totem.detector.quarantine import Reason
from totemd.totem.membership import gather
from totemd.totem.membership.state import State
from totemd.totem.ordering import gaps
from totemd.wire import heartbeat as wire
from totemd.wire.heartbeat import Condition

# Blame is assigned at most twice per failure timeout, so one outage shorter than that timeout never evicts a node.
STALLS_BEFORE_EVICTION: Final = 3
"""A node that is still running is removed from the ring once it has been blamed for this many recent stalls."""
MEASURE_TIMEOUTS: Final = 5
"""After a ring stall, keep measuring the network paths to the members for this many times the failure timeout."""
POSTPONE_LEASES: Final = 3
"""Limits how long the failure detector may defer the token and consensus timeouts while it investigates a ring stall.

The limit is totem.token + totem.consensus + this many times `Timing.lease_s`, which is slightly more than the failure
timeout.
"""


def _contact_deadlines(core: Core) -> dict[NodeId, float]:
    """Return a deadline for each other live member, by node id.

    A member counts as unreachable if nothing is heard from it by its deadline.
    """
    # That is one lease length after this node sent the last heartbeat that the member answered, whether or not its vote
    # counts. It is never before the member's quorum lease expires.
    detector = core.detector
    length_s = detector.timing.lease_s * (1 - DRIFT)
    return {
        nodeid: max(until, detector.link(nodeid, core.now).answered_at + length_s)
        for nodeid, until in detector.lease.held_until().items()
        if nodeid not in core.membership.failed
    }


def loses_quorum_by(core: Core, time: float) -> bool:
    """Return whether this node would lose quorum by `time` if it heard nothing more from the other members.

    Always False if the whole ring has too few votes for quorum anyway.
    """
    contacts = _contact_deadlines(core)
    left = [nodeid for nodeid, until in contacts.items() if until > time]
    voting = core.detector.voting
    return len(left) < len(contacts) and not voting.suffice([core.me, *left]) and voting.suffice(core.membership.memb)


def judge(core: Core, peers: list[NodeId], *, late: bool) -> float:
    """Evict peers that are down, are unreachable or keep stalling the ring. Return the time of the next check.

    `late` says whether the token is overdue. If it is not, only check whether this node is isolated.
    """
    detector, now = core.detector, core.now
    answering = evidence.responsive(core, peers)
    lost = [nodeid for nodeid in peers if nodeid not in answering]
    if lost and loses_quorum_by(core, now):
        core.log(
            "warning",
            f"this node is isolated: it has lost quorum because node {_listed(lost)} did not answer in time"
            + ("; this daemon is short of CPU time" if detector.timing.is_late else ""),
        )
        gather.give_up(core, Cause(CauseKind.ISOLATED, tuple(lost)), unilateral=True)
        return inf
    again = min([until for until in _contact_deadlines(core).values() if until > now], default=inf)
    if not late:
        return again
    _prepare_isolation(core, peers)
    silent = [nodeid for nodeid in peers if evidence.is_silent_to_all(core, nodeid, peers)]
    down_at = {nodeid: _down_at(core, nodeid, answering) for nodeid in silent}
    down = [nodeid for nodeid in silent if down_at[nodeid] <= now]
    if down:
        core.log(
            "warning",
            f"node {_listed(down)} is down: no member has heard from it, "
            f"and the ring has been stalled for {now - detector.progress_at:.1f} s",
        )
        give_up(core, Cause(CauseKind.SILENT, tuple(down)))
        return now
    if detector.voting.holds_witness() and _evict_unresponsive(
        core, [nodeid for nodeid in lost if nodeid not in silent]
    ):
        return now
    if core.membership.state is State.GATHER and _settle_dispute(core, peers, answering):
        return now
    if silent:
        detector.suspects = silent
    timing = detector.timing
    # A late daemon has an explanation for the stall, and more heartbeats after its end would cause the next.
    if now >= detector.progress_at + timing.stall_s and not timing.is_late:
        detector.measure_until = now + MEASURE_TIMEOUTS * timing.timeout_s
    # An outage counts against a node only if it outlasts the failure timeout.
    first_at = detector.progress_at + (timing.timeout_s + timing.interval_s / 2 if silent else timing.stall_s)
    if not silent:
        first_at = max(first_at, detector.explained_until)
    if now >= max(first_at, detector.assessed_at + timing.timeout_s / 2):
        detector.assessed_at = now
        _assess(core, peers, silent)
    return min(again, max(first_at, detector.assessed_at + timing.timeout_s / 2), *down_at.values())


def _prepare_isolation(core: Core, peers: list[NodeId]) -> None:
    """If a long stall has left this node with too few members for quorum, get the messages that these have."""
    detector = core.detector
    since = core.now - detector.timing.timeout_s / 2
    if core.membership.state is not State.OPERATIONAL or detector.progress_at > since:
        return
    heard = [nodeid for nodeid in peers if detector.link(nodeid, core.now).heard_at > since]
    if detector.voting.claims_quorum() and not detector.voting.suffice([core.me, *heard]):
        gaps.catch_up(core, heard)


def give_up(core: Core, cause: Cause) -> None:
    """Declare the nodes in `cause` failed, and start forming a ring without them."""
    rest = [nodeid for nodeid in evidence.peers(core) if nodeid not in cause.nodes]
    # If the remaining responsive nodes are no majority, the joins mark the decision as one that peers may overrule.
    backed = core.detector.is_majority([core.me, *evidence.responsive(core, rest)])
    gather.give_up(core, cause, unilateral=core.detector.enabled and not backed)


def _evict_unresponsive(core: Core, nodes: list[NodeId]) -> bool:
    """Form a new ring without those of `nodes` that have stopped answering this node.

    Return whether any node was evicted.
    """
    # A node qualifies once it has answered nothing for the length of a quorum lease.
    # The holder of a witness's vote never finds itself isolated, and no third member can confirm a one-way link.
    contacts = _contact_deadlines(core)
    deaf = [n for n in nodes if contacts.get(n, inf) <= core.now and not evidence.gets_long_timeout(core, n)]
    if deaf:
        core.log("warning", f"node {_listed(deaf)} is running but does not answer this node; continuing without it")
        give_up(core, Cause(CauseKind.NO_ANSWER, tuple(deaf)))
    return bool(deaf)


def _down_at(core: Core, nodeid: NodeId, witnesses: Collection[NodeId]) -> float:
    """Return the earliest time at which the unresponsive node `nodeid` may be declared failed.

    `witnesses` are the peers that still respond. The result is inf until they all report that they cannot hear `nodeid`
    either.
    """
    detector, timing = core.detector, core.detector.timing
    reports = [evidence.report_of(core, witness, nodeid) for witness in witnesses if witness != nodeid]
    if any(report is None or report.condition != Condition.SILENT for report in reports):
        return inf
    if core.membership.fresh and not all(detector.link(witness, core.now).fresh for witness in witnesses):
        # A node that has just started knows neither the ring's failure timeout nor its announced pauses.
        return inf
    heard_at = detector.link(nodeid, core.now).heard_at
    at = max(detector.lease.promised_until(nodeid), max(heard_at, detector.pauses.get(nodeid, -inf)) + timing.lease_s)
    hinted = any(report is not None and report.flags & wire.HOST_ANSWERS for report in reports)
    if hinted or evidence.gets_long_timeout(core, nodeid):
        at = max(at, max(heard_at, detector.visited_at) + _stalled_daemon_s(core))
    return at


def _settle_dispute(core: Core, peers: list[NodeId], answering: list[NodeId]) -> bool:
    """Handle a join message in which a node from another ring lists some of this node's `peers` as failed.

    Such a join blocks consensus in GATHER, so either the sender or the accused nodes are left out of the next ring.
    Members of the current ring are always kept. Between two non-members, the one with better connectivity is kept.

    `answering` are the peers that still respond to this node; only they can be preferred to the sender. Return whether
    any node was left out.
    """
    # Members of this node's ring are never dropped. Plain Totem ignores such claims by non-members, and would wait for
    # the consensus timeout.
    membership = core.membership
    for accuser, join in membership.latest_joins.items():
        if accuser in membership.memb or accuser not in peers:
            continue
        accused = [nodeid for nodeid in peers if nodeid in join.failed_list]
        outsiders = tuple([nodeid for nodeid in accused if nodeid not in membership.memb])
        if any(nodeid in answering and _prefers_accused(core, nodeid, accuser, peers) for nodeid in accused):
            cause = Cause(CauseKind.NO_ANSWER, (accuser,))
        elif outsiders:
            cause = Cause(CauseKind.MEMBER_LOST_NODES, outsiders, (accuser,))
        else:
            continue
        core.log(
            "notice",
            f"node {accuser} has declared node {_listed(accused)} failed, so they cannot share a ring; "
            f"this node has to choose between them, and continues without node {_listed(cause.nodes)}",
        )
        gather.give_up(core, cause, unilateral=False)
        return True
    return False


def _prefers_accused(core: Core, accused: NodeId, accuser: NodeId, peers: list[NodeId]) -> bool:
    """Return whether to keep node `accused` rather than node `accuser`, whose join message lists it as failed.

    `accused` is kept if it is already in this node's ring, or has the better network connectivity.
    """
    if accused in core.membership.memb:
        return True
    votes = _votes(core, peers)
    return blame.worse_end((accuser, accused), set(votes), votes, evidence.paths(core, peers)) == accuser


def _votes(core: Core, peers: list[NodeId]) -> dict[NodeId, int]:
    configured = core.detector.voting.votes()
    return {nodeid: configured.get(nodeid, 0) for nodeid in (core.me, *peers)}


def _stalled_daemon_s(core: Core) -> float:
    return core.parameters.token_timeout_s + core.parameters.consensus_timeout_s


def _assess(core: Core, peers: list[NodeId], silent: list[NodeId]) -> None:
    """Find the nodes that are stalling the ring, and evict those that have stalled it repeatedly.

    The `silent` peers, which no member can hear, are blamed if there are any. Otherwise, each faulty link that the ring
    depends on is blamed on the end with the worse connectivity.
    """
    detector, now, timing = core.detector, core.now, core.detector.timing
    measured = {} if silent else evidence.paths(core, peers)
    culprits = silent or blame.culprits(_votes(core, peers), measured)
    rest = [nodeid for nodeid in gather.candidates(core) if nodeid not in culprits]
    # A sick node whose vote is needed stays, unless no ring can work with it at all. If most nodes appear sick, they
    # share a cause such as overload, and evicting them does not help.
    hopeless = len(culprits) == 1 and evidence.reason_for(culprits[0], measured) is Reason.UNICAST
    is_needed = detector.is_majority([*rest, *culprits]) and not hopeless
    if not detector.is_majority(rest) and (is_needed or len(culprits) > len(rest)):
        detector.suspects = silent
        return
    # A node that cannot hear a peer lacks that peer's report, and leaves the verdict to nodes that have it.
    unheard = [nodeid for nodeid in peers if detector.link(nodeid, now).is_silent(now, timing)]
    detector.suspects = culprits or (unheard if len(unheard) < len(peers) else [])
    sick = [
        nodeid for nodeid in culprits if _count_stall(core, nodeid, is_silent=bool(silent)) >= STALLS_BEFORE_EVICTION
    ]
    # Nodes without a faulty link receive all reports, so they make the decision if there are any such nodes.
    involved = {nodeid for cut, path in measured.items() if path.is_faulty for nodeid in cut}
    if sick and core.me in rest and (core.me not in involved or involved.issuperset(rest)):
        reasons = ", ".join([evidence.explained(core, n, evidence.reason_for(n, measured)).value for n in sick])
        core.log("warning", f"node {_listed(sick)} keeps stalling the ring ({reasons}); continuing without it")
        give_up(core, Cause(CauseKind.SICK, tuple(sick)))


def _count_stall(core: Core, nodeid: NodeId, *, is_silent: bool) -> int:
    """Record that node `nodeid` has held up the ring, and return how often it has done so recently.

    `is_silent` says that the node has stopped responding. Repeated calls during one such outage count only once. If the
    node has announced a pause with `totemctl node pause`, record nothing and return 0.
    """
    detector, now = core.detector, core.now
    marks = detector.marks[nodeid] = detector.recent_marks(nodeid, now)
    if now < detector.pauses.get(nodeid, -inf) or (is_silent and nodeid in detector.paused(now)):
        return 0
    heard_at = max(detector.link(nodeid, now).heard_at, detector.visited_at)
    if not (is_silent and marks and marks[-1][0] > heard_at):
        marks.append((now, is_silent))
    return len(marks)


def postpones(core: Core) -> bool:
    """Return whether to postpone the token and consensus timeouts, so the failure detector can diagnose a stall."""
    detector = core.detector
    if not detector.enabled:
        return False
    is_early = core.now < detector.progress_at + detector.timing.lease_s or core.now < detector.judge_after
    waits = core.membership.waiting or core.now - core.membership.waited_at < detector.timing.lease_s
    since = max(detector.progress_at, max(detector.pauses.values(), default=-inf))
    postpone_until = since + _stalled_daemon_s(core) + POSTPONE_LEASES * detector.timing.lease_s
    return is_early or waits or _awaits_longer_grants(core) or (bool(detector.suspects) and core.now < postpone_until)


def _awaits_longer_grants(core: Core) -> bool:
    """Return whether a member does not answer while grants from before the timeout was lowered may last."""
    # Giving it up would end its grant to this node long before this node's vote is free, and a witness's with it.
    if core.now >= core.detector.agreement.longer_until:
        return False
    members = [nodeid for nodeid in evidence.peers(core) if nodeid in core.membership.memb]
    return evidence.responsive(core, members) != members


def blames_another(core: Core) -> bool:
    """Return whether another node may be to blame for the messages that this node has failed to receive.

    If so, this node postpones leaving the ring with "FAILED TO RECEIVE", so the failure detector can find the cause.
    """
    # With a long failure timeout, `fail_recv_const` would otherwise expire before the failure detector finds the cause.
    detector = core.detector
    measuring = detector.guards and core.now < detector.progress_at + POSTPONE_LEASES * detector.timing.lease_s
    return (measuring or postpones(core)) and core.me not in detector.suspects


def _listed(nodes: Collection[NodeId]) -> str:
    return ", ".join(map(str, nodes))
