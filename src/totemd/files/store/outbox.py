"""What waits to be written to one program. It may read as slowly as it likes: its answers hold up nobody but itself,
and of events that it does not take in time nothing is left but the word that it has to read everything anew."""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

import trio

from totemd.ipc.native.frames import encode_frame

ANSWERS_BYTES_MAX: Final = 2 * 1024 * 1024
"""Of answers, beyond which no further request is looked at."""

EVENTS_BYTES_MAX: Final = 4 * 1024 * 1024
"""Of events of all its subscriptions."""

EVENT_COST_BYTES: Final = 200
"""What an event takes besides the texts in it."""


EVENT: Final = "file"
"""The name of all events."""


class Subscription:
    """Events that a program has asked for by the request `ident`."""

    __slots__ = ("_bytes", "_events", "ident", "is_lost", "start_anew")

    def __init__(self, ident: int, start_anew: Callable[[], Mapping[str, object]]) -> None:
        """`start_anew` gives the event that stands for all that were not taken."""
        self.ident = ident
        self.start_anew = start_anew
        self.is_lost = False
        self._events: deque[tuple[Mapping[str, object], int]] = deque()
        self._bytes = 0

    def add(self, data: Mapping[str, object], cost_bytes: int) -> None:
        """One more waits."""
        self._events.append((data, cost_bytes))
        self._bytes += cost_bytes

    def take(self) -> tuple[Mapping[str, object], int] | None:
        """The next one, and what it cost."""
        if self.is_lost:
            self.is_lost = False
            return self.start_anew(), 0
        if not self._events:
            return None
        event = self._events.popleft()
        self._bytes -= event[1]
        return event

    def drop(self) -> int:
        """Forget what waits; what it cost."""
        dropped, self._bytes = self._bytes, 0
        self._events.clear()
        return dropped


class Outbox:
    """Answers and events in the order in which they came."""

    def __init__(self) -> None:
        self._queue: deque[bytes | Subscription] = deque()
        self._answers_bytes = 0
        self._events_bytes = 0
        self._written = 0
        """Bytes of the answer that is being written."""
        self._more = trio.Event()
        self._less = trio.Event()
        self.is_idle = False
        """Whether all that was taken is written, and nothing waits: then an answer need not come here."""

    def answer(self, data: bytes) -> None:
        """Have a frame written that answers a request."""
        self._answers_bytes += len(data)
        self.is_idle = False
        self._queue.append(data)
        self._more.set()

    def tell(self, subscription: Subscription, data: Mapping[str, object], text_bytes: int) -> None:
        """Have an event written, unless the program does not keep up with them."""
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
        self._more.set()

    def end(self, subscription: Subscription) -> None:
        """Nobody wants its events any more."""
        self._events_bytes -= subscription.drop()
        subscription.is_lost = False

    async def take(self) -> tuple[bytes, bool]:
        """The frame that is to be written next, and whether it is an answer. What was taken before is written."""
        self._answers_bytes -= self._written
        self._written = 0
        if self._answers_bytes <= ANSWERS_BYTES_MAX:
            self._less.set()
        while True:
            while not self._queue:
                self._more = trio.Event()
                self.is_idle = True
                await self._more.wait()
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
        """Whether the program has taken most of its answers."""
        return self._answers_bytes <= ANSWERS_BYTES_MAX

    async def room(self) -> None:
        """Wait until it has."""
        while not self.has_room:
            self._less = trio.Event()
            await self._less.wait()
