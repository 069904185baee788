"""The size-limited log of the history events that one node has recorded. Every node keeps a replica of it."""

from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgpack

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import HISTORY_BYTES_PER_NODE_MAX
from totemd.record import record
from totemd.services.history.event import SERVICE_KINDS, EventKind, HistoryEvent, decode_event

ENTRY_OVERHEAD: Final = 16
"""Maximum per-event overhead on disk, in bytes."""

_QUARTERS: Final[tuple[tuple[str, ...], ...]] = (
    (EventKind.TOKEN_ACTION, EventKind.USER_CHANGE),
    (EventKind.TOKEN_WRITE,),
    SERVICE_KINDS,
)
"""The kinds that share a quarter of the log. The last quarter is always left to the events of the ring."""


@record
class Entry:
    """A serialized history event, with its number, time and kind kept decoded for filtering."""

    number: int
    time: float
    kind: str
    data: bytes
    seen_at: float | None = None
    """When the event happened at the latest, in this daemon's steady time. None if it was read from disk."""
    is_age_known: bool = False
    """Whether it happened just then."""

    @property
    def size_bytes(self) -> int:
        """The event's size in bytes including storage overhead, as counted against the history's size limit."""
        return len(self.data) + ENTRY_OVERHEAD


class NodeLog:
    """One node's part of the cluster's event history. The oldest events are discarded when it grows too large."""

    # Every node evicts by the same rule, so that all replicas of the log stay equal.

    def __init__(self, node: NodeId) -> None:
        self.node = node
        self.last = 0
        """The sequence number of the event appended most recently, or 0 if there has been none."""
        self._entries: deque[Entry] = deque()
        self._bytes = 0

    def append(self, entry: Entry) -> None:
        """Append an event whose number is higher than all others."""
        assert entry.number > self.last
        self.last = entry.number
        self._entries.append(entry)
        self._bytes += entry.size_bytes
        for kinds in _QUARTERS:
            if entry.kind in kinds:
                self._trim(kinds)
        while self._bytes > HISTORY_BYTES_PER_NODE_MAX:
            self._bytes -= self._entries.popleft().size_bytes

    def _trim(self, kinds: tuple[str, ...]) -> None:
        """Drop the oldest events of the given `kinds` until they use at most a quarter of the log's size limit.

        This keeps a busy client or a failing service from filling the log.
        """
        entries = [entry for entry in self._entries if entry.kind in kinds]
        excess = sum(entry.size_bytes for entry in entries) - HISTORY_BYTES_PER_NODE_MAX // 4
        for entry in entries[:-1]:
            if excess <= 0:
                break
            self._entries.remove(entry)
            self._bytes -= entry.size_bytes
            excess -= entry.size_bytes

    def after(self, number: int) -> Iterator[Entry]:
        """Return the events in this log whose sequence numbers exceed `number`."""
        return (entry for entry in self._entries if entry.number > number)

    def events(self) -> Iterator[HistoryEvent]:
        """Return all retained events, decoded."""
        return (decode_event(self.node, entry.number, entry.data) for entry in self._entries)

    def to_bytes(self) -> bytes:
        """Serialize this log's events for a state file."""
        return pack(self._entries)

    def read(self, data: object) -> None:
        """Load serialized events from a state file into this log. Raise BadPacket if the data is corrupt, keeping the
        entries read so far."""
        fields: Any = unpacked(data)
        if type(fields) is not list:
            raise BadPacket("bad history", f"the stored history of node {self.node} is not a list of events")
        for item in fields:
            entry = entry_of(self.node, item)
            if entry.number <= self.last:
                raise BadPacket(
                    "bad history",
                    f"the stored history of node {self.node} is out of order: event {entry.number} follows {self.last}",
                )
            self.append(entry)


def pack(entries: Iterable[Entry]) -> bytes:
    """Serialize events for a state file."""
    data: bytes = msgpack.packb([[entry.number, entry.data] for entry in entries])
    return data


def make_entry(event: HistoryEvent, data: bytes) -> Entry:
    """Build a history log entry from `event` and its serialized form, `data`."""
    return Entry(event.number, event.time, event.kind, data)


def entry_of(node: NodeId, item: Any) -> Entry:
    """Build a history log entry from a received or stored [sequence number, serialized event] pair.

    Raise BadPacket if it is invalid.
    """
    if type(item) is not list or len(item) != 2 or type(item[0]) is not int or not 0 < item[0] < 2**63:
        raise BadPacket(
            "bad event of the history", text="invalid history entry: expected an event number and an encoded event"
        )
    return make_entry(decode_event(node, *item), item[1])


def unpacked(data: object) -> Any:
    """Decode msgpack data. Raise BadPacket if it is invalid."""
    if type(data) is not bytes:
        raise BadPacket(
            "bad history",
            text=f"a stored or received part of the cluster event history is malformed: "
            f"expected bytes, got {type(data).__name__}",
        )
    try:
        return msgpack.unpackb(data, max_ext_len=0, strict_map_key=False)
    except Exception as error:
        # msgpack raises many exception types.
        raise BadPacket("bad history", f"{type(error).__name__}: {error}"[:200]) from None
