"""Finds the problems of the ring in one daemon's status, its list of nodes, the members' reports and the history.

A pulled cable looks like a power cut. Such findings say what is undecided, and change when the node is back.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from totemd.client.records import ClusterWarning, HistoryEvent, HostFacts, Node, Status, sees_peer
from totemd.diagnosis.absences import ABSENCE_WARNING_KINDS, absence_of, absences, is_managed, warning_facts
from totemd.diagnosis.causes import path_faults, path_to, sign_of, with_ruled_out
from totemd.diagnosis.detector_messages import WAIT_FOR_ALL, forming_text, lease_text, quorum_blocker
from totemd.diagnosis.event_order import in_ring_order
from totemd.diagnosis.finding import Finding, Severity, because, found
from totemd.diagnosis.incidents import is_recent, joined_in
from totemd.diagnosis.names import event_text
from totemd.diagnosis.neighbours import with_neighbours
from totemd.diagnosis.rules.ring import BUSY, MEASURED
from totemd.diagnosis.witness import missing_vote
from totemd.errors import refusal_sentence
from totemd.ids import NodeId
from totemd.naming import join_texts, listed, say
from totemd.record import replace

LOST_RINGS: Final = 3
"""How many recent token losses are a problem."""
CRASH_LOOP_MIN: Final = 3
"""How many recent crashes of one node are a crash loop."""

_LINK_DOWN: Final = "link down"
_DISK_FAULTS: Final = {
    "EROFS": "disk.read_only",
    "EPERM": "disk.immutable",
    "EACCES": "disk.owner",
    "EIO": "disk.error",
}
_HOST_TO_RETIRE: Final = {
    "clone": "if this host is a copy",
    "duplicate id": "on the copy",
    "removed": "on this host",
    "removed node": "on that host",
}


def ring_problems(
    status: Status,
    nodes: Sequence[Node],
    events: Sequence[HistoryEvent],
    now: float,
    hosts: Mapping[NodeId, HostFacts] | None = None,
) -> list[Finding]:
    """Return the problems, each with the health check that it fails. Lost quorum comes first."""
    events = in_ring_order(events)
    present = [*_conditions(status, events, hosts or {})]
    warnings = [*_warnings(status, events)]
    losses = [each for each in warnings if each.cause == "loss"]
    # A warning has figures, so it replaces the probes' finding. Other findings explain the lost heartbeats.
    suspects = [
        each
        for each in path_faults(status, [path for path in status.paths if path.absent_s is None], len(nodes))
        if all((each.cause, each.nodes) != ("loss", loss.nodes) for loss in losses)
        and not (each.cause == "multicast" and any(warning.cause == "multicast" for warning in warnings))
    ]
    down = [each for each in warnings if each.cause == "link_down"]
    # If this daemon no longer acts for its node, the others only seem absent, and no repair would bring them back.
    given_up = [each for each in warnings if each.cause in ("removed", "clone")]
    areas = {
        "members": [*_refusals(status), *_forced_quorum(status, nodes), *absences(status, nodes, events)],
        "state_disk": [_disk_failure(each) for each in present if each.kind == "disk_failed"],
        "configuration_file": [
            found("file.refused", (event.node,), (event,), event=event)
            for event in present
            if event.kind == "configuration_refused"
        ],
        "links": [*suspects, *down, *_links_of_others(status, nodes, present), *losses],
        "daemon_warnings": [
            *(each for each in warnings if each not in losses + down),
            *_paths_of_others(status, present),
        ],
        "ring_stability": [
            *_crash_loops(nodes, events, now),
            *(() if losses or suspects else _lost_tokens(events, now)),
        ],
    }
    areas = {"members": given_up} if given_up else areas
    problems = [
        replace(with_neighbours(each, status, hosts or {}), check=check)
        for check, area in areas.items()
        for each in area
    ]
    if status.quorate:
        return problems
    lost = because(problems[0], "no_quorum.given_up") if given_up else _lost_quorum(status, nodes, events, problems)
    return [replace(lost, check="quorum", severity=Severity.CRITICAL), *problems]


def is_measured(finding: Finding) -> bool:
    """Return whether a finding names a fault that was detected directly, such as a broken link or a firewall."""
    return (finding.root_cause or finding.cause) in MEASURED


def _lost_quorum(
    status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], problems: Sequence[Finding]
) -> Finding:
    votes, blocker = status.votes, quorum_blocker(status)
    absent = _missing_voters(status, nodes, problems)
    has_votes = votes.total >= votes.quorum > 0
    if has_votes and (fault := min(filter(is_measured, problems), key=lambda one: one.cause in BUSY, default=None)):
        return because(fault, "no_quorum.disturbed", blocker=blocker or "although enough votes are present")
    if lease_text(status):
        # A withheld vote is a cause. A lapsed lease is only a symptom.
        code = "lease" if status.lease and status.lease.withheld_by else "lease.lapsed"
        return with_ruled_out(found(code, blocker=blocker), status)
    if has_votes:
        if not blocker or forming_text(status):
            return with_ruled_out(found("no_quorum.unexplained", blocker=blocker and f": {blocker}"), status)
        if absent and votes.total < votes.expected:
            return _because_of_all(absent, "no_quorum.waiting", blocker=blocker)
        return found("no_quorum.blocked", blocker=blocker)
    witness = missing_vote(status)
    if absent:
        # A stale node can take over, which keeps the other node in the cluster.
        way_out = None if witness and witness.code == "witness.stale" else _way_out(status, nodes, events)
        code = "no_quorum.witness" if witness else "no_quorum.absent"
        return _because_of_all(absent, code, votes=votes, witness=witness, way_out=way_out)
    if witness:
        return found("witness.no_quorum", votes=votes, witness=witness)
    if status.ring_state == "operational" and 0 < votes.total == sum(each.votes for each in status.members):
        return found("no_quorum.expected", votes=votes)
    too_few = "either the ring is still forming, or its members have too few votes"
    return found("no_quorum", votes=votes, blocker=WAIT_FOR_ALL if "WaitForAll" in status.flags else too_few)


def _missing_voters(status: Status, nodes: Sequence[Node], problems: Sequence[Finding]) -> list[Finding]:
    """Return the findings that together explain the missing votes."""
    absent = [each for each in problems if each.check == "members"]
    # If this node is kept out, the others only seem absent.
    if status.excluded_by or any(status.nodeid in each.nodes for each in absent):
        return absent[:1]
    voters = {node.nodeid for node in nodes if node.votes}
    return [each for each in absent if voters.intersection(each.nodes)] or absent[:1]


def _because_of_all(causes: Sequence[Finding], code: str, **facts: object) -> Finding:
    """Return a finding that names all causes. The further ones stay in the list too, with their own remedies."""
    further = join_texts("", (say("; and {}", cause.sentence) for cause in causes[1:]))
    return because(causes[0], code, further=further, **facts)


def _outside(status: Status, nodes: Sequence[Node]) -> tuple[NodeId, ...]:
    return tuple(sorted({node.nodeid for node in nodes} - {member.nodeid for member in status.members}))


def _way_out(status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent]) -> Finding | None:
    """Return how to regain quorum without the absent nodes, or None if some of them may be running.

    `cluster recover` makes its own checks, and asks first. A ring that is configured by hand can only lower its
    expected votes, which is safe only if every absent daemon reported its own end, and its host still answers.
    """
    if sees_peer(status):
        return None
    causes = {absence_of(nodeid, status, events).cause for nodeid in _outside(status, nodes)}
    if is_managed(status):
        return found("step.recover") if causes and causes <= {"left", "crash", "silence", "unseen"} else None
    paths = [path_to(nodeid, status) for nodeid in _outside(status, nodes)]
    have_ended = all(path.departure in ("left", "crashed") and path.host and not sign_of(path) for path in paths)
    is_safe = causes and have_ended and causes <= {"left", "crash"}
    return found("step.expected", count=max(1, status.votes.total)) if is_safe else None


def _refusals(status: Status) -> Iterator[Finding]:
    me = (status.nodeid,)
    for text, advice in dict.fromkeys((refusal.text, refusal.remedy) for refusal in status.refused_by):
        by = tuple(refusal.nodeid for refusal in status.refused_by if refusal.text == text)
        yield found("refused", me, by=by, reason=refusal_sentence(listed(me), text), advice=advice)
    if status.kept_out is not None:
        yield found("mtu.kept_out", me, reason=status.kept_out.text, advice=status.kept_out.remedy)


def _forced_quorum(status: Status, nodes: Sequence[Node]) -> Iterator[Finding]:
    forced, absent = status.forced, _outside(status, nodes)
    if forced is not None and forced.votes < forced.configured and status.quorate and absent:
        until = "for a limited time" if forced.timed else "without a time limit"
        way_out = found("step.recover") if is_managed(status) else None
        yield found("forced", absent, forced=forced, until=until, way_out=way_out)


def _conditions(
    status: Status, events: Sequence[HistoryEvent], hosts: Mapping[NodeId, HostFacts]
) -> Iterator[HistoryEvent]:
    """Yield the faults that the members report of themselves. The history only says since when."""
    recorded = {(event.node, event.text): event for event in events}
    for member in status.members:
        host = hosts.get(member.nodeid)
        if host is None or host.conditions is None:
            yield from _recorded_conditions(member.nodeid, events)
            continue
        # A file that has been put right needs no further reload.
        is_mended = not any(fault.kind.startswith(("configuration", "key")) for fault in host.faults)
        for each in host.conditions:
            if not (is_mended and each.kind == "configuration_refused"):
                yield recorded.get((each.node, each.text), each)


def _recorded_conditions(nodeid: NodeId, events: Sequence[HistoryEvent]) -> list[HistoryEvent]:
    """Derive `HostFacts.conditions` for a member that has not reported, from the events of its running daemon."""
    latest: dict[object, HistoryEvent] = {}
    for event in (each for each in events if each.node == nodeid):
        if event.kind == "started":
            latest.clear()
        elif event.kind in ("disk_failed", "disk_works", "configuration_refused", "configuration"):
            latest[event.kind.partition("_")[0]] = event
        elif event.kind in ("link_down", "link_up"):
            latest |= {(str(event.details.get("link")), peer): event for peer in event.nodes if peer != nodeid}
        elif event.details.get("warning") == "unicast":
            latest[event.nodes] = event
    onsets = ("disk_failed", "configuration_refused", "link_down", "warning")
    return [each for each in latest.values() if each.kind in onsets]


def _disk_failure(event: HistoryEvent) -> Finding:
    error = str(event.details.get("errno", ""))
    directory = str(event.details.get("directory", ""))
    if code := _DISK_FAULTS.get(error):
        return found("disk", (event.node,), (event,), event=event, repair=found(code, directory=directory))
    return found("disk.unexplained", (event.node,), (event,), event=event)


def _warnings(status: Status, events: Sequence[HistoryEvent]) -> Iterator[Finding]:
    """Yield the daemon's warnings, except those that explain an absence."""
    members = {member.nodeid for member in status.members}
    for warning in status.warnings:
        if warning.kind in ABSENCE_WARNING_KINDS and not members.issuperset(warning.nodes):
            continue
        who, is_path, facts = warning.nodes, len(warning.nodes) == 2, warning_facts(warning)
        code = "warning.waiting" if warning.kind == "options" else "warning"
        if warning.kind == _LINK_DOWN:
            code = "link_down.path" if is_path else "link_down"
        elif warning.kind == "loss":
            # The first node is at fault, unless only two are involved.
            code, who = ("loss.path", who) if is_path else ("loss.node", who[:1])
        elif warning.kind in _HOST_TO_RETIRE:
            code, facts["where"] = "warning.retire", _HOST_TO_RETIRE[warning.kind]
        same = [each for each in events if each.details.get("warning") == warning.kind]
        last = [each for each in same if set(each.nodes) == set(warning.nodes)][-1:]
        made = found(code, who, tuple(each for each in last if each.kind == "warning"), **facts)
        yield replace(made, cause=warning.kind.replace(" ", "_"), root_cause="cut" * (warning.kind == "link"))


def _links_of_others(status: Status, nodes: Sequence[Node], present: Sequence[HistoryEvent]) -> Iterator[Finding]:
    """Yield the links between other members that are down."""
    others = {member.nodeid for member in status.members} - {status.nodeid}
    # Assume that a node unreachable from here on a link is unreachable for the others too, and report it once.
    known = {(link.number, node.nodeid) for node in nodes for link in node.links if not link.up}
    for event in present:
        number, ends = event.details.get("link"), set(event.nodes)
        if isinstance(number, int) and ends <= others and known.isdisjoint((number, end) for end in ends):
            known |= {(number, end) for end in ends}
            yield found("link_down.remote", tuple(sorted(ends)), (event,), event=event)


def _paths_of_others(status: Status, present: Sequence[HistoryEvent]) -> Iterator[Finding]:
    """Yield the broken unicast paths between other members. Only their ends warn of them."""
    broken = {frozenset(event.nodes): event for event in present if event.details.get("warning") == "unicast"}
    others = {member.nodeid for member in status.members} - {status.nodeid}
    for ends, event in broken.items():
        if ends <= others:
            problem, remedy = (str(event.details.get(part, "")) for part in ("problem", "remedy"))
            facts = warning_facts(ClusterWarning("unicast", event.nodes, event_text(event), problem, remedy))
            yield found("unicast", tuple(sorted(ends)), (event,), **facts)


def _crash_loops(nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float) -> Iterator[Finding]:
    crashes = [event for event in events if event.kind == "crashed" and is_recent(event, now)]
    for nodeid, count in Counter(event.node for event in crashes).items():
        if count >= CRASH_LOOP_MIN and any(node.nodeid == nodeid for node in nodes):
            yield found("crash_loop", (nodeid,), tuple(each for each in crashes if each.node == nodeid), count=count)


def _lost_tokens(events: Sequence[HistoryEvent], now: float) -> Iterator[Finding]:
    rings = [event for event in events if event.kind == "membership" and is_recent(event, now)]
    # Before a node joins, its attempts to do so re-form the rings on both sides.
    since = max((event.time for event in rings if joined_in(event)), default=0.0)
    lost = tuple(event for event in rings if not event.nodes and event.time >= since)
    # The daemon merges repeats into one event.
    repeats = [event.details.get("times", 1) for event in lost]
    count = sum(min(each, 1000) if isinstance(each, int) else 1 for each in repeats)
    if count >= LOST_RINGS:
        yield found("loss.token", (), lost, count=count)
