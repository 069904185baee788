"""The daemon's state for one libqb client, from connect to disconnect (protocol/, chapter "libqb sockets").

A session validates each request, applies flow control and passes the request to its service's handler. Responses and
events that do not fit into the client's buffer are queued in order, up to a limit.

The daemon's socket code does all IO. A session asks to be disconnected by setting `closing` and adding itself to
`QbSessions.with_work`. The socket code then closes the connection and calls the session's `closed` method. That call
must not happen while a service is delivering an event.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final, Protocol

from totemd.errors import BadRing, Code, ServiceError
from totemd.ipc.libqb.api import HandleBatch, QbService
from totemd.ipc.libqb.codec import REQUEST_HEADER, response
from totemd.ipc.libqb.handshake import DISCONNECT
from totemd.ipc.native.access import Level, denial
from totemd.ipc.native.backlog import Account
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.services import Services
from totemd.limits import QB_UNREAD_BYTES, QB_UNREAD_TOGETHER_BYTES
from totemd.services.base import ServiceId

# The third flow control value, 1, blocks all requests and is not used.
RUN: Final = 0
"""The libqb flow control value that lets a client send all requests."""
# The client's other requests are only delayed by this value.
HOLD: Final = 2
"""The libqb flow control value that tells a client to stop sending multicasts."""

# An empty ring buffer has room for tens of thousands of messages, and writing them all would delay everything else.
FLUSH_MAX: Final = 64
"""The maximum number of queued messages written to one client at a time, before the daemon turns to other work."""

# Some clients read only after they have finished sending. Without a time limit, they would stay paused forever.
THROTTLE_MAX_S: Final = 0.1
"""The daemon pauses the requests of a client that reads too slowly. A pause lasts at most this many seconds."""

_REFUSED: Final = 0
"""The message id of the error response to a rejected request. It is the same for all services."""


class Channel(Protocol):
    """The interface for writing responses and events to one libqb client.

    Its methods raise BadRing if the connection is broken.
    """

    @property
    def message_max(self) -> int:
        """The maximum message size that the client accepts, in bytes."""

    def put_response(self, message: bytes) -> bool:
        """Write a response. Return False if there is no room."""

    def put_event(self, message: bytes) -> bool:
        """Write an event. Return False if there is no room."""

    def put_events(self, messages: list[bytes]) -> int:
        """Write as many of the events as fit into the client's buffer, in order, and return their number."""

    def has_unread_events(self) -> bool:
        """Return whether the client has yet to read an event that was written."""

    def set_flow(self, word: int) -> None:
        """Set the flow control value that the libqb client reads to decide whether it may send requests."""


class Counters:
    """The request, response and event counts of one libqb connection, which cmap shows under stats.ipcs."""

    __slots__ = ("dispatched", "flow_control_count", "invalid", "overload", "requests", "responses", "retries", "sent")

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Reset all counters."""
        self.requests = 0
        self.responses = 0
        self.dispatched = 0
        """The number of events produced for this client, including those still waiting to be written."""
        self.sent = 0
        """The number of events written to the client."""
        self.retries = 0
        """The number of events that had to wait in the daemon because the client's buffer was full."""
        self.overload = 0
        """Requests rejected or delayed because the ring was not accepting messages."""
        self.invalid = 0
        self.flow_control_count = 0
        """The number of times that flow control told the client to stop sending multicasts."""


class FlowState(Protocol):
    """The interface through which a libqb session reads the time, and checks whether the ring accepts multicasts."""

    @property
    def now(self) -> float:
        """The node's current monotonic time in seconds, taken when it began to handle the current packet, timer or
        request.
        """

    @property
    def queue_ready(self) -> bool:
        """Whether the node accepts multicasts now.

        False during service synchronization, and while the send queue is nearly full.
        """


class QbSession:
    """The daemon's state for one libqb client: it dispatches requests, applies flow control and queues output."""

    def __init__(
        self,
        service: QbService,
        services: Services,
        credentials: Credentials,
        channel: Channel,
        room: FlowState,
        with_work: dict[QbSession, None],
        *,
        level: Level = Level.FULL,
        process_name: str = "",
    ) -> None:
        """Create the daemon's state for a newly accepted libqb client of `service`.

        - `channel` carries output to the client.
        - `room` is the flow control state, which tells whether the ring accepts multicasts.
        - `with_work` is the daemon's set of sessions that need attention. The session adds itself when it has queued
          output, has postponed a request, or must be closed.
        - `level` is the client's level of access.
        """
        self.service = service
        self.counters = Counters()
        self.flow = RUN
        self.closing: str | None = None
        """The reason for closing the connection; "" if the client requested it, None while it is open."""
        self._backlog = services.backlog
        self._account = Account(services.backlog, credentials.uid, self.cut, credentials.pid, process_name)
        self._account.may_exceed = True
        # 0 if the client is not throttled. Throttling also ends after THROTTLE_MAX_S.
        self._unread_bytes = 0
        """Bytes that a slow client still has to read before the daemon resumes handling its requests."""
        self._throttled_until = 0.0
        # True if the last `flush` stopped at FLUSH_MAX messages, and not at a full buffer.
        self.goes_on = False
        """Whether `flush` should be called again right away, without waiting for the client to read."""
        self._credentials = credentials
        self._level = level
        self.channel = channel
        self._node = room
        self._with_work = with_work
        self._functions = service.functions
        self._flow_controlled = service.flow_controlled
        self._postponed: bytes | None = None
        self._responses: deque[bytes] = deque()
        self._events: deque[bytes] = deque()
        self._front = service.make(services, self)
        self._handle = self._front.handle
        self._handle_batch: HandleBatch | None = getattr(self._front, "handle_batch", None)
        self._permitted = service.for_readers
        """The ids of the request types that the client may send, unless it has full access."""
        if level is Level.APPLICATION:
            self._permitted |= service.for_applications
        if level is not Level.FULL and len(self._permitted) < service.functions:
            self._handle = self._handle_restricted
            self._handle_batch = None

    # -- the daemon's side -------------------------------------------------------------------------------------------

    @property
    def accepts(self) -> bool:
        """Whether the client's next request can be handled now. False while flow control applies or the connection
        is closing.
        """
        return self.flow == RUN and self._postponed is None and self.closing is None and not self._unread_bytes

    @property
    def holds(self) -> bool:
        """Whether the daemon is holding back a multicast from this client until the ring can take it."""
        return self._postponed is not None

    @property
    def has_queued(self) -> bool:
        """Whether responses or events are queued, waiting for `flush` to write them to the client."""
        return bool(self._responses or self._events)

    @property
    def has_unread(self) -> bool:
        """Whether the client has yet to read an event, written or queued. A broken connection has none."""
        try:
            return bool(self._events) or self.channel.has_unread_events()
        except BadRing:
            return False

    @property
    def queued_bytes(self) -> int:
        """The number of bytes of responses and events that are queued because the client's buffer was full."""
        return self._account.queued_bytes

    @property
    def queued_events(self) -> int:
        """The number of events that are queued because the client's buffer was full."""
        return len(self._events)

    def receive(self, message: bytes) -> None:
        """Validate and handle one request from the client. The caller must first check that the session `accepts`
        requests.
        """
        counters = self.counters
        counters.requests += 1
        if len(message) < REQUEST_HEADER.size:
            return self.cut(f"truncated libqb request: {len(message)} bytes, too short for a header")
        ident, size = REQUEST_HEADER.unpack_from(message)
        if size != len(message):
            if not REQUEST_HEADER.size <= size < len(message):
                return self._refuse_invalid(ident)
            message = message[:size]
        if not 0 <= ident < self._functions:
            return self._refuse_invalid(ident)
        return self._serve(ident, message)

    def receive_all(self, messages: Sequence[bytes]) -> int:
        """Handle the client's requests in order, and return how many were handled.

        Stops early if flow control pauses the client or the connection starts to close. Call this only while the
        `accepts` property is true.
        """
        handle_batch = self._handle_batch
        done, end = 0, len(messages)
        while done < end:
            if handle_batch is not None:
                count = handle_batch(messages, done)
                self.counters.requests += count
                done += count
                if done == end:
                    break
            self.receive(messages[done])
            done += 1
            if not self.accepts:
                break
        if self._backlog.total_bytes > QB_UNREAD_BYTES and self.service.unanswered:
            self._throttle(sum(map(len, messages[:done])))
        return done

    def flush(self) -> bool:
        """Write some queued output to the client, and retry a postponed multicast.

        Returns True if nothing is left to do, and False if work remains or the connection must be closed.
        """
        self.goes_on = False
        if self.closing is not None:
            return False
        if self._postponed is not None and self._node.queue_ready:
            message, self._postponed = self._postponed, None
            self._serve(REQUEST_HEADER.unpack_from(message)[0], message)
        left, queued_bytes = FLUSH_MAX, self._account.queued_bytes
        try:
            while left and self._responses and self.channel.put_response(self._responses[0]):
                self._account.remove(len(self._responses.popleft()))
                left -= 1
            while left and self._events and self.channel.put_event(self._events[0]):
                self._account.remove(len(self._events.popleft()))
                self.counters.sent += 1
                left -= 1
            self.goes_on = not left and self.has_queued
        except BadRing as error:
            self.cut(str(error))
        if self._unread_bytes:
            read_bytes = queued_bytes - self._account.queued_bytes
            done = read_bytes >= self._unread_bytes or self._node.now >= self._throttled_until
            self._unread_bytes = 0 if done else self._unread_bytes - read_bytes
        return self._postponed is None and not self.has_queued and self.closing is None and not self._unread_bytes

    def set_flow(self, *, synchronizing: bool, critical: bool) -> None:
        """Tell the client to stop or resume sending multicasts.

        `critical` means that the send queue is nearly full. `synchronizing` means that the services are synchronizing
        after a membership change.
        """
        # A nearly full send queue stops every client. Synchronization stops all but votequorum clients.
        waits_for_sync = synchronizing and self.service.service_id != ServiceId.VOTEQUORUM
        word = HOLD if critical or waits_for_sync else RUN
        if word == self.flow or self.closing is not None:
            return
        self.flow = word
        self.counters.flow_control_count += word != RUN
        try:
            self.channel.set_flow(word)
        except BadRing as error:
            self.cut(str(error))

    def cut(self, reason: str) -> None:
        """Mark the connection for closing."""
        if self.closing is None:
            self.closing = reason
            self._with_work[self] = None

    def closed(self) -> None:
        """Discard a disconnected client's queued output, and detach the client from its service."""
        if self.closing is None:
            self.closing = ""
        self._with_work.pop(self, None)
        self._postponed = None
        self._account.close()
        self._responses.clear()
        self._events.clear()
        self._account.queued_bytes = 0
        self._front.close()

    # -- the front end's side ----------------------------------------------------------------------------------------

    @property
    def credentials(self) -> Credentials:
        return self._credentials

    @property
    def level(self) -> Level:
        return self._level

    def respond(self, message: bytes) -> None:
        if self.closing is not None:
            return None
        self.counters.responses += 1
        try:
            if not self._responses and self.channel.put_response(message):
                return None
        except BadRing as error:
            return self.cut(str(error))
        return self._queue(self._responses, message)

    def send_event(self, message: bytes) -> None:
        if self.closing is not None:
            return None
        counters = self.counters
        counters.dispatched += 1
        try:
            if not self._events and self.channel.put_event(message):
                counters.sent += 1
                return None
        except BadRing as error:
            return self.cut(str(error))
        counters.retries += 1
        return self._queue(self._events, message)

    def send_events(self, messages: list[bytes]) -> None:
        written = 0
        if self.closing is None and not self._events:
            try:
                written = self.channel.put_events(messages)
            except BadRing as error:
                return self.cut(str(error))
            self.counters.dispatched += written
            self.counters.sent += written
        if written < len(messages):
            for message in messages[written:]:
                self.send_event(message)
        return None

    # -- internals ---------------------------------------------------------------------------------------------------

    def _handle_restricted(self, function: int, message: bytes) -> bytes | None:
        """Handle a request from a reader or an application. Raise ServiceError (ACCESS) if it is not permitted."""
        if function not in self._permitted:
            raise denial(self._credentials, self._level)
        return self._front.handle(function, message)

    def _throttle(self, sent_bytes: int) -> None:
        """Pause the handling of this client's requests if the daemon has queued too much unread output."""
        # The client may continue after reading a multiple of the bytes that it has just sent. The multiple grows with
        # the output queued for this client and for all clients, so the queues level off however many clients send.
        together_bytes = min(QB_UNREAD_TOGETHER_BYTES, self._backlog.limit_bytes // 4)
        times = self._account.queued_bytes // QB_UNREAD_BYTES + self._backlog.total_bytes // together_bytes
        if times:
            self._unread_bytes = sent_bytes * times
            self._throttled_until = self._node.now + THROTTLE_MAX_S
            self._with_work[self] = None

    def _serve(self, ident: int, message: bytes) -> None:
        if ident in self._flow_controlled and not self._node.queue_ready:
            return self._try_later(ident, message)
        try:
            answer = self._handle(ident, message)
        except ServiceError as error:
            if error.code is Code.TRY_AGAIN:
                return self._try_later(ident, message)
            if ident not in self.service.unanswered:
                self.respond(response(_REFUSED, error.code))
            return None
        if answer is not None:
            self.respond(answer)
        return None

    def _try_later(self, ident: int, message: bytes) -> None:
        """Handle a client request that the ring cannot accept now.

        A multicast is kept and retried later. Any other request gets the response TRY_AGAIN.
        """
        # A multicast gets no response, so its client considers it sent and would never retry it.
        self.counters.overload += 1
        if ident in self.service.unanswered:
            self._postponed = message
            self._with_work[self] = None
        else:
            self.respond(response(_REFUSED, Code.TRY_AGAIN))

    def _refuse_invalid(self, ident: int) -> None:
        if ident == DISCONNECT:
            return self.cut("")
        self.counters.invalid += 1
        if ident not in self.service.unanswered:
            self.respond(response(_REFUSED, Code.INVALID_PARAM))
        return None

    def _queue(self, queue: deque[bytes], message: bytes) -> None:
        if len(message) > self.channel.message_max:
            return self.cut(f"a message of {len(message)} bytes is too large for the client's libqb buffer")
        queue.append(message)
        self._with_work[self] = None
        return self._account.add(len(message))
