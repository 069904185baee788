"""Groups the history's events into incidents, by what they are about."""

from collections.abc import Hashable, Sequence
from typing import Final

from totemd.client.records import HistoryEvent, Node
from totemd.diagnosis.changes import JUST_BEFORE_S, changed_services, service_of
from totemd.diagnosis.hindsight import Revision, revised_sentences
from totemd.diagnosis.incidents import joined_in, left_in
from totemd.diagnosis.names import event_text
from totemd.ids import NodeId
from totemd.record import record
from totemd.services.history.event import CHANGE_KINDS, SERVICE_KINDS

GAP_S: Final = 30.0
"""Events about the same thing belong to one incident if they follow each other within this time."""

_BAD: Final = frozenset(
    {"quorum_lost", "crashed", "configuration_refused", "link_down", "disk_failed", "stalled", "warning"}
    | {"service_failed", "service_blocked"}
)
"""The kinds of history event that the web UI highlights as bad news, such as lost quorum."""
_GOOD: Final = frozenset({"quorum_gained", "link_up", "disk_works", "warning_over", "service_started"})
"""The kinds of history event that the web UI highlights as good news, such as regained quorum."""
_OF_NODES: Final = frozenset({"membership", "started", "stopped", "crashed", "stalled", "pause"})
_LASTING: Final = frozenset({"link_down", "disk_failed", "warning"})
"""The kinds of event whose incident stays open until the next event about the same thing."""


@record
class Incident:
    """A group of related events from the cluster history, oldest first.

    `severity` is "critical" if a node lost quorum, else "warning" or "info". `ongoing` is true until all nodes that
    left the ring during the incident have returned. `now_known` corrects what the events guessed about them.
    """

    title: str
    severity: str
    ongoing: bool
    events: tuple[HistoryEvent, ...]
    now_known: tuple[str, ...] = ()


def colour(event: HistoryEvent) -> str:
    """Return the CSS class of an event: "good", "bad", or "" if it is neutral."""
    if event.kind in _BAD or left_in(event):
        return "bad"
    return "good" if event.kind in _GOOD else ""


def _topics(event: HistoryEvent) -> list[Hashable]:
    """Return what an event is about."""
    kind, details = event.kind, event.details
    if kind in _OF_NODES:
        # A stall can cost the token, which shows as a membership event without nodes.
        return [*(("node", nodeid) for nodeid in event.nodes), *["token"] * (kind == "stalled" or not event.nodes)]
    if kind in ("link_down", "link_up"):
        return [("link", str(details.get("link")), nodeid) for nodeid in event.nodes]
    if kind in ("quorum_lost", "quorum_gained"):
        return ["quorum"]
    family = kind.partition("_")[0]
    if kind in CHANGE_KINDS:
        # An audit record stands alone: two actions of one author need not be related.
        return []
    subject = {
        "service": service_of(event),
        "warning": (details.get("warning"), sorted(event.nodes)),
        "configuration": details.get("version"),
    }.get(family)
    return [(family, str(subject or event.node))]


def group_by_incident(
    events: Sequence[HistoryEvent], nodes: Sequence[Node], revised: Sequence[Revision] = ()
) -> tuple[Incident, ...]:
    """Group events, given oldest first, and return the most recently active incident first.

    A node's absence is one incident, however long it takes, together with its effects on quorum, links and services.
    A change of a service begins an incident, to which the service's next events and failures belong.
    """
    groups: list[list[HistoryEvent]] = []
    absent: dict[NodeId, list[HistoryEvent]] = {}
    latest: dict[Hashable, tuple[HistoryEvent, list[HistoryEvent]]] = {}
    changed: dict[str | None, tuple[HistoryEvent, list[HistoryEvent]]] = {}
    for event in events:
        topics = _topics(event)
        earlier = [latest[topic] for topic in topics if topic in latest]
        related = [absent[nodeid] for nodeid in _affected_by(event, earlier) if nodeid in absent]
        if event.kind in SERVICE_KINDS and service_of(event) in changed:
            change, group = changed[service_of(event)]
            if event.time - change.time <= (JUST_BEFORE_S if event.kind in _BAD else GAP_S):
                related.append(group)
        related += [group for last, group in earlier if last.kind in _LASTING or event.time - last.time <= GAP_S]
        group = related[0] if related else []
        if not group:
            groups.append(group)
        group.append(event)
        changed |= dict.fromkeys(changed_services(event), (event, group))
        latest |= dict.fromkeys([*topics, *["quorum"] * (event.kind == "membership")], (event, group))
        absent |= dict.fromkeys(left_in(event), group)
        for nodeid in joined_in(event):
            absent.pop(nodeid, None)
            # The others were absent only as the returning node saw it.
            absent = {other: each for other, each in absent.items() if other not in event.details.get("members", ())}
    ongoing = [absent.get(node.nodeid) for node in nodes if node.state != "member"]
    groups.sort(key=lambda group: -group[-1].time)
    return tuple(_incident(group, revised, ongoing=group in ongoing) for group in groups)


def _affected_by(event: HistoryEvent, earlier: Sequence[tuple[HistoryEvent, object]]) -> Sequence[NodeId]:
    """Return the nodes whose absence would explain an event. `earlier` has the last events about the same things."""
    if event.kind in ("service_started", "service_stopped"):
        # A service that starts elsewhere has failed over from the node on which it last ran.
        return [event.node, *(last.node for last, _ in earlier)]
    return event.nodes if event.kind in _OF_NODES or event.kind.startswith(("link", "warning")) else ()


def _incident(events: list[HistoryEvent], revised: Sequence[Revision], *, ongoing: bool) -> Incident:
    bad = [event for event in events if colour(event) == "bad"]
    departures = [event for event in bad if event.kind == "membership"]
    severity = "critical" if any(event.kind == "quorum_lost" for event in bad) else "warning" if bad else "info"
    title = event_text((departures or bad or events)[0])
    return Incident(title, severity, ongoing, tuple(events), revised_sentences(revised, departures))
