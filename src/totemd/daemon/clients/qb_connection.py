"""One libqb client connection: its stream socket, the channel that carries its messages, and its request handler."""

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

WAKEUPS_READ_MAX: Final = 1024
"""Maximum wake-up bytes read from a client's stream socket at once. The client sends one such byte per request."""
REQUESTS_PER_TURN: Final = 128
"""Maximum requests handled for one client before other clients and the ring get a turn. Every LARGE_BYTES of request
data count as one extra request."""
LARGE_BYTES: Final = 4096
UNSERVED_MAX: Final = 1_000_000
"""Maximum number of unhandled requests that a client may signal before it is disconnected. Its ring buffer cannot
really hold that many."""
WAKEUPS_WRITTEN_MAX: Final = 4096
"""Maximum wake-up bytes written to a client's stream socket at once. The client gets one such byte per event."""

BURST_GAP_S: Final = 0.0005
BURST_REQUESTS_MAX: Final = 4
BURST_COUNT_MIN: Final = 4
"""The threshold for detecting a client that sends bursts of requests without waiting for the results.

A burst is detected if, this many times in a row, the client sends at most BURST_REQUESTS_MAX requests within
BURST_GAP_S of its previous ones while it has unread events.
"""

_WAKEUP_BYTE: Final = bytes(1)

FLOW: Final = Struct("=i")

WritePosition: TypeAlias = tuple[int, int, int, int, int, int]
"""The position at which the C fast path may write events: data file descriptor, ring buffer size, offset, free bytes,
semaphore address and stream descriptor."""

UNDONE_NOTICE: Final = 1
UNDONE_ANNOUNCEMENT: Final = 2
UNDONE_MESSAGE: Final = 3
"""Codes for the work that the C fast path left to Python for the last events it was delivering to a client.

UNDONE_NOTICE: the wake-up bytes must still be sent. UNDONE_ANNOUNCEMENT: the semaphore must be posted as well.
UNDONE_MESSAGE: the events were not written at all.
"""

Watch = Callable[[int, int], None]
"""A callback that changes the epoll(7) event mask of a descriptor."""


class QbConnection(ABC):
    """The base class for a libqb client's connection, which owns the client's sockets and reads its requests."""

    def __init__(self, stream: socket.socket, session: QbSession) -> None:
        self.stream = stream
        self.session = session
        self.announced = 0
        """The number of requests that the client has signalled but the daemon has not read yet. Fewer may really be in
        the buffer."""
        self.is_bursting = False
        """Whether the client sends requests in quick succession without waiting for the results. Waking up for each
        request would make the daemon preempt the client every time."""

    @property
    def descriptors(self) -> tuple[int, ...]:
        """The descriptors to register in the epoll."""
        return (self.stream.fileno(),)

    @abstractmethod
    def handle(self, descriptor: int, events: int, now: float) -> None:
        """Handle an epoll event on one of the connection's descriptors: note new requests or a disconnect. The requests
        themselves are handled later, by `serve`."""

    def listen(self, *, at_once: bool) -> None:
        """Set whether each request of this client wakes the daemon or requests are batched, and reset burst
        detection.
        """
        self.is_bursting = False

    @abstractmethod
    def take(self, count: int) -> Sequence[bytes]:
        """Return up to `count` pending requests. Raises BadRing."""

    @abstractmethod
    def put_back(self, requests: Sequence[bytes]) -> None:
        """Return the most recently taken requests to the queue, to be taken again."""

    @abstractmethod
    def release_requests(self) -> None:
        """Free the buffer space of the requests that `take` has returned, so that the client can reuse it. Raises
        BadRing."""

    @property
    def has_requests(self) -> bool:
        """Whether `serve` has requests to handle now."""
        return self.announced > 0 and self.session.accepts

    def serve(self) -> None:
        """Handle the client's pending requests, up to about REQUESTS_PER_TURN.

        Once the resulting output has been sent, call `release_requests` to free the requests' buffer space.
        """
        session = self.session
        left = REQUESTS_PER_TURN
        if not session.accepts:
            return
        try:
            while left > 0 and self.announced:
                messages = self.take(left)
                if not messages:
                    # The client only sent a surplus wake-up byte, which is harmless.
                    self.announced = 0
                    break
                if len(messages[0]) >= LARGE:
                    # Free the space early, so that the client can write its next request.
                    self.release_requests()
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
        """Release the connection's sockets and files. The caller must have closed the client's session first."""
        self.stream.close()


class MemoryChannel:
    """The channel to a client: shared-memory ring buffers, plus one wake-up byte on the stream for each event.

    `announce` signals events in batches, because one Totem packet may produce many.
    """

    def __init__(
        self,
        stream: socket.socket,
        memory: SharedMemory,
        message_max: int,
        watch: Watch,
        unannounced: dict["MemoryChannel", None],
    ) -> None:
        """Create the channel on a client's stream socket and shared memory.

        `unannounced` is a set shared by all channels. A channel adds itself when it has written events that it has not
        yet signalled to its client.
        """
        self._stream = stream
        self._memory = memory
        self._message_max = message_max
        self._watch = watch
        self._unannounced = unannounced
        self._events = memory.events
        self._put_response = memory.responses.put
        self._write_event = memory.events.write
        self._pending_wakeups = 0
        """The number of wake-up bytes (one per event) still to be sent to the client, because its stream socket was
        full."""
        self._listens = True
        self.session: QbSession | None = None

    @property
    def message_max(self) -> int:
        return self._message_max

    def put_response(self, message: bytes) -> bool:
        if self._events.unannounced:
            # Announce earlier events first, to preserve the order.
            self.announce()
        return self._put_response(message)

    def put_event(self, message: bytes) -> bool:
        if self._write_event(message):
            self._unannounced[self] = None
            return True
        if self._events.unannounced:
            # The client reads only announced events, so without this the buffer would never drain.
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
        """Signal the written events to the client. Raises BadRing."""
        count = self._events.unannounced
        if not count:
            return
        self._events.announce()
        if not self._pending_wakeups:
            try:
                count -= self._stream.send(_WAKEUP_BYTE if count == 1 else bytes(min(count, WAKEUPS_WRITTEN_MAX)))
            except BlockingIOError:
                pass
            except OSError:
                raise BadRing("") from None
            if count:
                self._pending_wakeups = count
                self._watch_stream()
        else:
            self._pending_wakeups += count

    def _watch_stream(self) -> None:
        events = (select.EPOLLIN if self._listens else 0) | (select.EPOLLOUT if self._pending_wakeups else 0)
        self._watch(self._stream.fileno(), events)

    def listen(self, *, at_once: bool) -> None:
        """Set whether data from the client wakes the daemon."""
        self._listens = at_once
        self._watch_stream()

    def place(self, least: int) -> WritePosition | None:
        """Return the position in the client's event ring buffer at which the C fast path may write the next events.

        Returns None if fewer than `least` bytes are free or earlier events must be signalled first. Raises BadRing.
        """
        place = None if self._pending_wakeups else self._events.place(least)
        if place is None:
            return None
        memory = self._memory
        return memory.events_data.descriptor, *place, memory.events_semaphore.address, self._stream.fileno()

    def went_on(self, at: int, undone: int, behind: int) -> None:
        """Advance the write position of the client's ring buffer to offset `at`, after C code has written events there.

        If the C code could not wake the client for the last `behind` events (see the UNDONE_* codes), schedule that.
        """
        self._events.went_on(at, behind if undone == UNDONE_ANNOUNCEMENT else 0)
        if undone == UNDONE_ANNOUNCEMENT:
            self._unannounced[self] = None
        elif undone == UNDONE_NOTICE:
            self._pending_wakeups += behind
            self._watch_stream()

    def send_pending_wakeups(self) -> None:
        """Send the wake-up bytes that did not fit into the client's stream socket earlier. Raise BadRing if the client
        is gone."""
        if not self._pending_wakeups:
            return
        try:
            self._pending_wakeups -= self._stream.send(bytes(min(self._pending_wakeups, WAKEUPS_WRITTEN_MAX)))
        except BlockingIOError:
            return
        except OSError:
            raise BadRing("") from None
        if not self._pending_wakeups:
            self._watch_stream()

    def set_flow(self, word: int) -> None:
        self._memory.flow_file.write(ring.FLOW, FLOW.pack(word))

    def end(self) -> None:
        """Mark the shared memory as abandoned, so that the client notices the disconnect."""
        with suppress(BadRing):
            for offset, data in ring.ABANDONED:
                self._memory.flow_file.write(offset, data)


class MemoryConnection(QbConnection):
    """A client connection over shared memory."""

    def __init__(self, stream: socket.socket, memory: SharedMemory, channel: MemoryChannel, session: QbSession) -> None:
        super().__init__(stream, session)
        self._memory = memory
        self._channel = channel
        channel.session = session
        self._requests = memory.requests
        self._receive = stream.recv
        self._last_request_at = 0.0
        self._burst_count = 0

    def listen(self, *, at_once: bool) -> None:
        super().listen(at_once=at_once)
        self._channel.listen(at_once=at_once)

    def _detect_burst(self, count: int, now: float) -> None:
        soon, self._last_request_at = now - self._last_request_at < BURST_GAP_S, now
        if count > BURST_REQUESTS_MAX:
            return
        try:
            self._burst_count = self._burst_count + 1 if soon and self._memory.events.has_unread() else 0
        except BadRing as error:
            self.session.cut(str(error))
        self.is_bursting = self._burst_count >= BURST_COUNT_MIN

    def handle(self, descriptor: int, events: int, now: float) -> None:
        if events & select.EPOLLOUT:
            try:
                self._channel.send_pending_wakeups()
            except BadRing as error:
                self.session.cut(str(error))
            if events == select.EPOLLOUT:
                return
        # The stream carries one byte per request, or EOF.
        try:
            count = len(self._receive(WAKEUPS_READ_MAX))
        except BlockingIOError:
            return
        except OSError:
            count = 0
        self.announced += count
        if not count:
            self.session.cut("")
        elif self.announced > UNSERVED_MAX:
            self.session.cut(f"{self.announced} announced requests are pending; the limit is {UNSERVED_MAX}")
        else:
            self._detect_burst(count, now)

    def take(self, count: int) -> Sequence[bytes]:
        messages = self._requests.take_many(min(count, self.announced))
        self.announced -= len(messages)
        return messages

    def put_back(self, requests: Sequence[bytes]) -> None:
        self._requests.put_back(requests)
        self.announced += len(requests)

    def release_requests(self) -> None:
        self._requests.release()

    def close(self) -> None:
        self._channel.end()
        super().close()
        self._memory.close()
