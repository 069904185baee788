"""One libqb client connection: its stream socket, the channel that carries its messages, and its request handler."""

import select
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from struct import Struct
from typing import Final

from totemd.daemon.clients.qb_memory import SharedMemory
from totemd.errors import BadRing
from totemd.ipc.libqb import ring
from totemd.ipc.libqb.ring import LARGE
from totemd.ipc.libqb.session import QbSession

WAKEUPS_READ_MAX: Final = 1024
"""A client signals each request with one byte on its socket. The daemon reads at most this many bytes per call."""
# A large request counts as several: see LARGE_BYTES.
REQUESTS_PER_TURN: Final = 128
"""Maximum requests handled for one client before the daemon turns to other clients and ring traffic."""
LARGE_BYTES: Final = 4096
"""For fairness between clients, a large request counts as one extra request per LARGE_BYTES of its size."""
# A client's request buffer cannot hold more, so a higher count must be false.
UNSERVED_MAX: Final = 1_000_000
"""The limit on `QbConnection.announced`, a client's count of unread requests. A client above it is disconnected."""
WAKEUPS_WRITTEN_MAX: Final = 4096
"""The daemon signals each event with one byte on the client's socket. It writes at most this many bytes per call."""

BURST_GAP_S: Final = 0.0005
"""The longest gap between a client's requests for which they count as one burst."""
# The daemon may delay reading from a client so that its requests accumulate. A larger read is a batch already, and is
# ignored in that decision.
BURST_REQUESTS_MAX: Final = 4
"""Requests that arrive together in groups larger than this do not make the daemon switch to batched reading."""
# A request counts only if the client has unread events, which shows that the client does not wait for results.
BURST_COUNT_MIN: Final = 4
"""After this many rapid requests in a row from one client, the daemon starts reading its requests in batches."""

_WRITABLE: Final[int] = select.EPOLLOUT
_WAKEUP_BYTE: Final = bytes(1)

FLOW: Final = Struct("=i")


Watch = Callable[[int, int], None]
"""A callback that changes the epoll(7) event mask of a descriptor."""


class QbConnection(ABC):
    """The base class for a libqb client's connection, which owns the client's sockets and reads its requests."""

    def __init__(self, stream: socket.socket, session: QbSession) -> None:
        self.stream = stream
        self.session = session
        # The client is not trusted: its buffer may really hold fewer.
        self.announced = 0
        """The number of unread requests, according to the notifications that the client has sent on its socket."""
        # Such requests are read in batches. Otherwise the daemon would wake up for each one and preempt the client.
        self.is_bursting = False
        """Whether the client sends requests in quick succession without waiting for the results."""

    @property
    def descriptors(self) -> tuple[int, ...]:
        """The file descriptors of this client connection that the event loop must poll."""
        return (self.stream.fileno(),)

    @abstractmethod
    def handle(self, descriptor: int, events: int, now: float) -> None:
        """Handle an epoll event on one of the connection's descriptors: note new requests or a disconnect. The requests
        themselves are handled later, by `serve`."""

    def listen(self, *, at_once: bool) -> None:
        """Set when the daemon reads this client's requests: immediately if `at_once`, otherwise later in batches."""
        # Either way, burst detection starts over.
        self.is_bursting = False

    @abstractmethod
    def take(self, count: int) -> Sequence[bytes]:
        """Read and return up to `count` of the client's requests. Raise BadRing if the connection is broken."""

    @abstractmethod
    def put_back(self, requests: Sequence[bytes]) -> None:
        """Put requests that were read but not handled back in the client's request queue, to be read again later."""

    @abstractmethod
    def release_requests(self) -> None:
        """Let the client reuse the buffer space of requests that have been read.

        Raise BadRing if the buffer is broken.
        """

    @property
    def has_requests(self) -> bool:
        """Whether this client has pending requests that the daemon can handle now."""
        return self.announced > 0 and self.session.accepts

    def serve(self) -> None:
        """Handle a limited number of this client's pending requests, so that other clients do not starve.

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
                if not self.announced or not session.accepts:
                    break
                left -= handled + sum(map(len, messages)) // LARGE_BYTES
        except BadRing as error:
            session.cut(str(error))

    def close(self) -> None:
        """Release the connection's sockets and files. The caller must have closed the client's session first."""
        self.stream.close()


class MemoryChannel:
    """Sends replies and events to one libqb client through shared memory.

    libqb also expects one wake-up byte per event on the client's socket. These bytes are sent in batches, because one
    Totem packet may produce many events.
    """

    def __init__(
        self,
        stream: socket.socket,
        memory: SharedMemory,
        message_max: int,
        watch: Watch,
        unannounced: dict[MemoryChannel, None],
    ) -> None:
        """Create the channel on a client's stream socket and shared memory.

        `unannounced` is the daemon's set of channels whose clients must still be notified of new events. This channel
        adds itself to the set after writing an event.
        """
        self._stream = stream
        self._send = stream.send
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

    def put_events(self, messages: list[bytes]) -> int:
        count = self._events.write_all(messages)
        if count:
            self._unannounced[self] = None
        if count < len(messages) and self._events.unannounced:
            self.announce()
        return count

    def has_unread_events(self) -> bool:
        return self._events.unannounced > 0 or self._events.has_unread()

    def announce(self) -> None:
        """Notify the client of the new events in its shared-memory buffer.

        Raise BadRing if the connection is broken.
        """
        count = self._events.unannounced
        if not count:
            return
        self._events.announce()
        if not self._pending_wakeups:
            try:
                count -= self._send(_WAKEUP_BYTE if count == 1 else bytes(min(count, WAKEUPS_WRITTEN_MAX)))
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
        """Set whether this client's requests wake the event loop (`at_once`) or wait to be read in a batch."""
        self._listens = at_once
        self._watch_stream()

    def send_pending_wakeups(self) -> None:
        """Send the wake-up bytes that did not fit into the client's stream socket earlier. Raise BadRing if the client
        is gone."""
        if not self._pending_wakeups:
            return
        try:
            self._pending_wakeups -= self._send(bytes(min(self._pending_wakeups, WAKEUPS_WRITTEN_MAX)))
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


class QuorumChannel(MemoryChannel):
    """A channel whose events keep their place among those of all other channels.

    A program that has several connections must not get a message before the quorum with which it was delivered.
    """

    def __init__(
        self,
        stream: socket.socket,
        memory: SharedMemory,
        message_max: int,
        watch: Watch,
        unannounced: dict[MemoryChannel, None],
        announce_all: Callable[[], None],
    ) -> None:
        super().__init__(stream, memory, message_max, watch, unannounced)
        self._announce_all = announce_all

    def put_event(self, message: bytes) -> bool:
        self._announce_all()
        is_written = super().put_event(message)
        self.announce()
        return is_written


class MemoryConnection(QbConnection):
    """The daemon's connection to one libqb client that exchanges messages through shared memory."""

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
        if events & _WRITABLE:
            try:
                self._channel.send_pending_wakeups()
            except BadRing as error:
                self.session.cut(str(error))
            if events == _WRITABLE:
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
            self.session.cut(f"the libqb client has {self.announced} requests pending; the limit is {UNSERVED_MAX}")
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
