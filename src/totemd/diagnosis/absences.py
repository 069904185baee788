"""Diagnosis of why a node is absent from the ring.

It uses this node's observations and, once the absent node has rejoined, that node's own event log.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from totemd.client.records import ClusterWarning, HistoryEvent, Node, Status
from totemd.diagnosis.causes import current_state, path_to
from totemd.diagnosis.detector_messages import QUARANTINE, next_attempt_text, quarantine_text
from totemd.diagnosis.event_order import ring_seq_of
from totemd.diagnosis.remedies import is_managed, rejoin
from totemd.ids import NodeId
from totemd.record import record

CLOCK_SKEW_S: Final = 60.0
"""Clock skew tolerated when comparing events from different nodes."""


OVERLOAD_PERCENT: Final = 40.0
"""Share of time spent waiting for CPU, memory or disk above which a host counts as overloaded."""


@record
class AbsenceTexts:
    """The texts that `totemctl why` prints for one cause of a node's absence from the ring, such as a crash.

    - `of_one`: the sentence for one node, in which `{nodes}` becomes, for example, "node 3".
    - `of_several`: the same sentence in the plural.
    - `remedy`: what the operator should do.
    - `undecided`: a sentence that says what is not yet known about the cause.
    """

    of_one: str
    of_several: str
    remedy: str
    undecided: str = ""


_START: Final = "to see why the daemon is not running, run `systemctl status totemd` and `totemctl why` on that node"
_CABLE: Final = "check the cables, switches and firewalls between the nodes"

ABSENT: Final = {
    "left": AbsenceTexts(
        "{nodes} has left the ring: its daemon was stopped, or stopped itself after an error",
        "{nodes} have left the ring: their daemons were stopped, or stopped themselves after an error",
        "run `totemctl why` on that node; if its daemon was only stopped, run `systemctl start totemd` there",
    ),
    "crash": AbsenceTexts(
        "{nodes} has crashed: its host is up, but its daemon exited unexpectedly",
        "{nodes} have crashed: their hosts are up, but their daemons exited unexpectedly",
        _START,
    ),
    "hang": AbsenceTexts(
        "{nodes} has an unresponsive daemon, though its host answers",
        "{nodes} have unresponsive daemons, though their hosts answer",
        "check that host's load and the daemon's log: top; journalctl -u totemd",
        "the daemon may be suspended, or its host may be overloaded; the node will report the cause when it is back",
    ),
    "silence": AbsenceTexts(
        "{nodes} is unreachable (no reply from daemon or host)",
        "{nodes} are unreachable (no reply from daemons or hosts)",
        "check that host's console and power, then its cable and switch port",
        "the node may have lost power, stalled or been disconnected; the cause will be known when it is back",
    ),
    "cut": AbsenceTexts("{nodes} is cut off by a broken link", "{nodes} are cut off by broken links", _CABLE),
    "quarantined": AbsenceTexts(
        "{nodes} was excluded because the links to it were lossy, slow or flapping",
        "{nodes} were excluded because the links to them were lossy, slow or flapping",
        _CABLE,
    ),
    "key": AbsenceTexts(
        "{nodes} uses a different key: its packets cannot be decrypted here",
        "{nodes} use a different key: their packets cannot be decrypted here",
        "copy the key file from a member to that node, and restart its daemon",
    ),
    "file": AbsenceTexts(
        "{nodes} has a different configuration",
        "{nodes} have a different configuration",
        "compare that node's configuration file with that of a member, and reload",
    ),
    "unknown": AbsenceTexts(
        "{nodes} is running but absent from the ring: cause unknown",
        "{nodes} are running but absent from the ring: cause unknown",
        "run `totemctl why` on each absent node, and look for errors in that node's log: journalctl -u totemd",
    ),
    "unseen": AbsenceTexts(
        "{nodes} has not been seen since the daemon here started",
        "{nodes} have not been seen since the daemon here started",
        "run `systemctl start totemd` on the absent nodes; if a daemon is already running there, run: totemctl why",
        "the absent nodes may be stopped, or they may be running but unreachable",
    ),
}
"""The message texts that describe an absent node, keyed by the cause of its absence, such as "crash"."""

_CAUSES: Final = {
    "left": "left",
    "crashed": "crash",
    "no_daemon": "crash",
    "unresponsive": "hang",
    "machine_silent": "silence",
    "silent": "silence",
    "cut_off": "cut",
    "quarantined": "quarantined",
}
"""A map from the reason code that the daemon records when a node leaves the ring to the cause shown to the operator.

For example, "no_daemon" (the host is up but its daemon is gone) becomes "crash". The reason codes are defined in
protocol/, chapter "History".
"""

_OWN_EVENT_KINDS: Final = {"left": "stopped", "crash": "crashed", "silence": "crashed"}
"""For each suspected reason why a node left the ring, the kind of event in that node's own log that would confirm it.

For example, a node that seemed to leave cleanly ("left") should have recorded a "stopped" event.
"""

_OTHER_KEY: Final = "neighbour"
_BROKEN_LINK_KINDS: Final = ("deaf", "unheard")
_MISMATCH_KINDS: Final = ("nodelist", "transport")
ABSENCE_WARNING_KINDS: Final = (_OTHER_KEY, QUARANTINE, *_BROKEN_LINK_KINDS, *_MISMATCH_KINDS)
"""The kinds of daemon warning that explain why a node is missing from the ring, such as a key mismatch."""


@record
class Absence:
    """The diagnosis of why one node is missing from the ring.

    `cause` is a code such as "crash", and each code has a standard description and advice for the operator. `sentence`
    and `remedy` replace those two texts unless they are empty.
    """

    nodeid: NodeId
    cause: str
    event: HistoryEvent | None = None
    sentence: str = ""
    remedy: str = ""


def absence_of(node: Node, status: Status, events: Sequence[HistoryEvent]) -> Absence:
    """Diagnose why `node` is missing from the ring, using the local daemon's status and the event history."""
    nodeid = node.nodeid
    path = path_to(nodeid, status)
    departure = next(departures(nodeid, _since_last_presence(nodeid, events)), None)
    event = None if departure is None else departure[0]
    case = next((each for each in status.quarantined if each.nodeid == nodeid), None)
    waits = case is not None and case.state == "waiting"
    repair = (
        f"{_CABLE}. Node {nodeid} must wait before it may rejoin; "
        f"once the network works, end the wait with `totemctl cluster readmit {nodeid}`"
        if waits
        else _CABLE
    )
    for warning in status.warnings:
        # If this node is the one excluded by a cut link, that explains the absence of all others.
        if nodeid not in warning.nodes and (
            warning.kind not in _BROKEN_LINK_KINDS or warning.nodes[0] != status.nodeid
        ):
            continue
        if warning.kind == _OTHER_KEY:
            return Absence(nodeid, "key", event, remedy=key_remedy(status, nodeid))
        if warning.kind in _BROKEN_LINK_KINDS:
            remedy = "" if case is None else f"{repair} (node {nodeid} is quarantined; {next_attempt_text(case)})"
            return Absence(nodeid, "cut", event, _broken_link_text(warning, status), remedy)
        if warning.kind in _MISMATCH_KINDS:
            sentence, _, remedy = warning.text.rpartition("; ")
            return Absence(nodeid, "file", event, sentence, remedy)
    if case is not None:
        return Absence(nodeid, "quarantined", event, quarantine_text(case), repair)
    how = path.departure if departure is None else departure[1]
    cause = current_state(path, "unseen" if how is None else _CAUSES.get(how, "silence"))
    # The event's text says which node cannot hear which.
    parts = event.text.split("; ") if event and cause == "cut" else ()
    return Absence(nodeid, cause, event, next((part for part in parts if "cut off" in part), ""))


def key_remedy(status: Status, nodeid: NodeId) -> str:
    """Return how node `nodeid`, whose key differs from that of the others, gets the cluster's key."""
    copy, is_here = ABSENT["key"].remedy, nodeid == status.nodeid
    # A side without quorum cannot tell which of two keys is the cluster's, and could not invite anyone.
    if not is_managed(status) or not (is_here or status.quorate):
        return copy
    where = ("here", "on another node") if is_here else (f"on node {nodeid}", "here")
    return f"{copy}, or let it fetch the key by joining again: {rejoin(str(nodeid), *where)}"


def _since_last_presence(nodeid: NodeId, events: Sequence[HistoryEvent]) -> Sequence[HistoryEvent]:
    """Return the history events since the node last joined the ring. Older ones do not explain its current absence."""
    for position in reversed(range(len(events))):
        joined = events[position].details.get("joined")
        if events[position].node != nodeid and isinstance(joined, list) and nodeid in joined:
            return events[position + 1 :]
    return events


def _broken_link_text(warning: ClusterWarning, status: Status) -> str:
    """Describe which node a broken link keeps out of the ring, and whether one or both directions are down."""
    # The first node in `warning` is the excluded one.
    excluded = warning.nodes[0]
    kinds = {other.kind for other in status.warnings if other.kind in _BROKEN_LINK_KINDS and other.nodes[0] == excluded}
    direction = "in both directions" if len(kinds) == 2 else "in one direction"
    return f"node {excluded} is excluded because its link is cut {direction}: {warning.text.partition(';')[0]}"


def departures(nodeid: NodeId, events: Sequence[HistoryEvent]) -> Iterator[tuple[HistoryEvent, str]]:
    """Yield (history event, reason) for each time that the node left the ring, newest first."""
    for event in reversed(events):
        left = event.details.get("left")
        if event.kind != "membership" or not isinstance(left, dict) or event.node == nodeid:
            continue
        yield from ((event, how) for how, nodes in left.items() if isinstance(nodes, list) and nodeid in nodes)


def return_of(
    nodeid: NodeId, joined: HistoryEvent, events: Sequence[HistoryEvent]
) -> tuple[str, tuple[HistoryEvent, ...]] | None:
    """Explain why a node that has rejoined the ring was away, using the cluster's event history (`events`).

    `joined` is the membership change in which it came back. Return a sentence and the events that support it, including
    those that the node itself recorded. Return None if the history does not show the node leaving.
    """
    # A node that returns before it is missed leaves and joins in the same membership change.
    until = events[: events.index(joined) + 1]
    departure = next(departures(nodeid, until), None)
    if departure is None:
        return None
    event, how = departure
    own = _recorded_while_away(nodeid, event, joined, events)
    sentence, proof = _explain_return(nodeid, own, _CAUSES.get(how, "silence"))
    evidence = (*proof, joined) if event == joined else (event, *proof, joined)
    return sentence, evidence


def _recorded_while_away(
    nodeid: NodeId, left: HistoryEvent, joined: HistoryEvent, events: Sequence[HistoryEvent]
) -> list[HistoryEvent]:
    """Return the history events that a node recorded itself shortly before and during its absence from the ring.

    `left` and `joined` are the membership changes in which the node left and returned. The period covered begins at the
    last membership change before the node left.
    """
    shared = [
        each
        for each in events[: events.index(left)]
        if isinstance(members := each.details.get("members"), list) and nodeid in members and left.node in members
    ]
    first, end = (ring_seq_of(shared[-1]) or 0) if shared else 0, ring_seq_of(joined)

    def belongs(event: HistoryEvent) -> bool:
        seq = ring_seq_of(event)
        if seq is None or end is None:
            return left.time - CLOCK_SKEW_S <= event.time <= joined.time + CLOCK_SKEW_S
        return first <= seq < end and event not in shared[-1:]

    return [each for each in events if each.node == nodeid and belongs(each)]


def _explain_return(nodeid: NodeId, own: Sequence[HistoryEvent], cause: str) -> tuple[str, tuple[HistoryEvent, ...]]:
    """Return (a sentence that explains a rejoined node's absence, the logged events that support it).

    `own` holds the events that node `nodeid` logged during its absence. `cause` is the reason that the other nodes
    assumed at the time. A stop or crash in `own` takes precedence over `cause`.
    """
    # The node may have been started and stopped several times since.
    ends = [event for event in reversed(own) if event.kind in ("crashed", "stopped")]
    for event in sorted(ends, key=lambda event: event.kind != _OWN_EVENT_KINDS.get(cause)):
        if event.kind == "stopped":
            return f"node {nodeid} is back; it had been stopped: {event.details.get('reason')}", (event,)
        if event.details.get("machine") == "restarted":
            return f"node {nodeid} is back; its host had lost power, or was rebooted without a clean shutdown", (event,)
        return f"node {nodeid} is back; its daemon had crashed, or was killed", (event,)
    if cause == "cut":
        return f"node {nodeid} is back; one of its links had been broken in at least one direction", ()
    if cause == "quarantined":
        return f"node {nodeid} is back; it had been excluded because the links to it were lossy, slow or flapping", ()
    for event in reversed(own):
        if event.kind == "stalled":
            if resource := overloaded_resource(event):
                sentence = f"node {nodeid} is back; its host had been overloaded, and processes waited for {resource}"
                return f"{sentence}: {event.text}", (event,)
            return f"node {nodeid} is back; it had stalled: {event.text}", (event,)
        if event.kind == "membership" and event.details.get("left"):
            return f"node {nodeid} is back; its network had been cut: its daemon kept running alone", (event,)
    return f"node {nodeid} is back; the reason for its absence is unknown", ()


def overloaded_resource(stall: HistoryEvent) -> str:
    """Return the overloaded resource (CPU, memory or disk I/O) that caused a daemon's stall, or "" if none did."""
    # A stall shows no overload if, for example, the daemon was stopped or its host was frozen.
    pressure = stall.details.get("pressure")
    overloaded = {
        name: share
        for name, share in (pressure.items() if isinstance(pressure, dict) else ())
        if isinstance(share, int | float) and share >= OVERLOAD_PERCENT
    }
    what = max(overloaded, key=lambda name: overloaded[name], default="")
    return {"cpu": "the CPU", "io": "disk I/O"}.get(what, what)
