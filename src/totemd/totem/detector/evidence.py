"""Combines this node's network measurements with those that peers report (protocol/, chapter "Failure detection")."""

from collections import Counter
from collections.abc import Collection, Mapping
from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.detector.blame import Cut, Measurement
from totemd.totem.detector.quarantine import PRESENT_S, Reason
from totemd.totem.detector.speed import VALID_S
from totemd.wire.heartbeat import Condition, PeerReport

_CONDITIONS: Final = {int(condition): condition for condition in Condition if condition is not Condition.UNKNOWN}

_REASONS: Final = {
    Condition.SLOW: Reason.DELAY,
    Condition.LOSSY: Reason.LOSS,
    Condition.NO_UNICAST: Reason.UNICAST,
    Condition.NO_LARGE: Reason.MTU,
}


def peers(core: Core) -> list[NodeId]:
    """Return the other members of the current or forming ring that take part in totemd's failure detection.

    A member is assumed to take part unless it is known to lack the feature.
    """
    membership = core.membership
    return [
        nodeid
        for nodeid in membership.proc
        if nodeid != core.me and nodeid not in membership.failed and nodeid not in membership.without_lease
    ]


def responsive(core: Core, nodes: Collection[NodeId]) -> list[NodeId]:
    """Return those of `nodes` that have recently answered this node's heartbeats or forwarded the token."""
    detector = core.detector
    since = core.now - detector.timing.responsive_s
    by_token = core.membership.new_memb if detector.lease.lap_begun_at >= since else ()
    return [nodeid for nodeid in nodes if nodeid in by_token or detector.link(nodeid, core.now).answered_since(since)]


def report_of(core: Core, reporter: NodeId, about: NodeId) -> PeerReport | None:
    """Return what node `reporter` has recently reported about packet reception from node `about`, or None."""
    link = core.detector.links.get(reporter)
    return None if link is None else link.report_on(about, core.now, core.detector.timing)


def is_silent_to_all(core: Core, nodeid: NodeId, witnesses: Collection[NodeId]) -> bool:
    """Return whether node `nodeid` appears to be down, rather than just cut off from this node.

    `witnesses` are the peers whose reports are consulted. All of the following must hold:

    - The token has stopped arriving.
    - This node receives nothing from `nodeid`.
    - None of those peers reports receiving anything from `nodeid`.
    """
    detector = core.detector
    if core.now - detector.visited_at <= detector.timing.silent_s:
        return False
    if not detector.link(nodeid, core.now).is_silent(core.now, detector.timing):
        return False
    reports = [report_of(core, witness, nodeid) for witness in witnesses if witness != nodeid]
    return all(report is None or report.condition in (Condition.SILENT, Condition.UNKNOWN) for report in reports)


def gets_long_timeout(core: Core, nodeid: NodeId) -> bool:
    """Return whether to wait longer before declaring a silent node failed, because its host is still up."""
    # The node then gets corosync's token and consensus timeouts. Its daemon must also seem merely stalled, unless the
    # node is fenced by a watchdog.
    detector = core.detector
    hosts = detector.hosts
    return hosts.is_up(nodeid) if nodeid in detector.watchdog_nodes else hosts.has_stalled_daemon(nodeid)


def paths(core: Core, nodes: Collection[NodeId], ends: Collection[NodeId] = ()) -> dict[Cut, Measurement]:
    """Return the measured quality of the network paths among `nodes` and this node, keyed by (sender, receiver).

    The measurements come from this node and from the peers' heartbeats. `ends`, if given, limits the peers'
    measurements to paths that start or end at one of those nodes. Local measurements are always included.
    """
    detector, now = core.detector, core.now
    found: dict[Cut, Measurement] = {}
    deaf: list[Cut] = []

    def add(speaker: NodeId, listener: NodeId, condition: int, loss: float, round_trip_s: float) -> None:
        if condition == Condition.DEAF:
            deaf.append((listener, speaker))
        elif condition in _CONDITIONS:
            strain = min(1.0, max(loss, round_trip_s / detector.timing.slow_link_s))
            found[speaker, listener] = Measurement(_CONDITIONS[condition], loss, round_trip_s, strain)

    for nodeid in nodes:
        link = detector.link(nodeid, now)
        add(nodeid, core.me, link.condition(now, detector.timing), link.loss, link.round_trip_s)
        for about in (core.me, *nodes) if not ends or nodeid in ends else ends:
            report = link.report_on(about, now, detector.timing)
            if report is not None and about != nodeid:
                add(about, nodeid, report.condition, report.loss_percent / 100, report.round_trip_ms / 1000)
    for cut in deaf:
        # Prefer the receiver's own report of a fault, which is more specific.
        if cut not in found or not found[cut].is_faulty:
            found[cut] = Measurement(Condition.SILENT, 1.0, 0.0, 1.0)
    return found


def faults_of(nodeid: NodeId, measured: Mapping[Cut, Measurement]) -> dict[Cut, Measurement]:
    """Filter the `measured` network paths down to the faulty ones that start or end at node `nodeid`."""
    return {cut: path for cut, path in measured.items() if nodeid in cut and path.is_faulty}


def inbound_kbit(core: Core) -> int:
    """Return the speed at which this node receives, if it has measured several paths and all are slow; otherwise 0."""
    speeds = [link.speed for link in core.detector.links.values() if core.now - link.speed.measured_at <= VALID_S]
    results = [speed.kbit(core.now) for speed in speeds]
    # A single slow path may be slow at its other end.
    return max(results) if len(results) > 1 and all(results) else 0


def slow_link_kbit(core: Core, nodeid: NodeId) -> int:
    """Return the speed of node `nodeid`'s link, in its slower direction, if that is slow; otherwise 0."""
    link = core.detector.links.get(nodeid)
    found = () if link is None else (link.inbound_kbit, link.speed.kbit(core.now))
    return min([kbit for kbit in found if kbit], default=0)


def explained(core: Core, nodeid: NodeId, reason: Reason) -> Reason:
    """Return the reason to report for node `nodeid`: a slow link or a late daemon looks like other faults."""
    link = core.detector.links.get(nodeid)
    if link is None or core.now - link.heard_at > PRESENT_S:
        return reason
    if slow_link_kbit(core, nodeid):
        return Reason.SLOW_LINK
    was_late = core.now - link.late_at <= core.detector.timing.memory_s
    return Reason.OVERLOAD if was_late and reason in (Reason.DELAY, Reason.FLAPPING) else reason


def reason_for(nodeid: NodeId, measured: Mapping[Cut, Measurement]) -> Reason:
    """Return the main kind of network fault (such as loss, delay or MTU) on the paths to and from node `nodeid`.

    It is given as the reason when the node is temporarily excluded from the ring.
    """
    faults = faults_of(nodeid, measured).values()
    reasons = Counter([_REASONS[path.condition] for path in faults if path.condition in _REASONS])
    if reasons:
        return reasons.most_common(1)[0][0]
    is_heard = any(
        nodeid == cut[1] or path.condition is not Condition.SILENT for cut, path in measured.items() if nodeid in cut
    )
    return Reason.CUT if faults and is_heard else Reason.SILENT
