"""The whole life cycle of one native socket client, without IO.

    caller: bytes read --> receive() --> frames --> request table --> services
                                                                         |
    caller: bytes to write <-- take_output() <-- outbox <-- replies, subscriptions' events

If the send queue is full, a quiet multicast and all later requests wait here. The session is then `blocked`, and
appears in `Services.resumable` when it should retry.

The caller must:

- Pass every byte that it reads to `receive`, in order.
- Write what `take_output` returns, in order, and report it with `written`.
- While `has_pending_input`, stop reading from this client and call `resume` on its next turn.
- While the session is `blocked`, stop reading too, and call `resume` when it is resumable.
- Once `closing` is set, write what the socket takes without blocking, close it, and call `closed` as it would after a
  disconnect (never from within a service's push).

No client input raises an exception here. An invalid request gets an error reply and an invalid frame closes the
connection, each with a message that says why (protocol/, chapter "Native socket").
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from totemd.errors import BadFrame, Code, ServiceError
from totemd.ipc.native.arguments import IDENT, BadRequest, check_arguments, shown
from totemd.ipc.native.backlog import Account
from totemd.ipc.native.frames import Frame, FrameDecoder, encode_frame
from totemd.ipc.native.group_requests import is_quiet, multicast_at_once, multicast_together
from totemd.ipc.native.outbox import Outbox
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.requests import find_request
from totemd.ipc.native.services import Services
from totemd.ipc.native.subscriptions import GroupSubscription, ShutdownCaller, Subscription
from totemd.ipc.native.table import LATER
from totemd.limits import READER_SUBSCRIPTIONS_MAX, READERS_MAX, SUBSCRIPTIONS_MAX

PROTOCOL_VERSION: Final = 1

FEATURES: Final = ("quiet", "whisper", "presence")
"""Optional features that older servers with the same protocol version lack."""

FRAMES_PER_TURN_MAX: Final = 256
"""Maximum requests of one client that are handled before other clients and the ring get their turn."""

READERS_FRAMES_PER_TURN_MAX: Final = 8
"""Maximum requests of a read-only client that are handled before other clients and the ring get their turn. The limit
is low because all such requests are expensive."""

LATER_MAX: Final = 16
"""Maximum number of one client's requests with a deferred reply (such as reload or shutdown)."""

_REQUEST_KEYS: Final = frozenset(("id", "do", "with"))
_CODE_WORDS: Final = {code: code.name.lower() for code in Code}


class Session:
    """The daemon's state for one client of the native socket: it decodes and handles requests, and queues replies and
    events."""

    def __init__(self, credentials: Credentials, services: Services) -> None:
        self.credentials = credentials
        self.services = services
        self.closing: str | None = None
        """If set, the reason for closing this connection once its output has been written or cannot be."""
        self.client_name = ""
        self.subscriptions: dict[int, Subscription] = {}
        """Subscriptions by the id of the request that created them, including those in `groups`."""
        self.groups: dict[bytes, GroupSubscription] = {}
        self.shutdown_caller = ShutdownCaller()
        self._held: deque[Frame] = deque()
        """The requests that are postponed because the send queue is full: a multicast that asks for no reply, and all
        requests after it."""
        self._owes_ready = False
        """Whether the client must be sent a "ready" event when the send queue has room, because one of its requests
        failed with try_again."""
        self._later: dict[int, Callable[[], None]] = {}
        """Requests with a deferred reply, each with the callback that cancels it if the client disconnects."""
        self._decoder = FrameDecoder()
        self._account = Account(services.backlog, credentials.uid, self.close)
        self._outbox = Outbox(self._account)
        self._greeted = False
        self._gone = False
        self.reads_only = services.access.reads_only(credentials)
        refusal = services.access.refusal(credentials)
        if refusal is not None:
            self._fail("access", refusal)
        elif not services.has_room_for(reader=self.reads_only):
            self._fail("no_resources", f"too many connections of read-only users: the limit is {READERS_MAX}")
        elif self.reads_only:
            services.readers[self] = None

    # -- the daemon's side -------------------------------------------------------------------------------------------

    @property
    def has_pending_input(self) -> bool:
        """Whether complete requests are buffered that a call to `resume` can handle now."""
        return self.closing is None and not self._held and self._decoder.has_frame

    @property
    def blocked(self) -> bool:
        """Whether the client's requests are suspended because a multicast that asks for no reply is waiting for room in
        the send queue."""
        return bool(self._held)

    @property
    def greeted(self) -> bool:
        """Whether the client's hello has been accepted."""
        return self._greeted

    @property
    def backlog_bytes(self) -> int:
        """The number of output bytes not yet reported as written."""
        return self._account.queued_bytes

    def receive(self, data: bytes) -> None:
        """Buffer bytes from the client, and handle as many requests as one turn allows."""
        if self.closing is None:
            self._decoder.append(data)
            if not self._held:
                self.resume()

    def resume(self) -> None:
        """Handle the client's buffered requests, as many as one turn allows."""
        frames, self._held = self._held, deque()
        error: BadFrame | None = None
        most = READERS_FRAMES_PER_TURN_MAX if self.reads_only else FRAMES_PER_TURN_MAX
        try:
            while len(frames) < most and (frame := self._decoder.take()) is not None:
                frames.append(frame)
        except BadFrame as broken:
            error = broken
        while frames and self.closing is None:
            if not self._greeted:
                self._greet(frames.popleft())
            elif not self._take_some(frames):
                # The decoder raises any later error again on the next call.
                self._held = frames
                return
        if error is not None and self.closing is None:
            self._fail("bad_frame", str(error))

    def take_output(self) -> list[bytes]:
        """Return the chunks to write, in order. Report the writes with `written`."""
        return self._outbox.take()

    def written(self, count_bytes: int) -> None:
        """Record that `count_bytes` bytes of output have been written."""
        self._outbox.written(count_bytes)

    def closed(self) -> None:
        """Clean up after a disconnect: leave all groups and end all subscriptions. Safe to call twice."""
        if self._gone:
            return
        self._gone = True
        if self.closing is None:
            self.closing = "the client closed the connection"
        self.services.waiting.pop(self, None)
        self.services.with_output.pop(self, None)
        self.services.resumable.pop(self, None)
        self.services.readers.pop(self, None)
        self._held.clear()
        self._account.close()
        for subscription in list(self.subscriptions.values()):
            subscription.disconnect()
        self.subscriptions.clear()
        self.groups.clear()
        self.services.cfg.disconnect(self.shutdown_caller)
        later, self._later = self._later, {}
        for end in later.values():
            end()

    def close(self, reason: str) -> None:
        """Close the connection from the daemon's side, and tell the client why."""
        if self.closing is None:
            self._put(encode_frame({"event": "closing", "of": 0, "data": {"reason": reason}}))
            self.closing = reason

    def queue_became_ready(self) -> None:
        """Let the client continue, now that the send queue accepts messages again.

        Send it a "ready" event if one of its requests failed with try_again, and add this session to
        `Services.resumable` if it has postponed requests.
        """
        if self._owes_ready:
            self._owes_ready = False
            self.event(0, "ready", {})
        if self._held:
            self.services.resumable[self] = None
            # Wake the daemon, so that it checks `resumable`.
            self.services.with_output[self] = None

    # -- the handlers' and subscriptions' side -----------------------------------------------------------------------

    def event(self, ident: int, name: str, data: object) -> None:
        """Queue an event for the subscription `ident` (0: for the connection itself)."""
        self._send({"event": name, "of": ident, "data": data})

    def send_chunks(self, *chunks: bytes) -> None:
        """Queue an encoded frame."""
        if self.closing is None:
            self._put(*chunks)

    def answer(self, ident: int, value: object) -> None:
        """Send `value` as the successful reply to the request with the id `ident`, or a too_big error if it does not
        fit into a frame."""
        try:
            self._send({"id": ident, "ok": value})
        except BadFrame as error:
            self.refuse(ident, "too_big", f"the reply does not fit into one frame: {error}")

    def refuse(self, ident: int, code: str, message: str) -> None:
        """Send an error reply to the request with the id `ident`."""
        self._send({"id": ident, "error": {"code": code, "message": message}})

    def begin_later(self, ident: int) -> None:
        """Record that the request with the id `ident` will be answered later. Raise ServiceError (BUSY) if too many
        replies are pending."""
        if ident in self._later:
            raise BadRequest(f"request id {ident} is still waiting for its answer; use another id")
        if len(self._later) >= LATER_MAX:
            raise ServiceError(Code.BUSY, f"too many pending requests on this connection: the limit is {LATER_MAX}")
        self._later[ident] = lambda: None

    def when_gone(self, ident: int, end: Callable[[], None]) -> None:
        """Register `end` to be called if the client disconnects before the request with the id `ident` is answered.
        Call it immediately if the client is already gone."""
        if self._gone:
            end()
        elif ident in self._later:
            self._later[ident] = end

    def answer_later(self, ident: int, value: object) -> None:
        """Send a reply that `begin_later` deferred."""
        self._later.pop(ident, None)
        self.answer(ident, value)

    def refuse_later(self, ident: int, code: Code, message: str) -> None:
        """Send an error as the reply that `begin_later` deferred."""
        self._later.pop(ident, None)
        self.refuse(ident, _CODE_WORDS[code], message)

    def check_subscription(self, ident: int) -> None:
        """Check that the request with the id `ident` may create a subscription. Raise BadRequest if the id is 0, and
        ServiceError if it is in use or the client has too many subscriptions."""
        if ident == 0:
            raise BadRequest("a request that subscribes needs an id other than 0")
        if ident in self.subscriptions:
            raise ServiceError(Code.EXIST, f"request id {ident} has a subscription already; use another id")
        most = READER_SUBSCRIPTIONS_MAX if self.reads_only else SUBSCRIPTIONS_MAX
        if len(self.subscriptions) >= most:
            raise ServiceError(
                Code.NO_RESOURCES, f"this connection has {most} groups and subscriptions, the most allowed"
            )

    def end_group(self, ident: int, endpoint: GroupSubscription) -> None:
        """Remove the client's subscription to a process group once it has left the group, so that the id `ident` can be
        reused."""
        self.subscriptions.pop(ident, None)
        if self.groups.get(endpoint.group) is endpoint:
            del self.groups[endpoint.group]

    # -- internals ---------------------------------------------------------------------------------------------------

    def _greet(self, frame: Frame) -> None:
        hello = frame.get("hello")
        if type(hello) is not dict or len(frame) != 1:
            return self._refuse_protocol('the first frame must be {"hello": {"protocol": 1, "client": name}}')
        protocol = hello.get("protocol")
        if type(protocol) is not int or protocol != PROTOCOL_VERSION:
            return self._refuse_protocol(f"protocol is {shown(protocol)}; this server speaks {PROTOCOL_VERSION}")
        name = hello.get("client", "")
        if type(name) is not str:
            return self._refuse_protocol(f"client is {shown(name)}; it must be a name")
        self.client_name = name[:255]
        self._greeted = True
        node = self.services.node
        greeting = {
            "protocol": PROTOCOL_VERSION,
            "server": "totemd",
            "version": node.version,
            "nodeid": node.nodeid,
            "cluster_name": node.cluster_name,
            "incarnation": node.incarnation,
            "features": FEATURES,
        }
        return self._send({"hello": greeting})

    def _refuse_protocol(self, message: str) -> None:
        self._fail("protocol", message, supported=[PROTOCOL_VERSION])

    def _take_some(self, frames: deque[Frame]) -> bool:
        """Handle the first request in `frames`, or several consecutive multicasts that ask for no reply, and remove
        them.

        Returns False if the next request must wait for room in the send queue.
        """
        if not is_quiet(frames[0]):
            self._handle(frames.popleft())
            return True
        for _ in range(multicast_together(self, frames)):
            frames.popleft()
        if not frames or not is_quiet(frames[0]):
            return True
        if self._handle(frames[0]):
            frames.popleft()
            return True
        return False

    def _handle(self, frame: Frame) -> bool:
        """Handle one request. Return False, without any effect, if it must wait for queue space."""
        ident = frame.get("id")
        try:
            IDENT.convert(ident)
        except ValueError:
            self._fail("bad_frame", f'a request needs an "id", {IDENT.allowed}; this one has {shown(ident)}')
            return True
        assert type(ident) is int
        quiet = is_quiet(frame)
        try:
            if frame.get("do") == "cpg_multicast" and multicast_at_once(self, frame):
                value: object = {}
            else:
                value = self._call(ident, frame)
        except ServiceError as error:
            if error.code is Code.TRY_AGAIN:
                self.services.waiting[self] = None
                if quiet:
                    return False
                self._owes_ready = True
            self.refuse_later(ident, error.code, str(error))
            return True
        except BadRequest as error:
            self.refuse(ident, "bad_request", str(error))
            return True
        if value is not LATER and not quiet:
            self.answer(ident, value)
        return True

    def _call(self, ident: int, frame: Frame) -> object:
        request = find_request(frame.get("do"))
        if not _REQUEST_KEYS.issuperset(frame):
            unknown = next(key for key in frame if key not in _REQUEST_KEYS)
            raise BadRequest(f"{request.name}: a request has id, do and with, but no {shown(unknown)}")
        given = frame.get("with")
        if given is None:
            given = {}
        elif type(given) is not dict:
            raise BadRequest(f'{request.name}: "with" is {shown(given)}; it must be a map of arguments')
        checked = check_arguments(request.name, request.arguments, given)
        if request.administrative:
            self.services.access.check_administers(self.credentials)
        if self.reads_only and not request.for_readers:
            raise ServiceError(
                Code.ACCESS, f"uid {self.credentials.uid} has read-only access: section uidgid does not list it"
            )
        return request.handle(self, ident, checked)

    def _send(self, frame: Frame) -> None:
        if self.closing is None:
            self._put(encode_frame(frame))

    def _put(self, *chunks: bytes) -> None:
        self._outbox.put(*chunks)
        self.services.with_output[self] = None

    def _fail(self, code: str, message: str, **more: object) -> None:
        if self.closing is None:
            self._send({"error": {"code": code, "message": message, **more}})
            self.closing = message
