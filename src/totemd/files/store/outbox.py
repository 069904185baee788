"""The queue of replies and file change events that wait to be sent to one client.

A slow client does not delay the others. If its queue overflows, its events are replaced with a single event that tells
it to reread the watched files.
"""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

import trio

from totemd.ipc.native.frames import encode_frame

ANSWERS_BYTES_MAX: Final = 2 * 1024 * 1024
"""The limit in bytes on one client's unsent replies. While it is exceeded, the client's further requests wait."""

EVENTS_BYTES_MAX: Final = 4 * 1024 * 1024
"""Size limit for the queued events of all of a client's subscriptions."""

EVENT_COST_BYTES: Final = 200
"""The estimated memory in bytes that a queued file change event takes, not counting its paths."""


EVENT: Final = "file"
"""The value of the `event` field in the messages that notify clients of file changes."""


class Subscription:
    """The unsent file change events for one path that a client watches. `ident` is the id of the watch request."""

    __slots__ = ("_bytes", "_events", "ident", "is_lost", "start_anew")

    def __init__(self, ident: int, start_anew: Callable[[], Mapping[str, object]]) -> None:
        """Create an empty queue of file change events.

        If the queue overflows, the callback `start_anew` builds an event that tells the client to reread the watched
        files.
        """
        self.ident = ident
        self.start_anew = start_anew
        self.is_lost = False
        self._events: deque[tuple[Mapping[str, object], int]] = deque()
        self._bytes = 0

    def add(self, data: Mapping[str, object], cost_bytes: int) -> None:
        """Queue a file change event for the watching client. `cost_bytes` is the event's estimated size in memory."""
        self._events.append((data, cost_bytes))
        self._bytes += cost_bytes

    def take(self) -> tuple[Mapping[str, object], int] | None:
        """Remove and return the next file change event with its estimated memory size; None if the queue is empty."""
        if self.is_lost:
            self.is_lost = False
            return self.start_anew(), 0
        if not self._events:
            return None
        event = self._events.popleft()
        self._bytes -= event[1]
        return event

    def drop(self) -> int:
        """Drop all queued file change events, and return the estimated bytes of memory that this frees."""
        dropped, self._bytes = self._bytes, 0
        self._events.clear()
        return dropped


class Outbox:
    """The queue of replies and file change events that totemd-files has yet to send to one client."""

    def __init__(self) -> None:
        self._queue: deque[bytes | Subscription] = deque()
        self._answers_bytes = 0
        self._events_bytes = 0
        self._written = 0
        """The size in bytes of the reply that is being written to the client's socket."""
        self._not_empty = trio.Event()
        self._drained = trio.Event()
        self.is_idle = False
        """Whether nothing is queued or being sent to the client, so that a new reply may go straight to the socket."""

    def answer(self, data: bytes) -> None:
        """Queue an encoded reply for sending to the client."""
        self._answers_bytes += len(data)
        self.is_idle = False
        self._queue.append(data)
        self._not_empty.set()

    def tell(self, subscription: Subscription, data: Mapping[str, object], text_bytes: int) -> None:
        """Queue the file change event `data` for the client. `text_bytes` is the size of the event's strings.

        If the queue is full, the subscription's events are discarded. The client is then told to reread the watched
        files.
        """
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
        """Wait for the next message to send to the client. Return its bytes, and True for a reply or False for an
        event.

        Call this only after the previous message has been sent.
        """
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
            if self._drained.is_set():
                self._drained = trio.Event()
            await self._drained.wait()
