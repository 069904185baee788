"""The detector's timer: heartbeats, and the verdicts that follow from them (protocol/, "Failure detection").

While the token shows progress none of this runs. Otherwise there are three verdicts, in any state of the ring:

    isolated  this node's lease has lapsed: it goes on with those that still answer
    down      nobody has heard a node for the length of a lease
    sick      a node has caused several stalls, by the measurements of its links
"""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Core, State
from totemd.totem.detector import admission, blame, evidence, grants, heartbeats
from totemd.totem.detector.lease import DRIFT
from totemd.totem.detector.quarantine import Reason
from totemd.totem.effects import AskMachines
from totemd.totem.membership import gather
from totemd.wire import heartbeat as wire
from totemd.wire.heartbeat import Condition, Heartbeat, Probe
from totemd.wire.packets import encode_probe

MARKS: Final = 3
"""A node is sick when it has been found to cause a stall so many times. They are half a failure timeout apart within
one stall, so a single outage shorter than the failure timeout is never enough."""
MEASURE_TIMEOUTS: Final = 5
"""For so many failure timeouts after a stall, links are measured."""
URGENT_INTERVALS: Final = 3
"""For so many heartbeat intervals before its lease lapses, a node asks four times as often."""
ANSWER_INTERVALS: Final = 3
"""Peers get so many intervals, and two round trips, to answer before anything is concluded from their silence."""


def run(core: Core) -> None:
    """Do what is due, and set the timer again."""
    detector, now, timing = core.detector, core.now, core.detector.timing
    was_stalled = now - detector.deadline > timing.interval_s
    if not detector.active or was_stalled:
        round_trip_s = max([link.round_trip_s for link in detector.links.values()], default=0.0)
        detector.judge_after = now + ANSWER_INTERVALS * timing.interval_s + min(2 * round_trip_s, timing.timeout_s)
    detector.active = True
    detector.deadline = inf
    grants.report(core)
    late = bool(detector.lease.members) and _is_late(core)
    cases = detector.quarantine.cases
    tested = [nodeid for nodeid, case in cases.items() if admission.is_on_probation(core, nodeid, case)]
    asks = late or bool(tested) or detector.counted is not None or now < detector.measure_until or _lease_is_old(core)
    peers = evidence.peers(core)
    measuring = asks or now < detector.answer_until
    for nodeid in (*peers, *tested) if measuring else ():
        detector.link(nodeid, now).ask(now)
    for nodeid, link in detector.links.items():
        if not measuring or (nodeid in cases and nodeid not in tested and nodeid not in peers):
            link.asked_since = inf
    if not late:
        detector.suspects = []
        detector.hosts.all_heard()
    if not measuring and not any(case.is_present(now) for case in cases.values()):
        _sleep(core)
        return
    due = now >= detector.send_at
    if due:
        admission.judge_probations(core)
        _send(core, peers, tested, asks=asks, late=late)
    again = detector.send_at
    if detector.lease.members and measuring:
        again = min(again, _judge(core, peers, late=late) if now >= detector.judge_after else detector.judge_after)
    if due and core.membership.state is State.OPERATIONAL and core.membership.settled:
        gather.readmit(core, admission.ready_to_return(core))
    again = min(again, gather.resume(core))
    if not measuring and detector.guards:
        again = min(again, detector.progress_at + timing.late_s)
    detector.deadline = min(detector.deadline, again)


def _is_late(core: Core) -> bool:
    """Whether the ring should have made progress by now. A lone node's ring only waits while it meets others."""
    detector = core.detector
    if not detector.guards and core.membership.state is State.OPERATIONAL:
        return False
    return core.now >= detector.progress_at + detector.timing.late_s


def _lease_is_old(core: Core) -> bool:
    """Whether a grant may expire before the token is next found to be late."""
    detector = core.detector
    return detector.guards and detector.lease_deadline < core.now + 2 * detector.timing.late_s


def _sleep(core: Core) -> None:
    detector = core.detector
    detector.active = False
    detector.send_at = -inf
    forming = bool(detector.lease.members) and core.membership.state is not State.OPERATIONAL
    detector.deadline = detector.progress_at + detector.timing.late_s if detector.guards or forming else inf
    detector.lease_deadline = detector.deadline


def _send(core: Core, peers: list[NodeId], tested: list[NodeId], *, asks: bool, late: bool) -> None:
    detector, now, timing = core.detector, core.now, core.detector.timing
    flags = (wire.ASKS if asks else 0) | (wire.STALLED if late else 0)
    if core.membership.state is State.OPERATIONAL:
        flags |= wire.OPERATIONAL
    interval_s = timing.interval_s if asks or now < detector.answer_until else admission.IDLE_S
    if _loses_quorum_by(core, now + URGENT_INTERVALS * timing.interval_s):
        flags |= wire.URGENT
        interval_s /= 4
    detector.send_at = now + interval_s
    unheard = [nodeid for nodeid in peers if now - detector.link(nodeid, now).heard_at > 2 * timing.interval_s]
    # Silence explains a stall without probes, which cost a unicast for each pair of nodes.
    probed = [*tested, *peers] if now < detector.measure_until and not unheard else tested
    heard = [nodeid for nodeid, link in detector.links.items() if now - link.heartbeat_at <= timing.lease_s]
    about = dict.fromkeys([*peers, *detector.gone, *detector.quarantine.cases, *heard])
    heartbeats.send(core, flags, about, probed)
    if late and now >= detector.progress_at + timing.late_s + timing.interval_s / 2:
        hosts = detector.hosts.to_ask(unheard, now)
        if hosts:
            core.emit(AskMachines(hosts, encode_probe(Probe(core.me, 0, 0))))


def _contacts(core: Core) -> dict[NodeId, float]:
    """Return until when this node is in touch with each member that it has not given up: as long as a grant lasts,
    whether the member makes one or withholds its vote."""
    detector = core.detector
    length_s = detector.timing.lease_s * (1 - DRIFT)
    return {
        nodeid: max(until, detector.link(nodeid, core.now).answered_at + length_s)
        for nodeid, until in detector.lease.held_until().items()
        if nodeid not in core.membership.failed
    }


def _loses_quorum_by(core: Core, time: float) -> bool:
    """Whether the ring has the votes for quorum, and this node is out of touch with too many of them at `time`."""
    contacts = _contacts(core)
    left = [nodeid for nodeid, until in contacts.items() if until > time]
    voting = core.detector.voting
    return len(left) < len(contacts) and not voting.suffice([core.me, *left]) and voting.suffice(core.membership.memb)


def _judge(core: Core, peers: list[NodeId], *, late: bool) -> float:
    """Give up nodes if it is time to. Return when a verdict is due next, if only time is missing."""
    detector, now = core.detector, core.now
    answering = evidence.responsive(core, peers)
    if _loses_quorum_by(core, now):
        lost = [nodeid for nodeid in peers if nodeid not in answering]
        core.log("warning", f"isolated: the quorum lease has lapsed, no answer from node {_listed(lost)}")
        gather.give_up(core, Cause(CauseKind.ISOLATED, tuple(lost)), unilateral=True)
        return inf
    again = min([until for until in _contacts(core).values() if until > now], default=inf)
    if not late:
        return again
    silent = [nodeid for nodeid in peers if evidence.is_silent_to_all(core, nodeid, peers)]
    down_at = {nodeid: _down_at(core, nodeid, answering) for nodeid in silent}
    down = [nodeid for nodeid in silent if down_at[nodeid] <= now]
    if down:
        core.log("warning", f"node {_listed(down)} is down: not heard for {now - detector.progress_at:.1f} s")
        give_up(core, Cause(CauseKind.SILENT, tuple(down)))
        return now
    if silent:
        detector.suspects = silent
    timing = detector.timing
    if now >= detector.progress_at + timing.stall_s:
        detector.measure_until = now + MEASURE_TIMEOUTS * timing.timeout_s
    # An outage counts against a node only if it outlasts the failure timeout.
    first_at = detector.progress_at + (timing.timeout_s + timing.interval_s / 2 if silent else timing.stall_s)
    if now >= max(first_at, detector.assessed_at + timing.timeout_s / 2):
        detector.assessed_at = now
        _assess(core, peers, silent)
    return min(again, max(first_at, detector.assessed_at + timing.timeout_s / 2), *down_at.values())


def give_up(core: Core, cause: Cause) -> None:
    """Go on without the nodes of `cause`. Others follow only if this node is in touch with a majority of the rest."""
    rest = [nodeid for nodeid in evidence.peers(core) if nodeid not in cause.nodes]
    backed = core.detector.is_majority([core.me, *evidence.responsive(core, rest)])
    gather.give_up(core, cause, unilateral=bool(core.detector.lease.members) and not backed)


def _down_at(core: Core, nodeid: NodeId, witnesses: Collection[NodeId]) -> float:
    """Return when a silent node is given up. A stalled daemon on a running host gets as long as corosync gives it."""
    detector, timing = core.detector, core.detector.timing
    reports = [evidence.report_of(core, witness, nodeid) for witness in witnesses if witness != nodeid]
    if any(report is None or report.condition != Condition.SILENT for report in reports):
        return inf
    heard_at = detector.link(nodeid, core.now).heard_at
    at = max(detector.lease.promised_until(nodeid), max(heard_at, detector.pauses.get(nodeid, -inf)) + timing.lease_s)
    hinted = any(report is not None and report.flags & wire.HOST_ANSWERS for report in reports)
    if hinted or detector.hosts.has_stalled_daemon(nodeid):
        patience_s = core.parameters.token_timeout_s + core.parameters.consensus_timeout_s
        at = max(at, max(heard_at, detector.visited_at) + patience_s)
    return at


def _assess(core: Core, peers: list[NodeId], silent: list[NodeId]) -> None:
    """Find the nodes that cause the stall, and give up those that have done so too often."""
    detector, now, timing = core.detector, core.now, core.detector.timing
    measured = evidence.paths(core, peers)
    votes = detector.voting.votes()
    culprits = silent or blame.culprits({nodeid: votes.get(nodeid, 0) for nodeid in (core.me, *peers)}, measured)
    rest = [nodeid for nodeid in gather.candidates(core) if nodeid not in culprits]
    # A sick node whose vote is needed stays, unless no ring can work with it at all.
    hopeless = all(evidence.reason_for(nodeid, measured) is Reason.UNICAST for nodeid in culprits)
    if not detector.is_majority(rest) and detector.is_majority([*rest, *culprits]) and not hopeless:
        detector.suspects = silent
        return
    # A node that does not hear another lacks its report, and leaves the verdict to those that have it.
    unheard = [nodeid for nodeid in peers if detector.link(nodeid, now).is_silent(now, timing)]
    detector.suspects = culprits or (unheard if len(unheard) < len(peers) else [])
    sick = [nodeid for nodeid in culprits if _mark(core, nodeid, is_silent=bool(silent)) >= MARKS]
    # Nodes without a faulty link hear everybody's reports, so they decide if there are any.
    involved = {nodeid for cut, path in measured.items() if path.is_faulty for nodeid in cut}
    if sick and core.me in rest and (core.me not in involved or involved.issuperset(rest)):
        reasons = ", ".join([evidence.reason_for(nodeid, measured).value for nodeid in sick])
        core.log("warning", f"node {_listed(sick)} keeps stalling the ring ({reasons}); going on without it")
        give_up(core, Cause(CauseKind.SICK, tuple(sick)))


def _mark(core: Core, nodeid: NodeId, *, is_silent: bool) -> int:
    """Hold a stall against a node, and return its recent marks. One silence counts once, an announced pause never."""
    detector, now = core.detector, core.now
    marks = detector.marks[nodeid] = detector.recent_marks(nodeid, now)
    if now < detector.pauses.get(nodeid, -inf):
        return 0
    heard_at = max(detector.link(nodeid, now).heard_at, detector.visited_at)
    if not (is_silent and marks and marks[-1][0] > heard_at):
        marks.append((now, is_silent))
    return len(marks)


def postpones(core: Core) -> bool:
    """Whether the token and consensus timers have to wait: the detector knows the cause of the stall and will act."""
    detector = core.detector
    if not detector.lease.members:
        return False
    is_early = core.now < detector.progress_at + detector.timing.lease_s or core.now < detector.judge_after
    waits = core.membership.waiting or core.now - core.membership.waited_at < detector.timing.lease_s
    return is_early or waits or bool(detector.suspects)


def handle_heartbeat(core: Core, heartbeat: Heartbeat) -> None:
    """Take a heartbeat. One from another ring that objects to this node ends the attempt to join that ring."""
    if not core.parameters.silence_s:
        return
    detector, sender = core.detector, heartbeat.sender
    heartbeats.receive(core, heartbeat)
    said = evidence.report_of(core, sender, core.me)
    refused = said is not None and said.flags & wire.REFUSES and heartbeat.flags & wire.OPERATIONAL
    # A refusal may cross an invitation, so an attempt to join is given some time first.
    joining = core.membership.state is not State.OPERATIONAL
    if refused and detector.lease.members and sender not in core.membership.memb and (not joining or _is_late(core)):
        if sender not in detector.quarantine.cases:
            detector.quarantine.exclude(sender, Reason.CUT, core.now)
            admission.note_present(core, sender)
        if core.membership.state is State.GATHER and sender in gather.candidates(core):
            detector.quarantine.cases[sender].repeat_probation()
            gather.give_up(core, Cause(CauseKind.REFUSED, (sender,)), unilateral=False)
    detector.deadline = min(detector.deadline, gather.resume(core))


def _listed(nodes: Collection[NodeId]) -> str:
    return ", ".join(map(str, nodes))
