"""The "history" service (35): each node records its events, keeps them across restarts, and replicates them.

Clients can query or watch the events on any member. A node writes each new event to its disk before multicasting it.
Otherwise a crash could make the node forget an event that others have, and reuse that event's sequence number.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from math import inf
from typing import ClassVar, Final

import msgpack

from totemd.errors import BadPacket, MachineError
from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.naming import mentions_of
from totemd.record import replace
from totemd.services.base import Host, Listener, ServiceId
from totemd.services.history.dates import Dates
from totemd.services.history.event import EventKind, HistoryEvent, decode_event, encode_event
from totemd.services.history.exchange import Exchange, LatestNumbers
from totemd.services.history.node_log import Entry, NodeLog, make_entry, pack, unpacked
from totemd.totem.api import RingMembership

STORE_OTHERS_DELAY_S: Final = 30.0
STORE_WRITES_DELAY_S: Final = 900.0
"""The same for the events of API writes, which may never cease. The file holds the events of all other nodes."""
_OTHERS: Final = "others"

UNSHARED_MAX: Final = 1000
"""Maximum number of this node's history events that may wait for replication, for example while the disk hangs."""

FOUND_BYTES_MAX: Final = 512 * 1024
"""Maximum total size in bytes of the events in the reply to one history query."""


def own_file(nodeid: NodeId) -> str:
    """Return the name of the state file in which a node saves each history event that it records itself."""
    return f"history_{nodeid}"


def others_file(nodeid: NodeId) -> str:
    """Return the name of the state file in which the local node, `nodeid`, keeps other nodes' history events."""
    # Writes to this file are delayed, because events lost in a crash can be fetched from the other nodes again.
    return f"history_{nodeid}_others"


def dates_file(nodeid: NodeId) -> str:
    """Return the name of the state file with the true times of the events that a wrong clock has dated."""
    return f"history_{nodeid}_dates"


class History:
    """The service that records this node's cluster events, replicates them, and answers queries about all nodes'
    events.
    """

    service_id: ClassVar[int] = ServiceId.HISTORY

    def __init__(self, host: Host, unix_time: Callable[[], float], takes_part: Callable[[NodeId], bool]) -> None:
        """Load the event history from disk. `takes_part(nodeid)` tells whether a node runs the history service."""
        self._host = host
        self.unix_time = unix_time
        self._dates = Dates(host, unix_time)
        self.clock_lag_s: Callable[[], float] = float
        """Returns by how much this node's clock is behind that of most members."""
        self.logs: dict[NodeId, NodeLog] = {}
        # Their sequence numbers are provisional. A node that has lost its disk starts counting from the beginning,
        # while other nodes still hold its older events. When those arrive, these events are renumbered to follow them.
        self._unreplicated: list[Entry] = []
        """This node's history events that the other members have not received yet, oldest first."""
        self._noted = 0
        """Number of history events that this node has recorded since startup."""
        self._stored = 0
        """The number of local history events since startup whose disk write has finished or failed.

        Only these events may be sent to other nodes.
        """
        self._settled = 0
        """The number of local history events since startup that have been either replicated or discarded."""
        self._waiting: dict[int, list[Callable[[], None]]] = {}
        """The callbacks of `when_shared`, by the value of `_settled` that they wait for."""
        self._others_due = inf
        """When the other nodes' events have to be written; infinite if all are on this disk."""
        self._listeners: list[Listener] = []
        self.own = self.logs[host.nodeid] = NodeLog(host.nodeid)
        self._read()
        self.clock = self._dates.begin(self._entries(self.own))
        self.on_clock_watched: Callable[[], None] = lambda: None
        self.exchange = Exchange(host, self, takes_part)

    # Interface for clients and local events

    def note(
        self,
        kind: str,
        text: str,
        nodes: Collection[NodeId] = (),
        details: Mapping[str, object] | None = None,
        *,
        at: float | None = None,
    ) -> None:
        """Add an event to the cluster history.

        `nodes` are the nodes that it is about; leave it empty for the whole ring. `at` is its Unix time, by default
        now.
        """
        me, number = self._host.nodeid, self.own.last + len(self._unreplicated) + 1
        time = max(0.0, self.unix_time() if at is None else at)
        about, data = tuple(sorted(nodes)), _to_json_map(details or {})
        safe = _encodable(text)
        if mentions := [each for each in mentions_of(text) if safe.startswith(text[: each[1]])]:
            data["mentions"] = mentions
        known = HistoryEvent(me, number, time, kind, about, safe, data)
        encoded = encode_event(known)
        event = decode_event(me, number, encoded)
        age_s = 0.0 if at is None else self.unix_time() - at
        entry = replace(make_entry(event, encoded), seen_at=self.read_clock() - age_s, is_age_known=True)
        self._unreplicated.append(entry)
        self._noted += 1
        if len(self._unreplicated) > UNSHARED_MAX:
            del self._unreplicated[0]
            self._settled += 1
        self.store_own_events()
        self._notify(event)

    def when_shared(self, done: Callable[[], None], timeout_s: float) -> None:
        """Call `done` when this node's events so far are stored and delivered in the ring, or after `timeout_s`."""
        self._waiting.setdefault(self._noted, []).append(done)
        self._end_wait(self._noted, timeout_s if self._unreplicated else 0.0)

    def _end_wait(self, count: int, after_s: float) -> None:
        def end() -> None:
            for done in self._waiting.pop(count):
                done()

        if count in self._waiting:
            self._host.set_timer(f"shared {count}", after_s, end)

    def last_own(self, kind: str | None = None) -> HistoryEvent | None:
        """Return this node's latest event, optionally of a given kind."""
        last = None
        for entry in self._entries(self.own):
            if kind is None or entry.kind == kind:
                last = entry
        return None if last is None else decode_event(self._host.nodeid, last.number, last.data)

    def find(
        self,
        *,
        since: float | None = None,
        until: float | None = None,
        nodes: Collection[NodeId] = (),
        kinds: Collection[str] = (),
        limit: int,
    ) -> list[HistoryEvent]:
        """Return up to `limit` of the latest events that match the filters, in chronological order."""
        self.read_clock()
        found = [
            (time, log.node, entry.number, entry.data)
            for log in self.logs.values()
            for time, entry in self._dates.dated(self._entries(log))
            if (since is None or time >= since)
            and (until is None or time <= until)
            and (not kinds or entry.kind in kinds)
        ]
        events: list[HistoryEvent] = []
        size = 0
        for time, node, number, data in sorted(found, reverse=True):
            if len(events) == limit or size + len(data) > FOUND_BYTES_MAX:
                break
            event = _redated(decode_event(node, number, data), time)
            if not nodes or not set(nodes).isdisjoint(event.nodes):
                events.append(event)
                size += len(data)
        return events[::-1]

    def watch(self, listener: Listener) -> None:
        """Subscribe the client `listener` to new cluster events, whichever node records them."""
        self._listeners.append(listener)

    def forget(self, listener: Listener) -> None:
        """Unsubscribe the client `listener` from new cluster events."""
        self._listeners = [known for known in self._listeners if known is not listener]

    # Callbacks from the node

    def watch_clock(self) -> None:
        """Store the dates that were corrected. Call this every few seconds, so that no slew is taken for a step."""
        if self._dates.is_clock_settled() and self._dates.may_have_changed and not self.clock_lag_s():
            entries = [entry for log in self.logs.values() for entry in self._entries(log)]
            self._dates.store(dates_file(self._host.nodeid), entries)
        self.on_clock_watched()

    def membership_changed(self, change: RingMembership) -> None:
        self.exchange.membership_changed(change)

    def synchronized(self) -> None:
        """Start exchanging missing history events with the members, now that the ring has synchronized."""
        self.exchange.synchronized()

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        """Handle a multicast with which a member replicates the event history. Raise BadPacket if it is invalid."""
        self.exchange.receive(function, sender, message)

    def retry_pending(self) -> bool:
        return self.exchange.send_next()

    # Interface for the exchange

    def read_clock(self) -> float:
        """Return the steady time."""
        return self._dates.read_clock()

    def lasts(self) -> LatestNumbers:
        return {node: log.last for node, log in self.logs.items() if log.last}

    def after(self, node: NodeId, number: int) -> Iterable[Entry]:
        log = self.logs.get(node)
        if log is None:
            return ()
        if log is not self.own:
            return log.after(number)
        stored = self._unreplicated[: max(0, self._stored - self._settled)]
        return [*log.after(number), *self._numbered(stored)]

    def take(self, node: NodeId, entries: Iterable[Entry]) -> None:
        log = self.logs.get(node) or self._new_log(node)
        for time, entry in self._dates.dated(entries):
            self._dates.may_have_changed |= time != entry.time
            if log is self.own and self._unreplicated and self._unreplicated[0].data == entry.data:
                log.append(replace(self._unreplicated.pop(0), number=entry.number))
                self._settled += 1
                self._end_wait(self._settled, 0.0)
                continue
            # This may include this node's own events that its disk has lost.
            log.append(entry)
            self._notify(_redated(decode_event(node, entry.number, entry.data), time))
            delay_s = STORE_WRITES_DELAY_S if entry.kind == EventKind.TOKEN_WRITE else STORE_OTHERS_DELAY_S
            if self._host.now + delay_s < self._others_due:
                self._others_due = self._host.now + delay_s
                self._host.set_timer(_OTHERS, delay_s, self.store_others)

    def settle(self) -> None:
        self.take(self._host.nodeid, list(self.after(self._host.nodeid, self.own.last)))

    # Internals

    def _notify(self, event: HistoryEvent) -> None:
        for listener in self._listeners:
            listener.push(event)

    def _entries(self, log: NodeLog) -> Iterable[Entry]:
        return [*log.after(0), *self._numbered(self._unreplicated)] if log is self.own else log.after(0)

    def _numbered(self, entries: Iterable[Entry]) -> Iterable[Entry]:
        """Number this node's new history events (`entries`) consecutively, following its last replicated event."""
        return (replace(entry, number=number) for number, entry in enumerate(entries, self.own.last + 1))

    def _new_log(self, node: NodeId) -> NodeLog:
        if len(self.logs) >= PROCESSOR_COUNT_MAX:
            # The cluster has seen more nodes than a ring can hold, so evict the least recently active log.
            del self.logs[min((log for log in self.logs.values() if log is not self.own), key=_latest).node]
        log = self.logs[node] = NodeLog(node)
        return log

    # Persistence

    def store_own_events(self) -> None:
        """Write this node's events to disk."""
        noted = self._noted

        def stored(error: str | None) -> None:
            # Replicate the events even if the write failed: the other copies matter all the more then.
            self._stored = max(self._stored, noted)
            self.exchange.send_next()

        self._host.persist(own_file(self._host.nodeid), pack(self._entries(self.own)), stored)

    def share_unstored(self) -> None:
        """Replicate this node's events so far without waiting for the disk, which may hang."""
        self._stored = self._noted
        self.exchange.send_next()

    def store_others(self) -> None:
        """Write the other nodes' events to disk. Call this at shutdown."""
        if self._others_due < inf:
            self._others_due = inf
            logs = {node: log.to_bytes() for node, log in self.logs.items() if log is not self.own}
            self._host.persist(others_file(self._host.nodeid), msgpack.packb(logs))

    def _read(self) -> None:
        """Load the stored history. Errors are only logged, because they must not prevent startup."""
        for name in (own_file(self._host.nodeid), others_file(self._host.nodeid), dates_file(self._host.nodeid)):
            try:
                data = self._host.load(name)
                if data is not None:
                    self._take_stored(name, data)
            except (BadPacket, MachineError) as error:
                self._host.log(
                    "warning",
                    f"the state file {name} cannot be used, so the cluster event history stored in it is lost: {error}",
                )

    def _take_stored(self, name: str, data: bytes) -> None:
        if name == own_file(self._host.nodeid):
            self.own.read(data)
            return
        if name == dates_file(self._host.nodeid):
            self._dates.read(data)
            return
        logs = unpacked(data)
        if type(logs) is not dict or len(logs) > PROCESSOR_COUNT_MAX:
            raise BadPacket(
                "bad history", "the stored history of the other nodes is not a valid map from node id to events"
            )
        for node, events in logs.items():
            if type(node) is int and 0 < node < 2**32 and node != self._host.nodeid:
                self._new_log(node).read(events)


def _redated(event: HistoryEvent, time: float) -> HistoryEvent:
    if time == event.time:
        return event
    return replace(event, time=time, details={**event.details, "recorded_time": event.time})


def _latest(log: NodeLog) -> float:
    return max((entry.time for entry in log.after(0)), default=0.0)


def _encodable(text: str) -> str:
    """Backslash-escape the characters that UTF-8 cannot encode, such as those from non-UTF-8 file names."""
    return text.encode(errors="backslashreplace").decode()


def _to_json_map(details: Mapping[str, object]) -> dict[str, object]:
    return {key: _to_json(value) for key, value in details.items()}


def _to_json(value: object) -> object:
    """Convert a value to JSON-compatible types."""
    if isinstance(value, Mapping):
        return {str(key): _to_json(item) for key, item in value.items()}
    if isinstance(value, (list, tuple, set, frozenset)):
        return [_to_json(item) for item in value]
    if value is None or isinstance(value, (bool, int, float)):
        return value
    return _encodable(str(value))
