"""Sends and receives the failure detector's heartbeats and link test packets (protocol/, "Failure detection")."""

from collections.abc import Collection
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.detector import admission, evidence, grants, timeout_change
from totemd.totem.detector.link import HEARTBEAT_NUMBERS, PROBE_NUMBERS, Link
from totemd.totem.detector.speed import PAIR_PADDING
from totemd.totem.detector.timing import SPARING_FACTOR, Pace
from totemd.wire import heartbeat as wire
from totemd.wire.heartbeat import Heartbeat, PeerReport, Probe
from totemd.wire.packets import HEADER_SIZE, encode_heartbeat, encode_probe

SENT_MAX: Final = 256
"""How many of its own heartbeats this node remembers the send time of. Replies to older heartbeats are ignored."""
U16_MAX: Final = 0xFFFF
HEARD_MS: Final = 1000
"""A node counts as running if another node reports having received its heartbeat within this many milliseconds."""


def send(core: Core, flags: int, about: Collection[NodeId], probed: Collection[NodeId]) -> None:
    """Multicast a heartbeat that reports how well this node receives packets from each node in `about`.

    A node in `about` also gets unicast test packets if it is listed in `probed` or has requested a test.
    """
    detector, now = core.detector, core.now
    # Start at a random number, so that echoes meant for the previous incarnation do not match.
    detector.number = (detector.number or int(core.random() * HEARTBEAT_NUMBERS)) % (HEARTBEAT_NUMBERS - 1) + 1
    detector.sent[detector.number] = detector.sent_at = now
    if len(detector.sent) > SENT_MAX:
        del detector.sent[next(iter(detector.sent))]
    if detector.renounced:
        flags |= wire.RENOUNCES
    if core.budget.is_late(now):
        flags |= wire.LATE
    if detector.timing.pace is Pace.SPARING:
        flags |= wire.SPARING
    if now < detector.shorten_until:
        flags |= wire.SHORTENS
        detector.lease.truncate(now, detector.timing.lease_s)
        grants.report(core)
    reports = []
    for nodeid in about:
        link = detector.link(nodeid, now)
        peer_report = link.report_on(core.me, now, detector.timing)
        if nodeid in probed or (peer_report is not None and peer_report.flags & wire.PROBING):
            _send_probes(core, nodeid, link)
        reports.append(_report(core, nodeid, link, wire.PROBING if nodeid in probed else 0))
    room = (core.payload_size - wire.HEAD_SIZE - wire.SPEED_SIZE) // wire.REPORT_SIZE
    inbound_kbit = evidence.inbound_kbit(core)
    for first in range(0, max(1, len(reports)), room):
        core.stats.alive_tx += 1
        part = tuple(reports[first : first + room])
        heartbeat = Heartbeat(core.me, flags, detector.ring, detector.number, part, inbound_kbit)
        core.broadcast(encode_heartbeat(heartbeat), to_self=False)


def renounce_all(core: Core) -> None:
    """Stop counting the other members' quorum votes until the next ring, and announce this in a heartbeat.

    A vote must never count in two rings at once. Without the announcement, the other members would have to wait for a
    timeout before using their votes in a ring without this node.
    """
    if core.detector.guards:
        for nodeid in core.detector.lease.members:
            core.detector.lease.renounce(nodeid)
        core.detector.renounced = True
        grants.report(core)
        send(core, 0, (), ())


def _send_probes(core: Core, nodeid: NodeId, link: Link) -> None:
    """Send a small and a full-size probe back to back, if they are due with this heartbeat."""
    if link.probes_in:
        link.probes_in -= 1
        return
    if core.membership.silent:
        return
    # In a large cluster, many members probe one excluded node.
    link.probes_in = 3 if core.detector.timing.is_crowded and nodeid in core.detector.quarantine.cases else 1
    if link.is_sparing and core.detector.timing.pace is not Pace.SPARING:
        # The peer has no time to read more probes than it sends.
        link.probes_in = (link.probes_in + 1) * SPARING_FACTOR - 1
    for padding in (PAIR_PADDING, max(0, core.full_probe_size - HEADER_SIZE - wire.PROBE_SIZE)):
        link.probes_sent = (link.probes_sent + 1) % PROBE_NUMBERS
        core.unicast(nodeid, encode_probe(Probe(core.me, link.probes_sent, padding)))


def _report(core: Core, nodeid: NodeId, link: Link, flags: int) -> PeerReport:
    detector, now = core.detector, core.now
    echo = held_ms = grant_ms = 0
    if (now - link.heartbeat_at) * 1000 < U16_MAX:
        echo, held_ms = link.heartbeats.newest, max(0, int((now - link.heartbeat_at) * 1000))
        length_s = grants.length_s(core, nodeid, link.heartbeat_at)
        may_grant = link.wants_grant and grants.may_grant(core, nodeid)
        if may_grant and detector.lease.grant(nodeid, link.heartbeat_at + length_s, now):
            grant_ms = int(length_s * 1000)
    if link.carries(full_size=False) and link.carries(full_size=True):
        flags |= wire.PROBED
    if nodeid in detector.gone:
        flags |= wire.GONE
    if evidence.gets_long_timeout(core, nodeid):
        flags |= wire.HOST_ANSWERS
    case = detector.quarantine.cases.get(nodeid)
    if case is not None and admission.refuses(core, nodeid):
        flags |= wire.REFUSES
        flags |= wire.OBJECTS if admission.objects(core, nodeid) else 0
        flags |= wire.WAITING if admission.is_waiting(core, case) else 0
    round_trip_ms = min(int(link.round_trip_s * 1000), U16_MAX)
    condition = link.condition(now, detector.timing)
    loss = round(link.loss * 100)
    return PeerReport(nodeid, echo, held_ms, grant_ms, link.probes_sent, round_trip_ms, loss, condition, flags)


def receive(core: Core, heartbeat: Heartbeat) -> None:
    """Handle a peer's heartbeat, and record the link quality that it reports.

    The heartbeat may also extend the time for which the peer's vote counts towards this node's quorum.
    """
    detector, now, sender = core.detector, core.now, heartbeat.sender
    link = detector.link(sender, now)
    if now - link.heartbeat_at > detector.timing.lease_s + link.slack_s:
        link.forget()
    note_heard(core, sender)
    if link.heartbeats.note(heartbeat.number, arrived=True):
        link.heartbeat_at, link.reports, link.inbound_kbit = now, {}, heartbeat.inbound_kbit
        link.operational = bool(heartbeat.flags & wire.OPERATIONAL)
        link.slack_s = detector.timing.outsider_slack_s if sender in detector.quarantine.cases else 0.0
        link.is_sparing = bool(heartbeat.flags & wire.SPARING)
        if link.is_sparing:
            link.slack_s += detector.timing.sparing_slack_s
        link.wants_grant = not heartbeat.flags & wire.RENOUNCES
        if heartbeat.flags & wire.SHORTENS and heartbeat.ring == detector.ring:
            # The sender has cut its grants to one lease of the timeout that it used then.
            detector.lease.shorten(sender, heartbeat.ring.seq, timeout_change.longest_promise_until(core))
    elif heartbeat.number != link.heartbeats.newest:
        return
    # Every ring that the sender installed together with this node has renewed the grant.
    grants.release(core, sender, heartbeat.ring.seq - (0 if heartbeat.flags & wire.RENOUNCES else 1))
    listed = detector.voting.votes()
    for report in heartbeat.reports:
        if report.nodeid in listed:
            link.reports[report.nodeid] = report
        if report.nodeid == core.me:
            _take_own_report(core, heartbeat, link, report)
        elif report.flags & wire.GONE:
            grants.release(core, report.nodeid, heartbeat.ring.seq, gone=True)
        elif report.echo and report.held_ms <= HEARD_MS:
            admission.note_present(core, report.nodeid)
    admission.note_present(core, sender)
    if heartbeat.flags & wire.LATE:
        link.late_at = now
        detector.back_off(now, for_peer=True)
    if heartbeat.flags & wire.ASKS:
        detector.answer_until = now + detector.timing.silent_s
        detector.wake(now)
    if heartbeat.flags & wire.URGENT:
        detector.send_at = min(detector.send_at, detector.sent_at + detector.timing.interval_s / 8)
        detector.deadline = min(detector.deadline, detector.send_at)


def _take_own_report(core: Core, heartbeat: Heartbeat, link: Link, report: PeerReport) -> None:
    link.probes_announced(report.probes)
    sent_at = core.detector.sent.get(report.echo, -inf)
    if sent_at == -inf:
        return
    if sent_at > link.answered_at:
        link.answered(sent_at, core.now - sent_at - report.held_ms / 1000)
    if report.grant_ms:
        core.detector.lease.receive_grant(heartbeat.sender, heartbeat.ring.seq, sent_at, report.grant_ms / 1000)
        counted = core.detector.counted
        if counted is not None and heartbeat.sender not in counted:
            grants.report(core)


def receive_probe(core: Core, probe: Probe) -> None:
    """Record the arrival of a peer's link test packet, for measuring packet loss and speed."""
    link = core.detector.link(probe.sender, core.now)
    link.probes.note(probe.number, arrived=True)
    if not core.detector.timing.backs_off:
        link.speed.probe_arrived(probe.number, probe.padding, core.now)


def note_heard(core: Core, sender: NodeId) -> None:
    """Record that a packet from node `sender` has just arrived, which shows that its daemon is running."""
    core.detector.link(sender, core.now).heard_at = core.now
    core.detector.hosts.daemon_heard(sender)
