"""Why nodes are absent from the ring."""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from totemd.client.records import ClusterWarning, HistoryEvent, Node, Status
from totemd.diagnosis.causes import current_state, path_faults, path_to, sign_of, with_ruled_out
from totemd.diagnosis.detector_messages import QUARANTINE, next_attempt_text
from totemd.diagnosis.finding import Finding, because, found
from totemd.diagnosis.incidents import departures, joined_in, lacked_disk
from totemd.ids import NodeId
from totemd.naming import excerpt, phrase
from totemd.record import replace

TOGETHER_S: Final = 3.0
"""Nodes that became unreachable within this time of each other are taken to share a cause."""

FAST_ROUND_TRIP_MS: Final = 100.0
"""A network path is blamed for delays only if even its fastest probe takes this long."""

_SCARCE: Final = ("slow_link", "overload")
"""The reasons for a quarantine that also explain the loss and delay that probes find."""
_OTHER_KEY: Final = "neighbour"
_BROKEN_LINK_KINDS: Final = ("deaf", "unheard")
_MISMATCH_KINDS: Final = ("nodelist", "transport")
ABSENCE_WARNING_KINDS: Final = (_OTHER_KEY, QUARANTINE, *_BROKEN_LINK_KINDS, *_MISMATCH_KINDS)
"""The kinds of daemon warning that explain why a node is missing from the ring."""


def warning_facts(warning: ClusterWarning) -> dict[str, Any]:
    """Return the two parts of a warning, as the facts `problem` and `advice`."""
    whole = phrase(warning.text, warning.mentions)
    problem = excerpt(whole, warning.problem or warning.text)
    remedy = excerpt(whole, warning.remedy)
    return {"problem": problem, "advice": remedy or found("step.log")}


def absent_nodes(status: Status, nodes: Sequence[Node]) -> set[NodeId]:
    """Return the nodes that belong in the ring but are missing."""
    return {node.nodeid for node in nodes if node.state != "leaving"} - {member.nodeid for member in status.members}


def is_managed(status: Status) -> bool:
    """Return whether the cluster replicates its configuration. Only then can nodes be removed or replaced."""
    return status.configuration is not None and status.configuration.cluster_id is not None


def absences(status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent]) -> list[Finding]:
    """Return one finding for each group of nodes that are absent for one reason. Unknown causes come last."""
    absent = [absence_of(nodeid, status, events) for nodeid in sorted(absent_nodes(status, nodes))]
    unexplained = [each for each in absent if each.facts.get("fault_kind") not in _SCARCE]
    probed = {each.nodes[0]: path for each in unexplained if sign_of(path := path_to(each.nodes[0], status))}
    result = [_kept_out_by(each, status, absent) for each in path_faults(status, [*probed.values()], len(nodes))]
    rest = [each for each in absent if each.nodes[0] not in probed]
    if rest or not result:
        result += [_with_details(each, status) for each in _unprobed(status, rest, len(nodes))]
    return sorted(result, key=lambda each: "unknown" in (each.cause, each.root_cause))


def absence_of(nodeid: NodeId, status: Status, events: Sequence[HistoryEvent]) -> Finding:
    """Return why one node is absent, before the path probes' signs and the other absences are considered."""
    returns = [place for place, event in enumerate(events) if event.node != nodeid and nodeid in joined_in(event)]
    # Events before the node's last return do not explain this absence.
    event, cause = next(departures(nodeid, events[returns[-1] + 1 if returns else 0 :]), (None, None))
    who, evidence = (nodeid,), () if event is None else (event,)
    for warning in status.warnings:
        # If a broken link excludes this node, that explains the absence of all others.
        if warning.kind in _BROKEN_LINK_KINDS and (nodeid in warning.nodes or warning.nodes[0] == status.nodeid):
            return found("cut.link", who, evidence, **_broken_link(warning, status))
        if warning.kind == _OTHER_KEY and nodeid in warning.nodes:
            return found("key", who, evidence)
        if warning.kind in _MISMATCH_KINDS and nodeid in warning.nodes:
            return found("file.mismatch", who, evidence, **warning_facts(warning))
    if case := _quarantine(status, who):
        return found("quarantined.held", who, evidence, **case)
    state = current_state(path_to(nodeid, status), cause)
    # The daemon cannot start again without its disk, so a closed port is no sign of a crash.
    if event is not None and lacked_disk(nodeid, event) and state in ("left", "crash"):
        state = "left.disk"
    return found(state, who, evidence)


def _broken_link(warning: ClusterWarning, status: Status) -> dict[str, Any]:
    excluded, others = warning.nodes[:1], warning.nodes[1:]
    kinds = {each.kind for each in status.warnings if each.kind in _BROKEN_LINK_KINDS and each.nodes[:1] == excluded}
    deaf, unheard = (excluded, others) if warning.kind == "deaf" else (others, excluded)
    direction = "in both directions" if len(kinds) == 2 else "in one direction"
    return {"excluded": excluded[0], "deaf": deaf, "unheard": unheard, "direction": direction}


def _quarantine(status: Status, who: tuple[NodeId, ...]) -> dict[str, Any]:
    """Return the facts of a single node's quarantine, if it has one."""
    for case in status.quarantined:
        if (case.nodeid,) == who:
            readmit = found("step.readmit", who) if case.state == "waiting" else None
            reason = phrase(case.evidence, case.mentions)
            facts = {"fault_kind": case.reason, "reason": reason, "next_attempt": next_attempt_text(case)}
            return {**facts, "readmit": readmit}
    return {}


def _evidence(absent: Sequence[Finding]) -> tuple[HistoryEvent, ...]:
    return tuple({(event.node, event.number): event for each in absent for event in each.evidence}.values())


def _ids(absent: Sequence[Finding]) -> tuple[NodeId, ...]:
    return tuple(each.nodes[0] for each in absent)


def _kept_out_by(fault: Finding, status: Status, absent: Sequence[Finding]) -> Finding:
    """Return a fault that the probes have found, extended by who is kept out of the ring because of it."""
    finer, is_local = fault.root_cause or fault.cause, fault.nodes == (status.nodeid,)
    fault = replace(fault, evidence=_evidence([each for each in absent if is_local or each.nodes[0] in fault.nodes]))
    if is_local:
        cause = "excluded" if status.excluded_by else "isolated"
        return replace(because(fault, f"{cause}.fault", by=status.excluded_by), cause=cause, root_cause=finer)
    if fault.root_cause or not (case := _quarantine(status, fault.nodes)):
        return fault
    # If the failure detector saw the same fault, its figures say more.
    code = "quarantined.confirmed" if case["fault_kind"] == finer else "quarantined.fault"
    return replace(because(fault, code, **case), cause="quarantined", root_cause=finer)


def _unprobed(status: Status, absent: Sequence[Finding], node_count: int) -> list[Finding]:
    """Explain absences for which the probes have found no fault, from how and when the nodes left."""
    me, causes = (status.nodeid,), {each.cause for each in absent}
    if status.excluded_by and not any(sign_of(path_to(nodeid, status)) for nodeid in status.excluded_by):
        # The others only seem absent. A broken link is the more precise reason, so it comes first.
        others = [each for each in absent if each.nodes[0] not in status.excluded_by]
        return [
            *_grouped([each for each in absent if each.cause == "cut"]),
            found("excluded", me, by=status.excluded_by),
            *_grouped([each for each in others if each.cause not in ("cut", "quarantined")]),
        ]
    is_alone = len(status.members) < 2 and len(absent) == node_count - 1 > 1
    if is_alone and (causes <= {"silence", "hang"} or "key" in causes <= {"key", "unseen"}):
        seen = [each for each in absent if each.cause != "unseen"]
        code = "key.local" if "key" in causes else "isolated.firewall" if causes == {"hang"} else "isolated"
        return [found(code, me, _evidence(seen), others=_ids(seen))]
    silent = [each for each in absent if each.cause == "silence"]
    ages = [age for nodeid in _ids(silent) if (age := path_to(nodeid, status).absent_s) is not None]
    if len(silent) > 1 and (max(ages) - min(ages) <= TOGETHER_S if ages else len(_evidence(silent)) == 1):
        members = tuple(member.nodeid for member in status.members)
        partition = found("silence.partition", _ids(silent), _evidence(silent), members=members)
        return [partition, *_grouped([each for each in absent if each.cause != "silence"])]
    return [*_grouped(absent)]


def _grouped(absent: Sequence[Finding]) -> Iterator[Finding]:
    """Merge the nodes that left at the same time and for the same reason."""
    while absent:
        first = absent[0]
        same = [each for each in absent if replace(each, nodes=first.nodes) == first]
        same = same[:1] if first.code == "quarantined.held" else same
        yield replace(first, nodes=_ids(same))
        absent = [each for each in absent if each not in same]


def _with_details(absence: Finding, status: Status) -> Finding:
    """Add the further steps of the remedy, the fault behind a quarantine, and what has been ruled out."""
    who, facts = absence.nodes[:1], dict(absence.facts)
    if absence.cause == "key":
        facts["rejoin"] = _fetch_key(status, who)
    elif absence.code == "cut.link":
        case = _quarantine(status, who)
        facts |= {"wait": found("step.wait", who, **case) if case else None, "readmit": case.get("readmit")}
    elif (fault := facts.get("fault_kind")) in _SCARCE:
        absence = replace(absence, code=f"quarantined.{fault}", root_cause=fault)
    elif absence.cause in ("quarantined", "excluded"):
        fastest_ms = path_to(who[0], status).round_trip_ms or 0.0
        # The failure detector's round trips include the time for which a daemon stalls. The fastest probe does not.
        if fault == "delay" and fastest_ms < FAST_ROUND_TRIP_MS:
            absence, fault = replace(absence, code="quarantined.slow"), None
        # The detector cannot tell a flapping link from a stalling daemon, or say why a node is unreachable.
        absence = replace(absence, root_cause=fault if fault in ("loss", "delay", "mtu", "cut") else "unknown")
    return with_ruled_out(replace(absence, facts=facts), status, set(absence.nodes) - {status.nodeid})


def _fetch_key(status: Status, who: tuple[NodeId, ...]) -> Finding | None:
    if is_managed(status) and who == (status.nodeid,):
        return found("step.fetch_own_key", rejoin=found("step.rejoin", node=status.nodeid, options=""))
    # A side without quorum cannot tell which of two keys is the cluster's, and could not invite anyone.
    return found("step.fetch_key", who) if is_managed(status) and status.quorate else None
