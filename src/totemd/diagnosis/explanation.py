"""Why the cluster is as it is: what is wrong, or what has changed last, in one sentence, with the evidence and the next
step.

`explain` is a function of what a node says (`status`, `nodes`) and of the history, and of nothing else. What cannot be
told apart yet, a pulled cable from a power cut, say, is said to be open; once the node in question is back it has told
what it noted meanwhile, and the sentence is another one.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from totemd.client.records import ClusterWarning, HistoryEvent, Node, Status
from totemd.diagnosis.absences import ABSENT, OF_ABSENT, Absence, absence_of, return_of, shortage
from totemd.diagnosis.detector_messages import exclusion_text, lease_text
from totemd.ids import NodeId
from totemd.record import record
from totemd.services.history.words import listed

RECENT_S: Final = 600.0
"""For so long a daemon that stood still, or a token that was lost, is worth a word."""

_MAY_BE_LOST: Final = ("left", "crash", "silence", "unseen")
"""Causes of an absence that may be forever; with others those nodes may go on, with quorum of their own."""

STALL_S: Final = 1.0
SHORT_STALL_S: Final = 0.5
"""A daemon that stood still for less than the first disturbs nobody, unless the token was lost by that; for less than
the second it was not."""

LOST_TOKEN_S: Final = 5.0
"""At most between a stall and a new ring that has to do with it."""

LOST_RINGS: Final = 3
"""So many rings that were formed anew without a node that came or went, because the token was lost, are no accident."""

PAUSE_GRACE_S: Final = 10.0
"""So much longer than announced a pause may take until it is worth a word."""

_LOSS: Final = "loss"
"""A kind of warnings."""

_LINK: Final = "link down"
"""Another one: one of several networks does not reach a node."""

_FOUND: Final = ("membership", "quorum_gained", "quorum_lost", "configuration", "link_up", "disk_works")
"""Kinds of events that are changes of the cluster, where all is well."""


@record
class Explanation:
    """One thing that is wrong or has changed."""

    cause: str
    """A word for programs: "crash", "silence", "cut", "key" ... More may come."""
    sentence: str
    """For people; nodes are named by id."""
    remedy: str
    """What to do next; empty: nothing."""
    undecided: str = ""
    """What cannot be told apart yet."""
    nodes: tuple[NodeId, ...] = ()
    """Whom it is about; none: the whole ring."""
    evidence: tuple[HistoryEvent, ...] = ()
    """The events that it rests on, the oldest first."""


def explain(
    status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float
) -> tuple[Explanation, ...]:
    """The most important first, one at least. `events` are the latest, in their order; `now` is the time of day."""
    found = troubles(status, nodes, events, now)
    stalls = tuple(machine_stalls(events, now))
    if found:
        return (*found, *stalls)
    # What is over: the latest first. But a ring that was only formed anew is explained by what stood still.
    last = _last_change(events)
    others = [stall for stall in stalls if stall.evidence[0] not in last.evidence]
    lost = any(_lost_token(stall.evidence[0], events) for stall in others)
    if last.cause == "membership" and not last.nodes and lost:
        return (*others, last)
    return tuple(sorted([last, *others], key=lambda each: [-event.time for event in each.evidence[-1:]]))


def troubles(
    status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent], now: float
) -> tuple[Explanation, ...]:
    """What is wrong now, the most important first; none if all is well."""
    found = [
        *_kept_out(status),
        *_absences(status, nodes, events),
        *_disks(events),
        *_refused_files(events),
        *_links(status, nodes, events),
        *_losses(status, events),
        *_warnings(status, events),
    ]
    if not any(each.cause == "loss" for each in found):
        found += _lost_tokens(events, now)
    return tuple(found if status.quorate else _without_quorum(status, found))


def _kept_out(status: Status) -> Iterator[Explanation]:
    """What keeps this node out of the others' ring."""
    me = status.nodeid
    reasons = dict.fromkeys((refusal.text, refusal.remedy) for refusal in status.refused_by)
    for text, remedy in reasons:
        by = tuple(refusal.nodeid for refusal in status.refused_by if refusal.text == text)
        yield Explanation(
            "refused", f"{listed(by)} refuse{'s' * (len(by) == 1)} node {me}: it {text}", remedy, "", (me,)
        )
    if status.kept_out is not None:
        text = f"node {me} stays out of the others' ring: {status.kept_out.text}"
        yield Explanation("mtu", text, status.kept_out.remedy, "", (me,))


def _absences(status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    """Who should be here and is not; those who went in the same way and moment together."""
    members = {member.nodeid for member in status.members}
    absences = [
        absence_of(node, status, events) for node in nodes if node.nodeid not in members and node.state != "leaving"
    ]
    if status.excluded_by:
        # The others only seem absent. A broken link is the more precise reason, so it comes first.
        yield from _grouped([each for each in absences if each.cause == "cut"])
        yield _excluded(status)
        others = [each for each in absences if each.nodeid not in status.excluded_by]
        yield from _grouped([each for each in others if each.cause not in ("cut", "quarantined")])
        return
    if len(members) < 2 and len(absences) == len(nodes) - 1 > 1:
        causes = {absence.cause for absence in absences}
        if causes == {"silence"} or "key" in causes <= {"key", "unseen"}:
            yield _isolated(status.nodeid, [absence for absence in absences if absence.cause != "unseen"])
            return
    yield from _grouped(absences)


def _excluded(status: Status) -> Explanation:
    """Explain a quarantine on the excluded side, which does not have the evidence."""
    there = f"node {status.excluded_by[0]}"
    remedy = (
        f"totemctl why on {there} shows the evidence and the next attempt; after the repair, "
        f"totemctl cluster readmit {status.nodeid} there ends the wait"
    )
    return Explanation("excluded", exclusion_text(status), remedy, "", (status.nodeid,))


def _grouped(absences: Sequence[Absence]) -> Iterator[Explanation]:
    """Explain the nodes together that went in the same way at the same moment."""
    together: dict[object, list[Absence]] = {}
    for absence in absences:
        event = absence.event
        key = absence.cause, absence.sentence, event and (event.node, event.number)
        together.setdefault(key, []).append(absence)
    for same in together.values():
        first, who = same[0], tuple(absence.nodeid for absence in same)
        words = ABSENT[first.cause]
        sentence = first.sentence or f"{listed(who)} {words.of_one if len(who) == 1 else words.of_several}"
        evidence = () if first.event is None else (first.event,)
        yield Explanation(first.cause, sentence, first.remedy or words.remedy, words.undecided, who, evidence)


def _isolated(me: NodeId, absences: Collection[Absence]) -> Explanation:
    """Several machines do not fall silent, or get another key, together, as a rule."""
    others = listed(tuple(absence.nodeid for absence in absences))
    evidence = tuple(
        {(each.node, each.number): each for each in (absence.event for absence in absences) if each}.values()
    )
    if all(absence.cause == "key" for absence in absences):
        sentence = f"node {me} has another key than {others}: it cannot open what is sent to it"
        return Explanation("key", sentence, ABSENT["key"].remedy, "", (me,), evidence)
    sentence = f"node {me} hears nobody any more: most likely its own network is cut, and not that of {others}"
    remedy = "look at this machine's cable, its port on the switch, and its packet filter"
    undecided = "whether the others go on without it; ask one of them"
    return Explanation("isolated", sentence, remedy, undecided, (me,), evidence)


def _without_quorum(status: Status, found: list[Explanation]) -> list[Explanation]:
    """That comes first, with the most important reason for it."""
    votes = status.votes
    if lease := lease_text(status):
        remedy = "wait: quorum returns by itself when the votes are granted, or a new ring forms"
        return [Explanation("lease", f"there is no quorum although enough votes are here: {lease}", remedy), *found]
    count = f"{votes.total} of {votes.expected} votes are here, {votes.quorum} are needed"
    if not found:
        why = (
            "it waits for all nodes once"
            if "WaitForAll" in status.flags
            else "the ring is forming, or votes are missing"
        )
        return [Explanation("no_quorum", f"there is no quorum: {count}; {why}", "totemctl cluster status tells more")]
    first, *others = found
    bring = "; if those nodes are lost for good: totemctl cluster expected N" if first.cause in _MAY_BE_LOST else ""
    return [
        Explanation(
            first.cause,
            f"there is no quorum ({count}): {first.sentence}",
            first.remedy + bring,
            first.undecided,
            first.nodes,
            first.evidence,
        ),
        *others,
    ]


def _disks(events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    for event in _latest_of_each(events, ("disk_failed", "disk_works"), ("disk_failed",)):
        remedy = f"make room on node {event.node}: df -h; df -i"
        yield Explanation("disk", event.text, remedy, "", (event.node,), (event,))


def _refused_files(events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    kinds = ("configuration", "configuration_refused", "started")
    for event in _latest_of_each(events, kinds, ("configuration_refused",)):
        remedy = f"correct the file on node {event.node} (totemd -t checks it), then: totemctl reload"
        yield Explanation("file", event.text, remedy, "", (event.node,), (event,))


def _latest_of_each(
    events: Sequence[HistoryEvent], kinds: Collection[str], wanted: Collection[str]
) -> Iterator[HistoryEvent]:
    """The latest event of these kinds that each node has noted, if it is a wanted one."""
    latest = {event.node: event for event in events if event.kind in kinds}
    yield from (event for event in latest.values() if event.kind in wanted)


def _links(status: Status, nodes: Sequence[Node], events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    """Networks that do not reach all members, though another one does: of this node by its own word, of the others by
    what they have noted."""
    remedy = ABSENT["cut"].remedy
    for warning in status.warnings:
        if warning.kind == _LINK:
            undecided = "at which end" if len(warning.nodes) == 2 else ""
            yield Explanation("link_down", warning.text, remedy, undecided, warning.nodes)
    members = {member.nodeid for member in status.members}
    # Who does not answer this node on a network does not answer others there either.
    known = {(link.number, node.nodeid) for node in nodes for link in node.links if not link.up}
    for number, event, far in _noted_links(events):
        ends = {event.node, *far}
        if status.nodeid in ends or not ends <= members or any((number, end) in known for end in ends):
            continue
        known |= {(number, end) for end in ends}
        undecided = "at which end" if len(ends) == 2 else ""
        yield Explanation("link_down", event.text, remedy, undecided, tuple(sorted(ends)), (event,))


def _noted_links(events: Sequence[HistoryEvent]) -> Iterator[tuple[int, HistoryEvent, set[NodeId]]]:
    """Links that do not work by the last word of who has them: number, that word, the nodes at the other end."""
    down: dict[tuple[NodeId, int, NodeId], HistoryEvent] = {}
    for event in events:
        if event.kind == "started":
            down = {place: word for place, word in down.items() if place[0] != event.node}
        elif event.kind in ("link_down", "link_up"):
            number, far = event.details.get("link"), event.details.get("to")
            if not isinstance(number, int) or not isinstance(far, list):
                continue
            for nodeid in far:
                down.pop((event.node, number, nodeid), None)
                if event.kind == "link_down":
                    down[event.node, number, nodeid] = event
    words = {(event.node, event.number): event for event in down.values()}
    for key, event in words.items():
        places = [place for place, word in down.items() if (word.node, word.number) == key]
        yield places[0][1], event, {nodeid for _, _, nodeid in places}


def _losses(status: Status, events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    """Packets that get lost though everybody is there."""
    for warning in status.warnings:
        if warning.kind != _LOSS:
            continue
        # The first node is to blame, unless there is only one other.
        sentence, _, remedy = warning.text.rpartition(": ")
        between_two = len(warning.nodes) == 2
        nodes = warning.nodes if between_two else warning.nodes[:1]
        undecided = "at whose end they get lost" if between_two else ""
        yield Explanation("loss", sentence, remedy, undecided, nodes, _told(warning, events))


def _told(warning: ClusterWarning, events: Sequence[HistoryEvent]) -> tuple[HistoryEvent, ...]:
    """Since when it is so."""
    for event in reversed(events):
        if event.details.get("warning") == warning.kind and set(event.nodes) == set(warning.nodes):
            return (event,) if event.kind == "warning" else ()
    return ()


def machine_stalls(events: Sequence[HistoryEvent], now: float) -> Iterator[Explanation]:
    """Machines that were overloaded, or stood still, not long ago and without a word before."""
    latest = {event.node: event for event in events if event.kind == "stalled" and event.time > now - RECENT_S}
    for event in latest.values():
        seconds = event.details.get("seconds", 0)
        counts = seconds >= STALL_S or (seconds >= SHORT_STALL_S and _lost_token(event, events))
        if counts and event.node not in paused(events, event.time):
            yield stalled(event)


def _lost_token(stall: HistoryEvent, events: Sequence[HistoryEvent]) -> bool:
    """Whether a ring was formed anew for want of the token while a daemon stood still."""
    return any(
        event.kind == "membership" and not event.nodes and abs(event.time - stall.time) < LOST_TOKEN_S
        for event in events
    )


def paused(events: Sequence[HistoryEvent], time: float) -> set[NodeId]:
    """Nodes that have announced to stand still at that time."""
    return {
        event.node
        for event in events
        if event.kind == "pause" and 0 <= time - event.time <= event.details.get("seconds", 0) + PAUSE_GRACE_S
    }


def stalled(event: HistoryEvent) -> Explanation:
    """What a daemon's standing still means."""
    short = shortage(event)
    if short:
        sentence = f"the machine of node {event.node} was overloaded, programs waited for {short}: {event.text}"
        remedy = f"see what takes {short} there: top; its daemon should have real-time priority: systemctl cat totemd"
        return Explanation("overload", sentence, remedy, "", (event.node,), (event,))
    sentence = f"node {event.node} was frozen, and did not wait for anything: {event.text}"
    remedy = "was it paused, moved or saved by its host? Announce that before: totemctl pause SECONDS"
    return Explanation("frozen", sentence, remedy, "", (event.node,), (event,))


def _lost_tokens(events: Sequence[HistoryEvent], now: float) -> Iterator[Explanation]:
    """Rings that are formed again and again by the same nodes."""
    lost = tuple(
        event for event in events if event.kind == "membership" and not event.nodes and event.time > now - RECENT_S
    )
    count = sum(map(times, lost))
    if count >= LOST_RINGS:
        sentence = f"the ring was formed anew {count} times in ten minutes though nobody came or went: packets are lost"
        remedy = "totemctl cluster doctor on two nodes at once tests the network between them"
        yield Explanation("loss", sentence, remedy, "between which nodes", (), lost)


def times(event: HistoryEvent) -> int:
    """How often it had happened since the one before."""
    count = event.details.get("times", 1)
    return min(count, 1000) if isinstance(count, int) else 1


def _warnings(status: Status, events: Sequence[HistoryEvent]) -> Iterator[Explanation]:
    """What the daemon itself warns of, but for why somebody is not here."""
    members = {member.nodeid for member in status.members}
    for warning in status.warnings:
        if warning.kind in (_LOSS, _LINK) or (warning.kind in OF_ABSENT and not members.issuperset(warning.nodes)):
            continue
        text, _, remedy = warning.text.rpartition("; ")
        cause, sentence = warning.kind.replace(" ", "_"), text or warning.text
        yield Explanation(cause, sentence, remedy if text else "", "", warning.nodes, _told(warning, events))


def _last_change(events: Sequence[HistoryEvent]) -> Explanation:
    """Nothing is wrong."""
    changes = [event for event in reversed(events) if event.kind in _FOUND]
    if not changes:
        return Explanation("nothing", "nothing has happened, as far as the history goes, and nothing is wrong", "")
    last = changes[0]
    # Who is back may have brought the quorum.
    came = changes[1] if last.kind == "quorum_gained" and len(changes) > 1 else last
    joined = came.details.get("joined")
    for nodeid in joined if isinstance(joined, list) else ():
        found = returned(nodeid, came, events)
        if found is not None:
            return replace(found, sentence=f"all is well again: {found.sentence}")
    return Explanation(last.kind, f"all is well; the last change: {last.text}", "", "", last.nodes, (last,))


def returned(nodeid: NodeId, joined: HistoryEvent, events: Sequence[HistoryEvent]) -> Explanation | None:
    """What had become of a node that is back since `joined`; None: it was not away."""
    found = return_of(nodeid, joined, events)
    if found is None:
        return None
    sentence, evidence = found
    remedy = next((stalled(event).remedy for event in evidence if event.kind == "stalled"), "")
    return Explanation("back", sentence, remedy, "", (nodeid,), evidence)
