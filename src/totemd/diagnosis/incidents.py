"""Detection of short-lived problems that are already over, such as a node that crashed and rejoined.

Alerts must report each of these, whereas `totemctl why` shows only the most recent change.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from totemd.client.records import HistoryEvent
from totemd.diagnosis.event_order import in_ring_order
from totemd.diagnosis.explanation import RECENT_S, Explanation, host_stalls, returned
from totemd.ids import NodeId

_NOTICED_S: Final = 60.0
"""The longest time that the other nodes are assumed to need to notice that a node is unreachable."""


def transient_incidents(events: Sequence[HistoryEvent], now: float) -> tuple[Explanation, ...]:
    """Return the recent incidents: nodes that failed and have rejoined, and hosts that stalled."""
    back = [found for found in returns(events, now - RECENT_S) if not _left_cleanly(found)]
    reported = [event for found in back for event in found.evidence]
    return (*back, *(stall for stall in host_stalls(events, now) if stall.evidence[0] not in reported))


def rescues(events: Sequence[HistoryEvent], now: float) -> tuple[Explanation, ...]:
    """Report each node on which a write to a shared file failed recently.

    Such a node tries to save the unwritten content on its local disk, so that an administrator can recover it.
    """
    # Only each node's latest failure is reported, and only if the other nodes learned of it within the last ten
    # minutes.
    latest = {event.node: event for event in events if event.kind == "file_rescued"}
    remedy = (
        "if node {node} saved the unwritten content to a local file (the problem report gives the path), "
        "compare that file with the shared file, and copy over what you need"
    )
    return tuple(
        Explanation("file_rescued", event.text, remedy.format(node=node), "", (node,), (event,))
        for node, event in latest.items()
        if _known_since(event, events) > now - RECENT_S
    )


def _known_since(event: HistoryEvent, events: Sequence[HistoryEvent]) -> float:
    """Estimate the time at which an event logged by one node became known to the other nodes.

    `events` is the cluster's whole event history.
    """
    # Normally this is the event's own time. If the recording node was cut off, it is the time at which that node
    # rejoined.
    for change in events:
        if change.kind != "membership" or change.node == event.node or change.time <= event.time:
            continue
        joined, left = change.details.get("joined"), change.details.get("left")
        if isinstance(joined, list) and event.node in joined:
            return change.time
        leaves = isinstance(left, dict) and any(event.node in nodes for nodes in left.values())
        if leaves and change.time > event.time + _NOTICED_S:
            break
    return event.time


def returns(events: Sequence[HistoryEvent], since: float) -> Iterator[Explanation]:
    """For each node that rejoined the ring after the time `since`, yield an explanation of why it had left."""
    known: set[NodeId] = set()
    events = in_ring_order(events)
    for event in reversed(events):
        joined = event.details.get("joined")
        if event.kind != "membership" or event.time <= since or not isinstance(joined, list):
            continue
        for nodeid in joined:
            found = None if nodeid in known else returned(nodeid, event, events)
            known.add(nodeid)
            if found is not None:
                yield found


def _left_cleanly(back: Explanation) -> bool:
    """Return whether a node's absence began with a clean shutdown. `back` is the report that the node has rejoined."""
    ways = [event.details.get("left") for event in back.evidence if event.kind == "membership"]
    return any(isinstance(left, dict) and back.nodes[0] in left.get("left", ()) for left in ways)
