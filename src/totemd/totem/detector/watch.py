"""The failure detector's timer (protocol/, chapter "Failure detection").

The timer starts firing when the ring stalls, or when a node that was removed for network faults tries to rejoin. It
then probes the peers with heartbeats, and evicts those that have failed.
"""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.core import Core
from totemd.totem.detector import admission, evidence, grants, heartbeats, probing, verdicts
from totemd.totem.detector.quarantine import Reason
from totemd.totem.effects import ProbeHosts
from totemd.totem.membership import gather
from totemd.totem.membership.state import State
from totemd.wire import heartbeat as wire
from totemd.wire.heartbeat import Heartbeat, Probe
from totemd.wire.packets import encode_probe

# The actual wait is longer by two network round trips.
ANSWER_INTERVALS: Final = 3
"""After the failure detector wakes up, it waits this many heartbeat intervals before declaring any node failed."""
TELL_LATE_S: Final = 60.0
"""The shortest time between two log lines that say that this daemon is short of CPU time."""
TEST_DELAY: Final = 0.12
"""Heartbeats that only test links are delayed by once to twice this share of an interval. One may still be lost."""


def run(core: Core) -> None:
    """Handle the failure detector's timer: send due heartbeats, drop failed nodes, and set the next deadline."""
    core.detector.review_pace(core.now, needs_lease=_needs_lease(core))
    detector, now, timing = core.detector, core.now, core.detector.timing
    was_stalled = now - detector.deadline > timing.interval_s
    if not detector.active or was_stalled:
        round_trip_s = max([link.round_trip_s for link in detector.links.values()], default=0.0)
        detector.judge_after = now + ANSWER_INTERVALS * timing.interval_s + min(2 * round_trip_s, timing.timeout_s)
    detector.active = True
    detector.deadline = inf
    grants.report(core)
    late = detector.enabled and _is_late(core)
    cases = detector.quarantine.cases
    tested = [nodeid for nodeid, case in cases.items() if admission.is_on_probation(core, nodeid, case)]
    asks = (
        late
        or bool(tested)
        or detector.counted is not None
        or now < detector.measure_until
        or _lease_expires_soon(core)
    )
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
    if late and timing.is_late and now - detector.told_late_at >= TELL_LATE_S:
        detector.told_late_at = now
        core.log(
            "warning", "the ring is delayed, and this daemon is short of CPU time; it sends less until it catches up"
        )
    due = now >= detector.send_at
    if due:
        probed = probing.share(core.me, core.membership.memb, tested)
        probed += [n for n in tested if n not in probed and probing.retests(core.me, n, cases[n].evidence)][:1]
        admission.judge_probations(core, probed)
        probed = [nodeid for nodeid in probed if not cases[nodeid].admitted]
        _send(core, peers, probed, asks=asks, late=late)
    again = detector.send_at
    if detector.enabled and measuring:
        again = min(
            again, verdicts.judge(core, peers, late=late) if now >= detector.judge_after else detector.judge_after
        )
    if due and core.membership.state is State.OPERATIONAL and core.membership.settled:
        gather.readmit(core, admission.ready_to_return(core))
    again = min(again, gather.resume(core))
    if not measuring and detector.guards:
        again = min(again, detector.progress_at + timing.late_s)
    detector.deadline = min(detector.deadline, again)


def _needs_lease(core: Core) -> bool:
    """Return whether this node has quorum, or lacks only the members' grants for it."""
    voting, membership = core.detector.voting, core.membership
    return voting.claims_quorum() or (membership.state is State.OPERATIONAL and voting.suffice(membership.memb))


def _is_late(core: Core) -> bool:
    """Return whether the token is overdue: the ring has made no progress for `timing.late_s`.

    The failure detector then starts sending heartbeats. An operational single-node ring is never late.
    """
    detector = core.detector
    if not detector.guards and core.membership.state is State.OPERATIONAL:
        return False
    return core.now >= detector.progress_at + detector.timing.late_s


def _lease_expires_soon(core: Core) -> bool:
    """Return whether one of this node's quorum leases is about to expire.

    A lease lets this node count another member's vote for a limited time. The member renews the lease by forwarding the
    token or by answering a heartbeat.
    """
    detector = core.detector
    return detector.guards and detector.lease_deadline < core.now + detector.timing.renew_s


def _sleep(core: Core) -> None:
    detector = core.detector
    detector.active = False
    detector.send_at = -inf
    forming = detector.enabled and core.membership.state is not State.OPERATIONAL
    detector.deadline = detector.progress_at + detector.timing.late_s if detector.guards or forming else inf
    detector.lease_deadline = detector.deadline


def _send(core: Core, peers: list[NodeId], probed: list[NodeId], *, asks: bool, late: bool) -> None:
    detector, now, timing = core.detector, core.now, core.detector.timing
    flags = (wire.ASKS if asks else 0) | (wire.STALLED if late else 0)
    if core.membership.state is State.OPERATIONAL:
        flags |= wire.OPERATIONAL
    interval_s = timing.interval_s if asks or now < detector.answer_until else admission.IDLE_S
    if not timing.backs_off and verdicts.loses_quorum_by(core, now + timing.urgent_s):
        flags |= wire.URGENT
        interval_s /= 4
    elif timing.is_crowded and not late and not timing.backs_off:
        interval_s += timing.interval_s * (TEST_DELAY + core.budget.first_s(TEST_DELAY))
    detector.send_at = now + interval_s
    unheard = [nodeid for nodeid in peers if now - detector.link(nodeid, now).heard_at > 2 * timing.interval_s]
    # If a peer is silent or this daemon is late, that already explains the stall, and probes are not needed.
    if detector.explained_until <= now < detector.measure_until and not unheard and not timing.is_late:
        probed = [*probed, *probing.neighbours(core.me, peers)]
    heard = [nodeid for nodeid, link in detector.links.items() if now - link.heartbeat_at <= timing.lease_s]
    about = dict.fromkeys([*peers, *detector.gone, *detector.quarantine.cases, *heard])
    heartbeats.send(core, flags, about, probed)
    if late and now >= detector.progress_at + timing.late_s + timing.interval_s / 2:
        hosts = detector.hosts.due_for_probe(unheard, now)
        if hosts:
            core.emit(ProbeHosts(hosts, encode_probe(Probe(core.me, 0, 0))))


def handle_heartbeat(core: Core, heartbeat: Heartbeat) -> None:
    """Process a received heartbeat.

    If the heartbeat says that the sender's ring refuses this node, stop trying to merge with that ring.
    """
    detector, sender = core.detector, heartbeat.sender
    # A ring keeps its lease until the next one, even if a reload has turned this node's detector off.
    if not core.parameters.silence_s and not detector.guards:
        return
    heartbeats.receive(core, heartbeat)
    peer_report = evidence.report_of(core, sender, core.me)
    refused = peer_report is not None and peer_report.flags & wire.REFUSES and heartbeat.flags & wire.OPERATIONAL
    # A refusal may cross an invitation in flight, so give a join attempt some time first.
    joining = core.membership.state is not State.OPERATIONAL
    if refused and detector.enabled and sender not in core.membership.memb and (not joining or _is_late(core)):
        if sender not in detector.quarantine.cases:
            detector.quarantine.exclude(sender, Reason.CUT, core.now)
            admission.note_present(core, sender)
        if core.membership.state is State.GATHER and sender in gather.candidates(core):
            detector.quarantine.cases[sender].repeat_probation()
            gather.give_up(core, Cause(CauseKind.REFUSED, (sender,)), unilateral=False)
    detector.deadline = min(detector.deadline, gather.resume(core))
