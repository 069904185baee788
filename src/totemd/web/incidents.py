"""Groups cluster history events that occur close together into incidents, for display in the web UI."""

from collections.abc import Sequence
from typing import Final

from totemd.client.records import HistoryEvent, Node
from totemd.ids import NodeId
from totemd.record import record

GAP_S: Final = 30.0
"""Events that follow each other within this time belong to one incident."""

_BAD: Final = frozenset(
    {"quorum_lost", "crashed", "configuration_refused", "link_down", "disk_failed", "stalled", "warning"}
    | {"service_failed", "service_blocked"}
)
"""The kinds of history event that the web UI highlights as bad news, such as lost quorum."""
_GOOD: Final = frozenset({"quorum_gained", "link_up", "disk_works", "warning_over", "service_started"})
"""The kinds of history event that the web UI highlights as good news, such as regained quorum."""


@record
class Incident:
    """A group of related events from the cluster history, oldest first.

    `severity` is "critical" if a node lost quorum, else "warning" or "info". `ongoing` is true until all nodes that
    left the ring during the incident have returned.
    """

    title: str
    severity: str
    ongoing: bool
    events: tuple[HistoryEvent, ...]


def colour(event: HistoryEvent) -> str:
    """Return the CSS class of an event: "good", "bad", or "" if it is neutral."""
    if event.kind in _BAD or _changed(event, "left"):
        return "bad"
    return "good" if event.kind in _GOOD else ""


def _changed(event: HistoryEvent, key: str) -> list[NodeId]:
    """Return the ids of the nodes that left or joined in a membership event. `key` is "left" or "joined"."""
    listed = event.details.get(key) if event.kind == "membership" else None
    # Departures are listed by their cause.
    lists = listed.values() if isinstance(listed, dict) else [listed]
    return [nodeid for each in lists if isinstance(each, list | tuple) for nodeid in each if isinstance(nodeid, int)]


def group_by_incident(events: Sequence[HistoryEvent], nodes: Sequence[Node]) -> tuple[Incident, ...]:
    """Group events, given oldest first, and return the most recently active incident first.

    Everything about a node from its departure to its return belongs to one incident, however long that takes.
    """
    groups: list[list[HistoryEvent]] = []
    absent: dict[NodeId, list[HistoryEvent]] = {}
    # The latest group of routine events (False), and the latest group that began with a problem (True).
    latest: dict[bool, list[HistoryEvent]] = {}
    for event in events:
        latest = {key: group for key, group in latest.items() if event.time - group[-1].time <= GAP_S}
        group = next((absent[nodeid] for nodeid in event.nodes if nodeid in absent), None)
        is_problem = event.kind != "token_write" and (colour(event) == "bad" or group is not None or True in latest)
        group = (group if is_problem else None) or latest.get(is_problem) or []
        if not group:
            groups.append(group)
        latest[is_problem] = group
        group.append(event)
        absent |= dict.fromkeys(_changed(event, "left"), group)
        for nodeid in _changed(event, "joined"):
            absent.pop(nodeid, None)
    ongoing = [absent.get(node.nodeid) for node in nodes if node.state != "member"]
    groups.sort(key=lambda group: -group[-1].time)
    return tuple(_incident(group, ongoing=group in ongoing) for group in groups)


def _incident(events: list[HistoryEvent], *, ongoing: bool) -> Incident:
    bad = [event for event in events if colour(event) == "bad"]
    departures = [event for event in bad if event.kind == "membership"]
    severity = "critical" if any(event.kind == "quorum_lost" for event in bad) else "warning" if bad else "info"
    return Incident((departures or bad or events)[0].text, severity, ongoing, tuple(events))
