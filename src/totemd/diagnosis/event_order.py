"""Orders history events by the ring in which they happened, because wall clocks differ and jump."""

from collections.abc import Sequence

from totemd.client.records import HistoryEvent
from totemd.ids import NodeId


def ring_seq_of(event: HistoryEvent) -> int | None:
    """Return the sequence number of the ring in which a history event occurred; None if it was not recorded."""
    seq = event.details.get("ring_seq")
    return seq if isinstance(seq, int) else None


def in_ring_order(events: Sequence[HistoryEvent]) -> list[HistoryEvent]:
    """Sort history events by ring sequence number, because timestamps from different nodes are unreliable.

    Each node's events keep their order. Timestamps only order the events of different nodes within one ring. `events`
    must be sorted by time. An event without a ring sequence number takes the number of the preceding event.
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
