"""Orders history events by the ring in which they happened, because wall clocks differ and jump."""

from collections.abc import Sequence

from totemd.client.records import HistoryEvent
from totemd.ids import NodeId


def ring_seq_of(event: HistoryEvent) -> int | None:
    """Return the sequence number of the recording node's ring; None for an event of an older daemon."""
    seq = event.details.get("ring_seq")
    return seq if isinstance(seq, int) else None


def in_ring_order(events: Sequence[HistoryEvent]) -> list[HistoryEvent]:
    """Sort events by ring, keeping each node's own order. Time only orders different nodes' events within a ring.

    `events` are in order of time. An event without a ring counts towards that of the event before it.
    """
    keys: list[tuple[int, bool, int]] = []
    seq = 0
    for position, event in enumerate(events):
        own = ring_seq_of(event)
        seq = seq if own is None else own
        keys.append((seq, own is None or event.kind != "membership", position))
    latest: dict[NodeId, tuple[int, bool, int]] = {}
    for position in sorted(range(len(events)), key=lambda position: events[position].number):
        event = events[position]
        # Membership events may be recorded late, by the rate limiter, but their rings order them exactly.
        if event.kind != "membership":
            keys[position] = latest[event.node] = max(keys[position], latest.get(event.node, keys[position]))
    return [event for _, event in sorted(zip(keys, events, strict=True), key=lambda pair: (pair[0], pair[1].number))]
