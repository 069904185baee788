"""The daemon's state for one client of totemd's own socket, from connect to disconnect. The caller does all IO.

    caller: bytes read --> receive() --> frames --> request table --> services
                                                                         |
    caller: bytes to write <-- take_output() <-- outbox <-- replies, subscriptions' events

A client that multicasts without asking for a reply cannot be told that the ring's send queue is full. The session
therefore holds that multicast, and all later requests, until there is room. Meanwhile it is `blocked`. It appears in
`Services.resumable` when it should retry.

The caller must:

- Pass every byte that it reads to `receive`, in order.
- Write what `take_output` returns, in order, and report it with `written`.
- While `has_pending_input`, stop reading from this client and call `resume` after serving the other clients.
- While the session is `blocked`, stop reading too, and call `resume` when it is resumable.
- Once `closing` is set, write what the socket takes without blocking, close it, and call `closed` as it would after a
  disconnect (never while a service is delivering an event).

No client input raises an exception here. An invalid request gets an error reply and an invalid frame closes the
connection, each with a message that says why (protocol/, chapter "Native socket").
"""

from collections import deque
from typing import Final

from totemd.errors import BadFrame, Code, ServiceError
from totemd.ipc.native.access import Level, denial
from totemd.ipc.native.arguments import IDENT, BadRequest, check_arguments, shown
from totemd.ipc.native.client import Client
from totemd.ipc.native.frames import Frame, FrameDecoder
from totemd.ipc.native.group_requests import is_quiet, multicast_batch, multicast_fast_path
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.requests import find_request
from totemd.ipc.native.services import CONNECTIONS_MAX, Services
from totemd.ipc.native.table import LATER
from totemd.ipc.native.token_requests import authorize

PROTOCOL_VERSION: Final = 1

FEATURES: Final = (
    "quiet",
    "whisper",
    "presence",
    "lease_poll",
    "link_matrix",
    "hosts",
    "keepalive",
    "api_tokens",
    "witness",
    "node_set",
    "ticket_uses",
    "node_replace",
    "replicas_report",
    "token_announce",
    "note_service",
)
"""The optional protocol features that the daemon announces to each new client."""

FRAMES_PER_TURN_MAX: Final = 256
"""Maximum requests of one client that are handled before other clients and the ring get their turn."""

# The limit is low because these clients send expensive requests, such as status queries.
READERS_FRAMES_PER_TURN_MAX: Final = 8
"""The maximum number of a read-only client's requests that the daemon handles before it turns to other work."""

_REQUEST_KEYS: Final = frozenset(("id", "do", "with"))


class Session(Client):
    """The daemon's state for one client of the native socket: it decodes and handles requests, and queues replies and
    events."""

    def __init__(self, credentials: Credentials, services: Services) -> None:
        super().__init__(credentials, services.backlog, services.with_output, services.access.level(credentials))
        self.services = services
        self.client_name = ""
        self._postponed: deque[Frame] = deque()
        """The client's requests that wait for room in the send queue: the blocked multicast and all requests behind
        it.
        """
        self._owes_ready = False
        """Whether a request has failed with the error try_again, and the client has yet to be told when to retry.

        The daemon tells it with a "ready" event, once the ring's send queue accepts messages again.
        """
        self._decoder = FrameDecoder()
        self._greeted = False
        refusal = services.access.refusal(credentials)
        if refusal is not None:
            self._fail("access", refusal)
        elif not services.has_room_for(self.level):
            limit = CONNECTIONS_MAX[self.level]
            self._fail("no_resources", f"too many connections from {self.level.value} users: the limit is {limit}")
        else:
            services.connections[self.level].add(self)

    # -- the daemon's side -------------------------------------------------------------------------------------------

    @property
    def has_pending_input(self) -> bool:
        """Whether complete requests are buffered that a call to `resume` can handle now."""
        return self.closing is None and not self._postponed and self._decoder.has_frame

    @property
    def blocked(self) -> bool:
        """Whether a multicast is waiting for room in the ring's send queue, holding up the client's later requests."""
        return bool(self._postponed)

    @property
    def greeted(self) -> bool:
        """Whether the client has completed the protocol handshake."""
        return self._greeted

    def receive(self, data: bytes) -> None:
        """Buffer bytes from the client, and handle the requests that are complete.

        Each call handles a limited number of requests, so that one client cannot starve the others.
        """
        if self.closing is None:
            self._decoder.append(data)
            if not self._postponed:
                self.resume()

    def resume(self) -> None:
        """Handle a limited number of buffered requests. The limit keeps one client from starving the others."""
        frames, self._postponed = self._postponed, deque()
        error: BadFrame | None = None
        limit = READERS_FRAMES_PER_TURN_MAX if self.level is Level.READER else FRAMES_PER_TURN_MAX
        is_application = self.level is Level.APPLICATION
        try:
            while len(frames) < limit and (frame := self._decoder.take()) is not None:
                frames.append(frame)
                if is_application and frame.get("do") != "cpg_multicast":
                    limit = READERS_FRAMES_PER_TURN_MAX
        except BadFrame as broken:
            error = broken
        while frames and self.closing is None:
            if not self._greeted:
                self._greet(frames.popleft())
            elif not self._handle_next(frames):
                # The decoder raises any later error again on the next call.
                self._postponed = frames
                return
        if error is not None and self.closing is None:
            self._fail("bad_frame", str(error))

    def closed(self) -> None:
        """Clean up after a disconnect: leave all groups and end all subscriptions. Safe to call twice."""
        if self._disconnected:
            return
        self._disconnected = True
        if self.closing is None:
            self.closing = "the client closed the connection"
        self.services.waiting.pop(self, None)
        self.services.with_output.pop(self, None)
        self.services.resumable.pop(self, None)
        self.services.connections[self.level].discard(self)
        self._postponed.clear()
        self._account.close()
        # Groups go first: a store or runner that is in its group without its entries counts as too old (VER-2).
        for endpoint in list(self.groups.values()):
            self.services.cpg.disconnect(endpoint)
        for subscription in list(self.subscriptions.values()):
            subscription.disconnect()
        self.subscriptions.clear()
        self.groups.clear()
        self.services.cfg.disconnect(self.shutdown_caller)
        deferred, self._deferred = self._deferred, {}
        for end in deferred.values():
            end()

    def queue_became_ready(self) -> None:
        """Let this client continue sending, now that the ring's send queue accepts messages again."""
        # A client that got try_again is sent a "ready" event and retries by itself. Postponed requests are retried by
        # the daemon, which finds this session in `Services.resumable`.
        if self._owes_ready:
            self._owes_ready = False
            self.event(0, "ready", {})
        if self._postponed:
            self.services.resumable[self] = None
            # Wake the daemon, so that it checks `resumable`.
            self.services.with_output[self] = None

    # -- internals ---------------------------------------------------------------------------------------------------

    def _greet(self, frame: Frame) -> None:
        hello = frame.get("hello")
        if type(hello) is not dict or len(frame) != 1:
            return self._refuse_protocol('the first frame must be {"hello": {"protocol": 1, "client": name}}')
        protocol = hello.get("protocol")
        if type(protocol) is not int or protocol != PROTOCOL_VERSION:
            return self._refuse_protocol(
                f"unsupported protocol version: {shown(protocol)}; this server speaks {PROTOCOL_VERSION}"
            )
        name = hello.get("client", "")
        if type(name) is not str:
            return self._refuse_protocol(f"invalid client name in the hello: {shown(name)}; it must be a string")
        self.client_name = self._account.name = name[:255]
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

    def _handle_next(self, frames: deque[Frame]) -> bool:
        """Handle and remove the request, or batch of multicasts, at the front of `frames`.

        Return False if the ring's send queue is full. The multicast that did not fit then stays in `frames`.
        """
        # Consecutive multicasts that ask for no reply are handled together.
        if not is_quiet(frames[0]):
            self._handle(frames.popleft())
            return True
        for _ in range(multicast_batch(self.services, self, frames)):
            frames.popleft()
        if not frames or not is_quiet(frames[0]):
            return True
        if self._handle(frames[0]):
            frames.popleft()
            return True
        return False

    def _handle(self, frame: Frame) -> bool:
        """Execute the client request `frame`, and queue any reply or error.

        Return False if the caller must retry the request later. This happens only when a fire-and-forget multicast
        cannot be added to the ring's send queue.
        """
        ident = frame.get("id")
        try:
            IDENT.convert(ident)
        except ValueError:
            self._fail("bad_frame", f'a request needs an "id" that is {IDENT.allowed}; got {shown(ident)}')
            return True
        assert type(ident) is int
        quiet = is_quiet(frame)
        try:
            if frame.get("do") == "cpg_multicast" and multicast_fast_path(self.services, self, frame):
                value: object = {}
            else:
                value = self._call(ident, frame)
        except ServiceError as error:
            if error.code is Code.TRY_AGAIN:
                self.services.waiting[self] = None
                if quiet:
                    return False
                self._owes_ready = True
            self.refuse_later(ident, error.code, str(error), detail=error.detail)
            return True
        except BadRequest as invalid:
            self.refuse(ident, "bad_request", str(invalid))
            return True
        if value is not LATER and not quiet:
            self.answer(ident, value)
        return True

    def _call(self, ident: int, frame: Frame) -> object:
        request = find_request(frame.get("do"))
        if not _REQUEST_KEYS.issuperset(frame):
            unknown = next(key for key in frame if key not in _REQUEST_KEYS)
            raise BadRequest(
                f'{request.name}: unknown key {shown(unknown)} in the request; expected "id", "do" or "with"'
            )
        given = frame.get("with")
        if given is None:
            given = {}
        elif type(given) is not dict:
            raise BadRequest(f'{request.name}: the field "with" must be a map of arguments, got {shown(given)}')
        checked = check_arguments(request.name, request.arguments, given)
        if self.token_digest:
            authorize(self.services, self, request, checked)
            return request.handle(self.services, self, ident, checked)
        if request.administrative:
            self.services.access.check_administers(self.credentials)
        if not request.is_open_to(self.level):
            raise denial(self.credentials, self.level, for_applications=request.for_applications)
        return request.handle(self.services, self, ident, checked)

    def _fail(self, code: str, message: str, **more: object) -> None:
        if self.closing is None:
            self._send({"error": {"code": code, "message": message, **more}})
            self.closing = message
