"""Diagnosis of the cluster's problems for `totemctl why`, each as one sentence with evidence and a suggested fix.

The only inputs are one daemon's status, its list of nodes and the event history. Causes that cannot be distinguished
yet, such as a pulled cable and a power cut, are reported as undecided. When the affected node rejoins and shares the
events it recorded, the explanation changes.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from totemd.client.records import ClusterWarning, HistoryEvent, Node, PathEvidence, Status
from totemd.diagnosis.absences import (
    ABSENCE_WARNING_KINDS,
    ABSENT,
    CLOCK_SKEW_S,
    Absence,
    absence_of,
    key_remedy,
    overloaded_resource,
    return_of,
)
from totemd.diagnosis.causes import RULES, Rule, path_to, rule_for, ruled_out
from totemd.diagnosis.detector_messages import (
    exclusion_text,
    forming_text,
    lease_text,
    next_attempt_text,
    quarantine_text,
    quorum_blocker,
)
from totemd.diagnosis.event_order import in_ring_order, ring_seq_of
from totemd.diagnosis.remedies import IF_LOST, failed_write_repair, is_managed
from totemd.diagnosis.witness import missing_vote
from totemd.errors import refusal_sentence
from totemd.ids import NodeId
from totemd.record import record
from totemd.services.history.event_texts import listed

RECENT_S: Final = 600.0
"""How long after a daemon stall or a token loss the diagnosis still reports it."""

TOGETHER_S: Final = 3.0
"""Nodes that became unreachable within this time of each other are taken to share a cause."""

STALL_S: Final = 1.0
"""The minimum length of a daemon stall that is reported even if no token was lost."""
# A shorter stall cannot have caused the loss.
SHORT_STALL_S: Final = 0.5
"""The minimum duration at which a daemon stall is reported, if the token was lost at the same time."""

LOST_TOKEN_S: Final = 5.0
"""The maximum time between a daemon's stall and a token loss for the stall to be considered the cause."""

# A token loss counts only if the ring re-formed with the same members.
LOST_RINGS: Final = 3
"""How many recent token losses it takes for `totemctl why` to report packet loss as a problem."""

PAUSE_GRACE_S: Final = 10.0
"""How long a node may overrun a pause announced with `totemctl pause` before it is reported as a problem."""

FAST_ROUND_TRIP_MS: Final = 100.0
"""A network path is blamed for delays only if even its fastest probe takes this long."""

CRASH_LOOP_MIN: Final = 3
"""The number of recent crashes of one node that count as a crash loop."""

_MULTICAST: Final = "multicast"
_UNICAST: Final = "unicast"
_LOSS: Final = "loss"
"""The value of the `kind` field in the daemon's status warnings about packet loss."""

_LINK: Final = "link down"
"""The `kind` of the status warning that says that one of the redundant links to a node is down."""

_CHANGE_KINDS: Final = ("membership", "quorum_gained", "quorum_lost", "configuration", "link_up", "disk_works")
"""The kinds of history event that `totemctl why` may show as the most recent change when nothing is wrong."""


@record
class Explanation:
    """The diagnosis of one cluster problem or recent change: its cause, description, remedy and evidence."""

    cause: str
    """A machine-readable code for the cause, such as "crash", "cut" (broken link) or "key" (key mismatch).

    More values may be added.
    """
    sentence: str
    """The human-readable description. Nodes are named by id."""
    remedy: str
    """The suggested next step; empty if there is nothing to do."""
    undecided: str = ""
    """The part of the diagnosis that is still uncertain, such as which end of a link is at fault; empty if none is."""
    nodes: tuple[NodeId, ...] = ()
    """The affected nodes; empty if the whole ring is affected."""
    evidence: tuple[HistoryEvent, ...] = ()
    """The history events on which the diagnosis is based, oldest first."""
    root_cause: str = ""
    """A more specific code for the problem than `cause`, or "" if there is none.

    For example, `cause` may be "silence" (nodes are unreachable) while `root_cause` is "partition".
    """
    ruled_out: tuple[str, ...] = ()
    """The faults that the daemon's network tests have ruled out. Set only if the cause is unknown."""


def explain(
    status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float, *, all_checked: bool = True
) -> tuple[Explanation, ...]:
    """Explain the cluster's current problems or, if it is healthy, the most recent change in its state.

    Return at least one explanation, the most important first. `events` are the latest history events, in order. `now`
    is the wall-clock time. Pass `all_checked=False` if some health checks could not be evaluated; the text then does
    not claim that the cluster is healthy.
    """
    events = in_ring_order(events)
    found = current_problems(status, nodes, events, now)
    stalls = tuple(host_stalls(events, now))
    if found:
        return (*found, *stalls)
    # Report past incidents newest first, unless a stall explains why the ring re-formed with the same members.
    last = _last_change(events, all_checked)
    others = [stall for stall in stalls if stall.evidence[0] not in last.evidence]
    lost = any(_coincides_with_token_loss(stall.evidence[0], events) for stall in others)
    if last.cause == "membership" and not last.nodes and lost:
        return (*others, last)
    return tuple(sorted([last, *others], key=lambda each: [-events.index(event) for event in each.evidence[-1:]]))


def current_problems(
    status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float
) -> tuple[Explanation, ...]:
    """Return the current problems, the most important first. The result is empty for a healthy cluster."""
    found = [each for area in problems_by_area(status, nodes, events, now).values() for each in area]
    return tuple(
        found
        if status.quorate or _given_up(status, events)
        else _without_quorum(status, found, _way_to_quorum(status, nodes, events))
    )


def problems_by_area(
    status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float
) -> dict[str, list[Explanation]]:
    """Return the cluster's current problems, grouped by health check ("members", "links" ...).

    Lost quorum is left out.
    """
    events = in_ring_order(events)
    losses = [*_losses(status, events)]
    # The beats' loss warning has figures, so it replaces the probes' finding. Other findings explain lost beats.
    suspects = [*_findings(status, [path for path in status.paths if path.absent_s is None], len(nodes))]
    suspects = [each for each in suspects if not any(_is_same(each, loss) for loss in losses)]
    if any(warning.kind == _MULTICAST for warning in status.warnings):
        suspects = [each for each in suspects if each.cause != _MULTICAST]
    absences = [*_refusals(status), *_forced_quorum(status, nodes), *_absences(status, nodes, events)]
    areas = {
        "members": absences,
        "state_disk": [*_disk_failures(events)],
        "configuration_file": [*_refused_files(events)],
        "links": [*suspects, *_links(status, nodes, events), *losses],
        "daemon_warnings": [*_warnings(status, events), *_paths_of_others(status, events)],
        "ring_stability": [*_crash_loops(events, now), *(() if losses or suspects else _lost_tokens(events, now))],
    }
    if given_up := _given_up(status, events):
        # The other nodes only seem absent, and no repair would bring them back.
        return {area: given_up if area == "members" else [] for area in areas}
    return areas


def _given_up(status: Status, events: Sequence[HistoryEvent]) -> list[Explanation]:
    """Return why this daemon no longer acts for its node, if that is so."""
    return [each for each in _warnings(status, events) if each.cause in ("removed", "clone")]


def is_measured(found: Explanation) -> bool:
    """Return whether a diagnosis names a directly detected fault, such as a broken link or a firewall.

    Such faults are reported first, because they can cause other problems, such as a stalled ring.
    """
    return (found.root_cause or found.cause) in {"cut", *(rule.id for rule in RULES if not rule.refines)}


def _is_recent(event: HistoryEvent, now: float) -> bool:
    return now - RECENT_S < event.time <= now + CLOCK_SKEW_S


def _is_same(one: Explanation, other: Explanation) -> bool:
    return one.cause == other.cause and one.nodes == other.nodes


def _findings(status: Status, paths: Sequence[PathEvidence], node_count: int) -> Iterator[Explanation]:
    """Diagnose faults such as packet loss or a firewall from `paths`, the network test results for each peer node.

    Nodes that have the same fault are reported in one explanation.
    """
    matched = [(rule_for(path), path) for path in paths]
    for rule in RULES:
        same = [path for found, path in matched if found is rule]
        if rule.mutual and len(same) == node_count - 1 > 1:
            yield _finding(rule, same[0], (status.nodeid,))
        elif "{path." in rule.sentence:
            yield from (_finding(rule, path, (path.nodeid,)) for path in same)
        elif same:
            yield _finding(rule, same[0], tuple(path.nodeid for path in same))


def _finding(rule: Rule, path: PathEvidence, who: tuple[NodeId, ...]) -> Explanation:
    sentence = rule.sentence.format(who=listed(who), path=path)
    finer = rule.id if rule.refines else ""
    return Explanation(rule.refines or rule.id, sentence, rule.remedy, rule.undecided, who, root_cause=finer)


def _with_consequence(found: Explanation, status: Status, absences: Sequence[Absence]) -> Explanation:
    """Return the network fault diagnosis `found`, extended to say which node is kept out of the ring.

    `absences` supplies the evidence: the history events that show the affected nodes leaving.
    """
    finer = found.root_cause or found.cause
    if found.nodes == (status.nodeid,):
        sentence = f"{found.sentence}; {exclusion_text(status) or 'this node is alone'}"
        cause = "excluded" if status.excluded_by else "isolated"
        return replace(found, cause=cause, root_cause=finer, sentence=sentence, evidence=_departure_events(absences))
    found = replace(found, evidence=_departure_events([each for each in absences if each.nodeid in found.nodes]))
    case = next((each for each in status.quarantined if (each.nodeid,) == found.nodes), None)
    if case is None or found.root_cause:
        return found
    sentence = f"node {case.nodeid} is quarantined: {found.sentence}; {next_attempt_text(case)}"
    remedy = found.remedy
    if case.state == "waiting":
        remedy = f"{remedy}; after the repair, `totemctl cluster readmit {case.nodeid}` lets the node rejoin sooner"
    sentence = quarantine_text(case) if case.reason == finer else sentence
    return replace(found, cause="quarantined", root_cause=finer, sentence=sentence, remedy=remedy)


def _departure_events(absences: Collection[Absence]) -> tuple[HistoryEvent, ...]:
    return tuple({(each.event.node, each.event.number): each.event for each in absences if each.event}.values())


def _refusals(status: Status) -> Iterator[Explanation]:
    """Yield the reasons why this node cannot join the ring: other nodes refuse it, or it has an MTU problem."""
    me = status.nodeid
    reasons = dict.fromkeys((refusal.text, refusal.remedy) for refusal in status.refused_by)
    for text, remedy in reasons:
        by = tuple(refusal.nodeid for refusal in status.refused_by if refusal.text == text)
        reason = refusal_sentence(f"node {me}", text)
        sentence = f"{listed(by)} refuse{'s' * (len(by) == 1)} node {me}: {reason}"
        yield Explanation("refused", sentence, remedy, "", (me,))
    if status.kept_out is not None:
        text = f"node {me} is excluded from the ring: {status.kept_out.text}"
        yield Explanation("mtu", text, status.kept_out.remedy, "", (me,))


def _forced_quorum(status: Status, nodes: Sequence[Node]) -> Iterator[Explanation]:
    """Report that an administrator has lowered the expected votes, which allows a split brain."""
    forced = status.forced
    if forced is None or forced.votes >= forced.configured or not status.quorate:
        return
    absent = tuple(sorted({node.nodeid for node in nodes} - {member.nodeid for member in status.members}))
    if absent:
        until = "for a limited time" if forced.timed else "without a time limit"
        sentence = (
            f"quorum is forced {until} (expected votes: {forced.votes} instead of {forced.configured}), "
            f"so nothing keeps {listed(absent)} from forming a second cluster"
        )
        remedy = "bring the absent nodes back" + (f"; {IF_LOST}" if is_managed(status) else "")
        yield Explanation("forced", sentence, remedy, "", absent)


def _absences(status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    """Yield explanations of why nodes are missing from the ring, grouping nodes that left together for one reason."""
    members = {member.nodeid for member in status.members}
    absences = [
        absence_of(node, status, events) for node in nodes if node.nodeid not in members and node.state != "leaving"
    ]
    probed = [path for each in absences if rule_for(path := path_to(each.nodeid, status))]
    found = [_with_consequence(each, status, absences) for each in _findings(status, probed, len(nodes))]
    rest = [each for each in absences if all(path.nodeid != each.nodeid for path in probed)]
    if rest or not found:
        found += [_with_cause_details(each, status) for each in _unprobed_absences(status, rest, len(nodes))]
    yield from sorted(found, key=lambda each: "unknown" in (each.cause, each.root_cause))


def _with_cause_details(found: Explanation, status: Status) -> Explanation:
    """Return the diagnosis `found` with more detail about its cause.

    If a node was excluded for bad links, name the fault: loss, delay, MTU or a broken link. If the cause is unknown,
    list the faults that the daemon's network tests have ruled out.
    """
    if found.cause in ("quarantined", "excluded"):
        reasons = [each.reason for each in status.quarantined if each.nodeid in found.nodes]
        # The detector cannot tell a flapping link from a stalling daemon, or say why a node is unreachable.
        known = [reason for reason in reasons if reason in ("loss", "delay", "mtu", "cut")]
        # The failure detector's round trips include the time for which a daemon stalls. The fastest probe does not.
        fastest_ms = [path_to(nodeid, status).round_trip_ms for nodeid in found.nodes]
        if "delay" in known and not any(each is not None and each >= FAST_ROUND_TRIP_MS for each in fastest_ms):
            known, found = [], replace(found, undecided="the network may be slow, or the node's daemon may be stalling")
        found = replace(found, root_cause=known[0] if known else "unknown")
    if "unknown" not in (found.cause, found.root_cause):
        return found
    return replace(found, ruled_out=ruled_out_for(status, set(found.nodes) - {status.nodeid}))


def ruled_out_for(status: Status, nodes: Collection[NodeId] = ()) -> tuple[str, ...]:
    """Return the faults that the daemon's network tests have ruled out for all `nodes` (default: all tested nodes)."""
    lists = [ruled_out(path) for path in status.paths if not nodes or path.nodeid in nodes]
    return tuple(fault for first in lists[:1] for fault in first if all(fault in each for each in lists))


def _unprobed_absences(status: Status, absences: Sequence[Absence], node_count: int) -> Iterator[Explanation]:
    """Explain why nodes are missing from the ring when the daemon's network tests have found no fault.

    The explanations rely on how and when each node left. For example, if several nodes became unreachable at once, a
    network partition is likely.
    """
    if status.excluded_by and not any(rule_for(path_to(nodeid, status)) for nodeid in status.excluded_by):
        # The others only seem absent. A broken link is the more precise reason, so it comes first.
        yield from _group_absences([each for each in absences if each.cause == "cut"])
        yield _excluded(status)
        others = [each for each in absences if each.nodeid not in status.excluded_by]
        yield from _group_absences([each for each in others if each.cause not in ("cut", "quarantined")])
        return
    if len(status.members) < 2 and len(absences) == node_count - 1 > 1:
        causes = {absence.cause for absence in absences}
        if causes <= {"silence", "hang"} or "key" in causes <= {"key", "unseen"}:
            yield _isolated(status, [absence for absence in absences if absence.cause != "unseen"])
            return
    unreachable = [each for each in absences if each.cause == "silence"]
    if len(unreachable) > 1 and _left_together(status, unreachable):
        yield _partition(status, unreachable)
        absences = [each for each in absences if each.cause != "silence"]
    yield from _group_absences(absences)


def _left_together(status: Status, absences: Sequence[Absence]) -> bool:
    ages = [age for each in absences if (age := path_to(each.nodeid, status).absent_s) is not None]
    return max(ages) - min(ages) <= TOGETHER_S if ages else len(_departure_events(absences)) == 1


def _partition(status: Status, absences: Sequence[Absence]) -> Explanation:
    far, near = tuple(each.nodeid for each in absences), [member.nodeid for member in status.members]
    sentence = (
        f"{ABSENT['silence'].of_several.format(nodes=listed(far))}, all since the same moment: "
        f"most likely a network partition separates them from {listed(near)}"
    )
    remedy = "check the switches and links between the two groups; do not force quorum, as the others may be running"
    undecided = "the absent nodes may have formed a ring of their own, or they may have lost power together"
    return Explanation("silence", sentence, remedy, undecided, far, _departure_events(absences), "partition")


def _excluded(status: Status) -> Explanation:
    """Explain that other nodes keep this node out of their ring because its links are bad."""
    # Those nodes have the evidence, so the remedy refers the user to one of them.
    remedy = (
        f"run `totemctl why` on node {status.excluded_by[0]} to see why this node is excluded and when it may rejoin. "
        f"Once the network is repaired, you can end the wait from node {status.excluded_by[0]}: "
        f"totemctl cluster readmit {status.nodeid}"
    )
    return Explanation("excluded", exclusion_text(status), remedy, "", (status.nodeid,))


def _group_absences(absences: Sequence[Absence]) -> Iterator[Explanation]:
    """Turn the per-node diagnoses of why nodes are missing from the ring into explanations for the operator.

    Nodes that left at the same time and for the same reason are combined into one explanation.
    """
    groups: dict[object, list[Absence]] = {}
    for absence in absences:
        event = absence.event
        key = absence.cause, absence.sentence, event and (event.node, event.number)
        groups.setdefault(key, []).append(absence)
    for same in groups.values():
        first, who = same[0], tuple(absence.nodeid for absence in same)
        words = ABSENT[first.cause]
        sentence = first.sentence or (words.of_one if len(who) == 1 else words.of_several).format(nodes=listed(who))
        evidence = () if first.event is None else (first.event,)
        yield Explanation(first.cause, sentence, first.remedy or words.remedy, words.undecided, who, evidence)


def _isolated(status: Status, absences: Collection[Absence]) -> Explanation:
    """Explain why this node reaches no other node: its network or its key is at fault, or the others are down."""
    me, others = status.nodeid, listed(tuple(absence.nodeid for absence in absences))
    evidence = _departure_events(absences)
    if all(absence.cause == "key" for absence in absences):
        sentence = f"node {me} uses a different key than {others}: it cannot decrypt the packets it receives"
        return Explanation("key", sentence, key_remedy(status, me), "", (me,), evidence)
    sentence = f"node {me} cannot reach any other node: either its own network is cut, or {others} are down"
    remedy = "see whether the other hosts are running; if they are, check this host's cable, switch port and firewall"
    if all(absence.cause == "hang" for absence in absences):
        sentence = (
            f"node {me} receives nothing from the other daemons, although the hosts of {others} answer: "
            f"most likely the firewall on node {me} drops the ring's packets"
        )
        remedy = "allow the ring's UDP port and multicast in this host's firewall (see `nft list ruleset`)"
    undecided = f"the other nodes may still be running without node {me}; check on one of them"
    return Explanation("isolated", sentence, remedy, undecided, (me,), evidence)


def _way_to_quorum(status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent]) -> str:
    """Return how to regain quorum without the absent nodes, or "" if some of them may be running.

    `cluster recover` makes its own checks, and asks first. A ring that is configured by hand can only lower its
    expected votes, which is safe only if every absent daemon reported its own shutdown or crash, and its host still
    answers.
    """
    members, events = {member.nodeid for member in status.members}, in_ring_order(events)
    absent = [node for node in nodes if node.nodeid not in members]
    if is_managed(status):
        causes = {absence_of(node, status, events).cause for node in absent}
        return IF_LOST if causes and causes <= {"left", "crash", "silence", "unseen"} else ""
    for node in absent:
        path = path_to(node.nodeid, status)
        has_ended = path.departure in ("left", "crashed") and path.host and not rule_for(path)
        if not has_ended or absence_of(node, status, events).cause not in ("left", "crash"):
            return ""
    if not absent:
        return ""
    return (
        "if the absent daemons are still stopped and will stay stopped, "
        f"lower the expected votes: totemctl cluster expected {max(1, status.votes.total)}"
    )


def _without_quorum(status: Status, found: list[Explanation], hint: str) -> list[Explanation]:
    """Explain why this node has no quorum, and return that explanation followed by the other problems.

    `found` lists the diagnosed problems, most important first. If too few votes are present, the first problem (such as
    a crashed node) is taken as the cause and merged into the explanation. `hint` is optional advice on continuing
    without the absent nodes.
    """
    votes = status.votes
    if votes.total >= votes.quorum > 0 and any(map(is_measured, found)):
        found = sorted(found, key=lambda each: not is_measured(each))
        sentence = f"there is no quorum ({quorum_blocker(status) or 'although enough votes are present'})"
        return [replace(found[0], sentence=f"{sentence}: {found[0].sentence}"), *found[1:]]
    if lease := lease_text(status):
        withheld = status.lease is not None and bool(status.lease.withheld_by)
        remedy = (
            "wait: a withheld vote counts again automatically when the delay ends"
            if withheld
            else "wait: quorum returns by itself when this node hears from enough members again, or a new ring forms"
        )
        lost = Explanation("lease", f"there is no quorum although enough votes are present: {lease}", remedy)
        # A withheld vote is a cause. A lapsed lease is only a symptom.
        return [lost if withheld else _unexplained(lost, status), *found]
    count = f"{votes.total} of {votes.expected} votes present, {votes.quorum} needed"
    if votes.total >= votes.quorum > 0:
        return _inquorate_despite_votes(status, found)
    if refusal := missing_vote(status):
        # A stale node can take over, which keeps the other node in the cluster.
        remedy = f"{refusal[1]}; {hint}" if hint and status.witness and status.witness.state != "stale" else refusal[1]
        return _without_witness(f"there is no quorum ({count}): {refusal[0]}", remedy, found)
    if (
        not found
        and status.ring_state == "operational"
        and 0 < votes.total == sum(each.votes for each in status.members)
    ):
        sentence = f"there is no quorum: {count}; expected_votes exceeds the votes of all nodes in the nodelist"
        remedy = (
            "correct quorum.expected_votes; or, if it deliberately includes the votes of nodes that corosync.conf "
            "does not list, start those nodes"
        )
        return [Explanation("no_quorum", sentence, remedy)]
    if not found:
        why = (
            "wait_for_all blocks quorum until all nodes have been present at the same time"
            if "WaitForAll" in status.flags
            else "either the ring is still forming, or its members have too few votes"
        )
        return [Explanation("no_quorum", f"there is no quorum: {count}; {why}", "see totemctl cluster status")]
    first, *others = found
    sentence = f"there is no quorum ({count}): {first.sentence}"
    return [replace(first, sentence=sentence, remedy=f"{first.remedy}; {hint}" if hint else first.remedy), *others]


def _without_witness(sentence: str, remedy: str, found: list[Explanation]) -> list[Explanation]:
    """Explain that a two-node cluster has no quorum because both the other node and the witness fail to vote.

    `found` lists the diagnosed problems, starting with the other node's absence. `sentence` and `remedy` describe the
    witness problem. Return the list with its first entry extended to name both causes and both remedies.
    """
    if not found:
        return [Explanation("witness", sentence, remedy)]
    first, *others = found
    remedies = "; ".join(filter(None, (first.remedy, remedy)))
    return [replace(first, sentence=f"{sentence}; {first.sentence}", remedy=remedies), *others]


def _inquorate_despite_votes(status: Status, found: list[Explanation]) -> list[Explanation]:
    """Explain why there is no quorum although enough votes are present.

    Return that explanation, followed by the other diagnosed problems (`found`).
    """
    text = "there is no quorum although enough votes are present"
    reason = quorum_blocker(status)
    if reason and not forming_text(status) and found and status.votes.total < status.votes.expected:
        # wait_for_all waits for the absent nodes, so their diagnosis and remedy apply.
        return [replace(found[0], sentence=f"{text}: {reason}, and {found[0].sentence}"), *found[1:]]
    remedy = "if this lasts, run `totemctl cluster doctor` on two nodes at once"
    lost = Explanation("no_quorum", f"{text}: {reason}" if reason else text, remedy)
    return [lost if reason and not forming_text(status) else _unexplained(lost, status), *found]


def _unexplained(symptom: Explanation, status: Status) -> Explanation:
    """Append "the cause is unknown" to a problem's description, and list the faults that network tests ruled out."""
    sentence = f"{symptom.sentence}; the cause is unknown"
    return replace(symptom, sentence=sentence, root_cause="unknown", ruled_out=ruled_out_for(status))


def _disk_failures(events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    for event in _latest_of_each(events, ("disk_failed", "disk_works"), ("disk_failed",)):
        remedy = failed_write_repair(event.text, f"node {event.node}")
        yield Explanation("disk", event.text, remedy, "", (event.node,), (event,))


def _refused_files(events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    kinds = ("configuration", "configuration_refused", "started")
    for event in _latest_of_each(events, kinds, ("configuration_refused",)):
        remedy = f"fix the file on node {event.node} (check with totemd -t), then: totemctl reload"
        yield Explanation("file", event.text, remedy, "", (event.node,), (event,))


def _latest_of_each(
    events: Sequence[HistoryEvent], kinds: Collection[str], wanted: Collection[str]
) -> Iterator[HistoryEvent]:
    """Take each node's latest history event of the given `kinds`, and yield the event if its kind is in `wanted`.

    This finds conditions that still hold, such as a "disk_failed" event with no later "disk_works".
    """
    latest = {event.node: event for event in events if event.kind in kinds}
    yield from (event for event in latest.values() if event.kind in wanted)


def _links(status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    """Yield an explanation for each link that is down between nodes that still have another working link."""
    # This node's link failures come from the daemon's warnings, and those of other nodes from the event history.
    remedy = ABSENT["cut"].remedy
    for warning in status.warnings:
        if warning.kind == _LINK:
            undecided = "the fault may be at either end of the link" if len(warning.nodes) == 2 else ""
            yield Explanation("link_down", warning.text, remedy, undecided, warning.nodes)
    members = {member.nodeid for member in status.members}
    # Assume that a node unreachable from here on a link is unreachable for the others too, and report it once.
    known = {(link.number, node.nodeid) for node in nodes for link in node.links if not link.up}
    for number, event, peers in _down_links_in_history(events):
        ends = {event.node, *peers}
        if status.nodeid in ends or not ends <= members or any((number, end) in known for end in ends):
            continue
        known |= {(number, end) for end in ends}
        undecided = "the fault may be at either end of the link" if len(ends) == 2 else ""
        yield Explanation("link_down", event.text, remedy, undecided, tuple(sorted(ends)), (event,))


def _down_links_in_history(events: Sequence[HistoryEvent]) -> Iterator[tuple[int, HistoryEvent, set[NodeId]]]:
    """Yield the network links that are still down according to the cluster's event history.

    Each item is (link number, "link_down" event, peers). `peers` are the nodes that the event's reporter still cannot
    reach over the link.
    """
    down: dict[tuple[NodeId, int, NodeId], HistoryEvent] = {}
    for event in events:
        if event.kind == "started":
            down = {place: report for place, report in down.items() if place[0] != event.node}
        elif event.kind in ("link_down", "link_up"):
            number, peers = event.details.get("link"), event.details.get("to")
            if not isinstance(number, int) or not isinstance(peers, list):
                continue
            for nodeid in peers:
                down.pop((event.node, number, nodeid), None)
                if event.kind == "link_down":
                    down[event.node, number, nodeid] = event
    reports = {(event.node, event.number): event for event in down.values()}
    for key, event in reports.items():
        places = [place for place, report in down.items() if (report.node, report.number) == key]
        yield places[0][1], event, {nodeid for _, _, nodeid in places}


def _losses(status: Status, events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    """Yield a diagnosis for each packet loss warning in the daemon's status."""
    for warning in status.warnings:
        if warning.kind != _LOSS:
            continue
        # The first node is at fault, unless only two nodes are involved.
        sentence, _, remedy = warning.text.rpartition(": ")
        between_two = len(warning.nodes) == 2
        nodes = warning.nodes if between_two else warning.nodes[:1]
        undecided = "either end of the link may be losing the packets" if between_two else ""
        yield Explanation("loss", sentence, remedy, undecided, nodes, _warning_evidence(warning, events))


def _warning_evidence(warning: ClusterWarning, events: Sequence[HistoryEvent]) -> tuple[HistoryEvent, ...]:
    """Find the entry in the cluster's event history that records when a warning in the daemon's status was raised.

    Return it as a one-item tuple, or () if there is none.
    """
    for event in reversed(events):
        if event.details.get("warning") == warning.kind and set(event.nodes) == set(warning.nodes):
            return (event,) if event.kind == "warning" else ()
    return ()


def host_stalls(events: Sequence[HistoryEvent], now: float) -> Iterator[Explanation]:
    """Yield an explanation for each node whose daemon stalled recently, unless `totemctl pause` announced the stall."""
    events = in_ring_order(events)
    latest = {event.node: event for event in events if event.kind == "stalled" and _is_recent(event, now)}
    for event in latest.values():
        seconds = event.details.get("seconds", 0)
        counts = seconds >= STALL_S or (seconds >= SHORT_STALL_S and _coincides_with_token_loss(event, events))
        if counts and event.node not in paused(events, event.time):
            yield stalled(event)


def _coincides_with_token_loss(stall: HistoryEvent, events: Sequence[HistoryEvent]) -> bool:
    """Return whether the ring lost its token at about the time (within LOST_TOKEN_S) that a daemon froze.

    `stall` is the history event that reports the freeze. In the history (`events`), a token loss appears as a new ring
    with unchanged members.
    """
    if ring_seq_of(stall) is not None:
        following = next((each for each in events[events.index(stall) :] if each.kind == "membership"), None)
        events = [following] if following else []
    return any(
        event.kind == "membership" and not event.nodes and abs(event.time - stall.time) < LOST_TOKEN_S
        for event in events
    )


def paused(events: Sequence[HistoryEvent], time: float) -> set[NodeId]:
    """Return the nodes that had announced a pause (`totemctl pause`) for a period that includes `time`."""
    return {
        event.node
        for event in events
        if event.kind == "pause" and 0 <= time - event.time <= event.details.get("seconds", 0) + PAUSE_GRACE_S
    }


def stalled(event: HistoryEvent) -> Explanation:
    """Build the explanation for a daemon stall, blaming either an overloaded host or a frozen one."""
    # The host counts as overloaded if the event shows long waits for CPU, memory or disk.
    resource = overloaded_resource(event)
    if resource:
        sentence = f"the host of node {event.node} was overloaded (processes waited for {resource}): {event.text}"
        remedy = (
            f"run `top` on node {event.node} to see what uses {resource}; check with `systemctl cat totemd` that the "
            "daemon has real-time priority"
        )
        return Explanation("overload", sentence, remedy, "", (event.node,), (event,))
    sentence = f"node {event.node} was frozen, with no sign of overload: {event.text}"
    remedy = (
        f"if the hypervisor paused, migrated or snapshotted node {event.node}, announce the next pause beforehand "
        "with: totemctl pause SECONDS"
    )
    return Explanation("frozen", sentence, remedy, "", (event.node,), (event,))


def _crash_loops(events: Sequence[HistoryEvent], now: float) -> Iterator[Explanation]:
    """Report the nodes whose daemons have recently crashed several times, even if they are running now."""
    crashes = [event for event in events if event.kind == "crashed" and _is_recent(event, now)]
    for nodeid, count in Counter(event.node for event in crashes).items():
        if count >= CRASH_LOOP_MIN:
            sentence = f"the daemon or host of node {nodeid} has crashed {count} times in ten minutes"
            remedy = f"on node {nodeid}, read `journalctl -u totemd`, and check `dmesg` for the out-of-memory killer"
            own = tuple(event for event in crashes if event.node == nodeid)
            yield Explanation("crash_loop", sentence, remedy, "", (nodeid,), own)


def _lost_tokens(events: Sequence[HistoryEvent], now: float) -> Iterator[Explanation]:
    """Yield a diagnosis of packet loss if the ring recently re-formed several times with no node joining or leaving."""
    rings = [event for event in events if event.kind == "membership" and _is_recent(event, now)]
    # Before a node joins, its attempts to do so re-form the rings on both sides.
    since = max((event.time for event in rings if event.details.get("joined")), default=0.0)
    lost = tuple(event for event in rings if not event.nodes and event.time >= since)
    count = sum(map(times, lost))
    if count >= LOST_RINGS:
        sentence = f"the ring re-formed {count} times in ten minutes with no node joining or leaving: cause unknown"
        remedy = "test the network: run `totemctl cluster doctor` on two nodes at once"
        yield Explanation(
            "loss",
            sentence,
            remedy,
            "the network may be losing packets, or daemons may be stalling",
            (),
            lost,
            "unknown",
        )


def times(event: HistoryEvent) -> int:
    """Return how many occurrences one entry of the cluster's event history stands for, capped at 1000.

    The daemon merges repeats of the same event into a single entry with a count.
    """
    count = event.details.get("times", 1)
    return min(count, 1000) if isinstance(count, int) else 1


def _warnings(status: Status, events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    """Yield a diagnosis for each warning in the daemon's status that is not about absent nodes, packet loss or
    links.
    """
    members = {member.nodeid for member in status.members}
    for warning in status.warnings:
        if warning.kind in (_LOSS, _LINK) or (
            warning.kind in ABSENCE_WARNING_KINDS and not members.issuperset(warning.nodes)
        ):
            continue
        text, _, remedy = warning.text.rpartition("; ")
        cause, sentence = warning.kind.replace(" ", "_"), text or warning.text
        yield Explanation(
            cause,
            sentence,
            remedy if text else "",
            "",
            warning.nodes,
            _warning_evidence(warning, events),
            "cut" if warning.kind == "link" else "",
        )


def _paths_of_others(status: Status, events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    """Yield the broken unicast paths that the history shows between other members. Only their ends warn of them."""
    broken: dict[frozenset[NodeId], HistoryEvent] = {}
    for event in events:
        if event.kind == "started":
            broken = {ends: report for ends, report in broken.items() if report.node != event.node}
        elif event.details.get("warning") == _UNICAST:
            broken[frozenset(event.nodes)] = event
    others = {member.nodeid for member in status.members} - {status.nodeid}
    for ends, event in broken.items():
        if event.kind == "warning" and ends <= others:
            sentence, _, remedy = event.text.rpartition("; ")
            yield Explanation(_UNICAST, sentence, remedy, "", tuple(sorted(ends)), (event,))


def _last_change(events: Sequence[HistoryEvent], all_checked: bool) -> Explanation:
    """Describe the most recent event, such as a membership change, in a cluster with no known problems.

    `all_checked` says whether every health check could be evaluated. If not, the text does not claim that all is well.
    """
    changes = [event for event in reversed(events) if event.kind in _CHANGE_KINDS]
    caveat = "no problem was found, but some checks could not be evaluated"
    if not changes:
        if all_checked:
            return Explanation(
                "nothing",
                "nothing is wrong, and the cluster's event history shows no membership or configuration changes",
                "",
            )
        return Explanation(
            "nothing", f"{caveat}; the cluster's event history shows no membership or configuration changes", ""
        )
    last = changes[0]
    # Quorum may have been regained because a node rejoined; if so, report the rejoin.
    came = changes[1] if last.kind == "quorum_gained" and len(changes) > 1 else last
    joined = came.details.get("joined")
    for nodeid in joined if isinstance(joined, list) else ():
        found = returned(nodeid, came, events)
        if found is not None:
            sentence = f"all is well again: {found.sentence}" if all_checked else f"{caveat}; {found.sentence}"
            return replace(found, sentence=sentence)
    verdict = "all is well" if all_checked else caveat
    return Explanation(last.kind, f"{verdict}; the last change: {last.text}", "", "", last.nodes, (last,))


def returned(nodeid: NodeId, joined: HistoryEvent, events: Sequence[HistoryEvent]) -> Explanation | None:
    """Explain why node `nodeid`, which has rejoined the ring, was absent.

    `joined` is the history event for the rejoin. Return None if `events` has no record of the node leaving.
    """
    found = return_of(nodeid, joined, events)
    if found is None:
        return None
    sentence, evidence = found
    remedy = next((stalled(event).remedy for event in evidence if event.kind == "stalled"), "")
    return Explanation("back", sentence, remedy, "", (nodeid,), evidence)
