"""One client of corosync's libraries: its stream, the way of its messages and its session."""

import select
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from struct import Struct
from typing import Final, TypeAlias

from totemd.daemon.clients.qb_memory import SharedMemory
from totemd.errors import BadRing
from totemd.ipc.libqb import ring
from totemd.ipc.libqb.ring import LARGE
from totemd.ipc.libqb.session import QbSession

NOTICES_PER_TURN: Final = 1024
"""Bytes read from a stream at once."""
REQUESTS_PER_TURN: Final = 128
"""Requests of one client before others, and the ring, have their turn; each LARGE_BYTES count as one more."""
LARGE_BYTES: Final = 4096
UNSERVED_MAX: Final = 1_000_000
"""Requests that a client may announce ahead; a ring has no room for so many."""
NOTICES_MAX: Final = 4096
"""Bytes written to a stream at once."""

HASTY_S: Final = 0.0005
HASTY_REQUESTS: Final = 4
HASTY_TIMES: Final = 4
"""A client is hasty that has come so many times in a row, so soon, with no more than so many requests, and without
having read its events: it does not wait for what becomes of them."""

_NOTICE: Final = bytes(1)

FLOW: Final = Struct("=i")

Place: TypeAlias = tuple[int, int, int, int, int, int]
"""Where somebody else may write events: the data's descriptor, the ring's size, offset, free bytes, the semaphore's
address, and the stream's descriptor."""

UNDONE_NOTICE: Final = 1
UNDONE_ANNOUNCEMENT: Final = 2
UNDONE_MESSAGE: Final = 3
"""What is left to do of the last events: their bytes in the stream, that and the semaphore, everything."""

Watch = Callable[[int, int], None]
"""Changes for which events (epoll(7)) a descriptor is watched."""


class QbConnection(ABC):
    """What of one client is open."""

    def __init__(self, stream: socket.socket, session: QbSession) -> None:
        self.stream = stream
        self.session = session
        self.announced = 0
        """Requests that have been announced and not been taken; at most so many are there."""
        self.is_hasty = False
        """Whether it has the next request as soon as it has the processor back, which each takes from it."""

    @property
    def descriptors(self) -> tuple[int, ...]:
        """To be watched."""
        return (self.stream.fileno(),)

    @abstractmethod
    def handle(self, descriptor: int, events: int, now: float) -> None:
        """A descriptor has something; what follows for the client's requests is for `serve`."""

    def listen(self, *, at_once: bool) -> None:
        """Whether the requests of a hasty client wake the daemon."""
        self.is_hasty = False

    @abstractmethod
    def take(self, count: int) -> Sequence[bytes]:
        """The next requests, up to so many; none if there are none. BadRing."""

    @abstractmethod
    def put_back(self, requests: Sequence[bytes]) -> None:
        """The last of them are to be taken again."""

    @abstractmethod
    def give_back(self) -> None:
        """What has been taken may be written over. BadRing."""

    @property
    def has_requests(self) -> bool:
        """Whether `serve` has something to do, now."""
        return self.announced > 0 and self.session.accepts

    def serve(self) -> None:
        """Handle a few requests; `give_back` is to follow, once their consequences are on their way."""
        session = self.session
        left = REQUESTS_PER_TURN
        if not session.accepts:
            return
        try:
            while left > 0 and self.announced:
                messages = self.take(left)
                if not messages:
                    # A byte too many, and no more than that.
                    self.announced = 0
                    break
                if len(messages[0]) >= LARGE:
                    # So that there is room for the next.
                    self.give_back()
                handled = session.receive_all(messages)
                if handled < len(messages):
                    self.put_back(messages[handled:])
                    break
                if self.announced and not session.accepts:
                    break
                left -= handled + sum(map(len, messages)) // LARGE_BYTES
        except BadRing as error:
            session.cut(str(error))

    def close(self) -> None:
        """Close and remove everything; the session has been told."""
        self.stream.close()


class MemoryChannel:
    """The way to the client: rings for messages, and one byte in the stream for each event.

    Events are announced together, by `announce`: many may come of one packet of the ring."""

    def __init__(
        self,
        stream: socket.socket,
        memory: SharedMemory,
        message_max: int,
        watch: Watch,
        unannounced: dict["MemoryChannel", None],
    ) -> None:
        """`unannounced`: where channels put themselves that have events to announce."""
        self._stream = stream
        self._memory = memory
        self._message_max = message_max
        self._watch = watch
        self._unannounced = unannounced
        self._events = memory.events
        self._put_response = memory.responses.put
        self._write_event = memory.events.write
        self._owed = 0
        """Bytes that the stream had no room for."""
        self._listens = True
        self.session: QbSession | None = None

    @property
    def message_max(self) -> int:
        return self._message_max

    def put_response(self, message: bytes) -> bool:
        if self._events.unannounced:
            # They happened before.
            self.announce()
        return self._put_response(message)

    def put_event(self, message: bytes) -> bool:
        if self._write_event(message):
            self._unannounced[self] = None
            return True
        if self._events.unannounced:
            # What is not announced will never be read, and no room be made.
            self.announce()
        return False

    def put_events(self, messages: Sequence[bytes]) -> int:
        count = self._events.write_all(messages)
        if count:
            self._unannounced[self] = None
        if count < len(messages) and self._events.unannounced:
            self.announce()
        return count

    def announce(self) -> None:
        """Let the client know of the events that have been put. BadRing."""
        count = self._events.unannounced
        if not count:
            return
        self._events.announce()
        if not self._owed:
            try:
                count -= self._stream.send(_NOTICE if count == 1 else bytes(min(count, NOTICES_MAX)))
            except BlockingIOError:
                pass
            except OSError:
                raise BadRing("") from None
            if count:
                self._owed = count
                self._watch_stream()
        else:
            self._owed += count

    def _watch_stream(self) -> None:
        events = (select.EPOLLIN if self._listens else 0) | (select.EPOLLOUT if self._owed else 0)
        self._watch(self._stream.fileno(), events)

    def listen(self, *, at_once: bool) -> None:
        """Whether what the client sends makes the stream ready."""
        self._listens = at_once
        self._watch_stream()

    def place(self, least: int) -> Place | None:
        """Where somebody else may write the next events and announce them; None: there are less than `least` bytes, or
        something is to be done before. BadRing."""
        place = None if self._owed else self._events.place(least)
        if place is None:
            return None
        memory = self._memory
        return memory.events_data.descriptor, *place, memory.events_semaphore.address, self._stream.fileno()

    def went_on(self, at: int, undone: int, behind: int) -> None:
        """That was done, up to the offset `at`, but for what is `undone` of the last `behind` events."""
        self._events.went_on(at, behind if undone == UNDONE_ANNOUNCEMENT else 0)
        if undone == UNDONE_ANNOUNCEMENT:
            self._unannounced[self] = None
        elif undone == UNDONE_NOTICE:
            self._owed += behind
            self._watch_stream()

    def pay(self) -> None:
        """Write owed bytes. BadRing: the client is gone."""
        if not self._owed:
            return
        try:
            self._owed -= self._stream.send(bytes(min(self._owed, NOTICES_MAX)))
        except BlockingIOError:
            return
        except OSError:
            raise BadRing("") from None
        if not self._owed:
            self._watch_stream()

    def set_flow(self, word: int) -> None:
        self._memory.flow_file.write(ring.FLOW, FLOW.pack(word))

    def end(self) -> None:
        """Let the client see that nobody serves it any more."""
        with suppress(BadRing):
            for offset, data in ring.ABANDONED:
                self._memory.flow_file.write(offset, data)


class MemoryConnection(QbConnection):
    """A client that shares memory with us."""

    def __init__(self, stream: socket.socket, memory: SharedMemory, channel: MemoryChannel, session: QbSession) -> None:
        super().__init__(stream, session)
        self._memory = memory
        self._channel = channel
        channel.session = session
        self._requests = memory.requests
        self._receive = stream.recv
        self._heard_at = 0.0
        self._hasty_times = 0

    def listen(self, *, at_once: bool) -> None:
        super().listen(at_once=at_once)
        self._channel.listen(at_once=at_once)

    def _note_haste(self, count: int, now: float) -> None:
        soon, self._heard_at = now - self._heard_at < HASTY_S, now
        if count > HASTY_REQUESTS:
            return
        try:
            self._hasty_times = self._hasty_times + 1 if soon and self._memory.events.has_unread() else 0
        except BadRing as error:
            self.session.cut(str(error))
        self.is_hasty = self._hasty_times >= HASTY_TIMES

    def handle(self, descriptor: int, events: int, now: float) -> None:
        if events & select.EPOLLOUT:
            try:
                self._channel.pay()
            except BadRing as error:
                self.session.cut(str(error))
            if events == select.EPOLLOUT:
                return
        # What the stream has: a byte for each request, or its end.
        try:
            count = len(self._receive(NOTICES_PER_TURN))
        except BlockingIOError:
            return
        except OSError:
            count = 0
        self.announced += count
        if not count:
            self.session.cut("")
        elif self.announced > UNSERVED_MAX:
            self.session.cut(f"{self.announced} requests are announced and wait")
        else:
            self._note_haste(count, now)

    def take(self, count: int) -> Sequence[bytes]:
        messages = self._requests.take_many(min(count, self.announced))
        self.announced -= len(messages)
        return messages

    def put_back(self, requests: Sequence[bytes]) -> None:
        self._requests.put_back(requests)
        self.announced += len(requests)

    def give_back(self) -> None:
        self._requests.release()

    def close(self) -> None:
        self._channel.end()
        super().close()
        self._memory.close()
