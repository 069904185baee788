"""The output queue of one client.

A slow reader delays only itself. If it falls too far behind, its events are dropped and replaced by one event that
tells it to read everything again.
"""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

import trio

from totemd.ipc.native.frames import encode_frame

ANSWERS_BYTES_MAX: Final = 2 * 1024 * 1024
"""The size of queued replies beyond which the client's further requests are not processed."""

EVENTS_BYTES_MAX: Final = 4 * 1024 * 1024
"""Size limit for the queued events of all of a client's subscriptions."""

EVENT_COST_BYTES: Final = 200
"""The memory overhead of an event, besides its strings."""


EVENT: Final = "file"
"""The name of every change event on the wire."""


class Subscription:
    """The queued events of one subscription. `ident` is the id of the client's request that created it."""

    __slots__ = ("_bytes", "_events", "ident", "is_lost", "start_anew")

    def __init__(self, ident: int, start_anew: Callable[[], Mapping[str, object]]) -> None:
        """Create an empty event queue. `start_anew` builds the event that tells the client to reread everything after
        an overflow."""
        self.ident = ident
        self.start_anew = start_anew
        self.is_lost = False
        self._events: deque[tuple[Mapping[str, object], int]] = deque()
        self._bytes = 0

    def add(self, data: Mapping[str, object], cost_bytes: int) -> None:
        """Queue an event."""
        self._events.append((data, cost_bytes))
        self._bytes += cost_bytes

    def take(self) -> tuple[Mapping[str, object], int] | None:
        """Return the next event and its cost in bytes, or None."""
        if self.is_lost:
            self.is_lost = False
            return self.start_anew(), 0
        if not self._events:
            return None
        event = self._events.popleft()
        self._bytes -= event[1]
        return event

    def drop(self) -> int:
        """Drop all queued events, and return their cost in bytes."""
        dropped, self._bytes = self._bytes, 0
        self._events.clear()
        return dropped


class Outbox:
    """A client's replies and events, in the order in which they were queued."""

    def __init__(self) -> None:
        self._queue: deque[bytes | Subscription] = deque()
        self._answers_bytes = 0
        self._events_bytes = 0
        self._written = 0
        """The size of the reply that is being written."""
        self._not_empty = trio.Event()
        self._drained = trio.Event()
        self.is_idle = False
        """Whether everything is written and the queue is empty. A reply may then bypass the queue."""

    def answer(self, data: bytes) -> None:
        """Queue a reply frame."""
        self._answers_bytes += len(data)
        self.is_idle = False
        self._queue.append(data)
        self._not_empty.set()

    def tell(self, subscription: Subscription, data: Mapping[str, object], text_bytes: int) -> None:
        """Queue an event, or drop the subscription's events if the client is too far behind."""
        if subscription.is_lost:
            return
        cost = text_bytes + EVENT_COST_BYTES
        if self._events_bytes + cost > EVENTS_BYTES_MAX:
            self._events_bytes -= subscription.drop()
            subscription.is_lost = True
        else:
            subscription.add(data, cost)
            self._events_bytes += cost
        self.is_idle = False
        self._queue.append(subscription)
        self._not_empty.set()

    def end(self, subscription: Subscription) -> None:
        """Drop the events of a cancelled subscription."""
        self._events_bytes -= subscription.drop()
        subscription.is_lost = False

    async def take(self) -> tuple[bytes, bool]:
        """Return the next frame to write, and whether it is a reply. The previous frame must have been written."""
        self._answers_bytes -= self._written
        self._written = 0
        if self._answers_bytes <= ANSWERS_BYTES_MAX:
            self._drained.set()
        while True:
            while not self._queue:
                self._not_empty = trio.Event()
                self.is_idle = True
                await self._not_empty.wait()
            found = self._queue.popleft()
            if isinstance(found, bytes):
                self._written = len(found)
                return found, True
            event = found.take()
            if event is not None:
                data, cost = event
                self._events_bytes -= cost
                return encode_frame({"event": EVENT, "of": found.ident, "data": data}), False

    @property
    def has_room(self) -> bool:
        """Whether the queued replies are within their size limit."""
        return self._answers_bytes <= ANSWERS_BYTES_MAX

    async def room(self) -> None:
        """Wait until the client's queued replies are within their size limit."""
        while not self.has_room:
            self._drained = trio.Event()
            await self._drained.wait()
