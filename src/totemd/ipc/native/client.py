"""A client of the native socket as request handlers see it: its credentials, subscriptions and queued output.

`session.Session` adds the input side, which decodes requests and calls the handlers.
"""

from collections.abc import Callable
from typing import Final, Protocol

from totemd.errors import BadFrame, Code, ServiceError
from totemd.ipc.native.access import Level
from totemd.ipc.native.arguments import BadRequest
from totemd.ipc.native.backlog import Account, Backlog
from totemd.ipc.native.frames import Frame, encode_frame
from totemd.ipc.native.outbox import Outbox
from totemd.ipc.native.ports import Credentials
from totemd.limits import APPLICATION_SUBSCRIPTIONS_MAX, READER_SUBSCRIPTIONS_MAX, SUBSCRIPTIONS_MAX
from totemd.services.base import Listener

_SUBSCRIPTIONS_BY_LEVEL: Final = {Level.FULL: SUBSCRIPTIONS_MAX, Level.APPLICATION: APPLICATION_SUBSCRIPTIONS_MAX}

LATER_MAX: Final = 16
"""The maximum number of long-running requests (such as reload or shutdown) that one client may have in progress."""

_CODE_WORDS: Final = {code: code.name.lower() for code in Code}


class Subscription(Protocol):
    """A client's subscription to events. It ends when the client unsubscribes, leaves the process group or
    disconnects.
    """

    def disconnect(self) -> None:
        """Stop receiving events, because the client has disconnected or unsubscribed."""


class ShutdownCaller:
    """Represents a client of totemd's own socket when it asks the cfg service to shut down the daemon.

    The service expects each caller to have a `push` method for events; this class discards them.
    """

    def push(self, event: object) -> None:
        """Do nothing: a client that has asked to shut down the daemon needs no events from the cfg service."""
        # The service's events ask for consent to a shutdown. A client that only requests a shutdown is never asked.


class Client:
    """A connected client, to which request handlers and subscriptions send replies and events."""

    def __init__(
        self, credentials: Credentials, backlog: Backlog, with_output: dict[Client, None], level: Level
    ) -> None:
        """Create the state of a newly connected client.

        `with_output` is the daemon's set of clients with unsent output. This client adds itself to the set when it
        queues a reply or an event.
        """
        self.credentials = credentials
        self.level = level
        self.token_digest = b""
        """The hash of the API token with which the client has authenticated; empty if it has not.

        With a token, the client has the permissions of the token's role instead of those of its Unix user.
        """
        self.token_name = ""
        self._with_output = with_output
        self.closing: str | None = None
        """The reason why this connection is being closed, or None while it is open. Queued output is still written
        if possible.
        """
        self.subscriptions: dict[int, Subscription] = {}
        """This client's event subscriptions and process group memberships, by the id of the request that created
        each.
        """
        self.groups: dict[bytes, Listener] = {}
        self.shutdown_caller = ShutdownCaller()
        self._deferred: dict[int, Callable[[], None]] = {}
        """The ids of this client's requests that are still in progress, each with a callback to run if the client
        disconnects.
        """
        self.is_cut_off = False
        """Whether the connection is being closed for its backlog. The last frame of the output then says so."""
        self._account = Account(backlog, credentials.uid, self._cut_off, credentials.pid)
        self._outbox = Outbox(self._account)
        self._disconnected = False

    @property
    def backlog_bytes(self) -> int:
        """The number of bytes of replies and events for this client that have not been written to its socket yet."""
        return self._account.queued_bytes

    def allow_large_backlog(self) -> None:
        """Let this client exceed the limit on its queued output for as long as it keeps reading."""
        self._account.may_exceed = True

    def take_output(self) -> list[bytes]:
        """Remove and return the byte strings queued for the client's socket. Call `written` as they are sent."""
        return self._outbox.take()

    def written(self, count_bytes: int) -> None:
        """Record that `count_bytes` bytes of queued replies and events have been written to the client's socket."""
        self._outbox.written(count_bytes)

    def close(self, reason: str) -> None:
        """Close the connection from the daemon's side, and tell the client why."""
        if self.closing is None:
            self._send({"event": "closing", "of": 0, "data": {"reason": reason}})
            self.closing = reason

    # -- the handlers' and subscriptions' side -----------------------------------------------------------------------

    def event(self, ident: int, name: str, data: object) -> None:
        """Queue an event for the client. `ident` is the subscription's id, or 0 if the event concerns the whole
        connection.
        """
        self._send({"event": name, "of": ident, "data": data})

    def send_chunks(self, chunks: list[bytes]) -> None:
        """Queue already encoded protocol frames for the client, unless its connection is closing."""
        if self.closing is None:
            self._put(chunks)

    def answer(self, ident: int, value: object) -> None:
        """Send `value` as the successful reply to the request with the id `ident`.

        If the reply exceeds the maximum frame size, send a too_big error instead.
        """
        try:
            self._send({"id": ident, "ok": value})
        except BadFrame as error:
            self.refuse(ident, "too_big", f"the daemon cannot send its reply to this request: {error}")

    def refuse(self, ident: int, code: str, message: str, *, incomplete: bool = False, detail: str = "") -> None:
        """Send an error reply to the request with the id `ident`."""
        error: dict[str, object] = {"code": code, "message": message}
        if incomplete:
            error["incomplete"] = True
        if detail:
            error["detail"] = detail
        self._send({"id": ident, "error": error})

    def begin_later(self, ident: int) -> None:
        """Record that the request with the id `ident` will be answered later. Raise ServiceError (BUSY) if too many
        replies are pending."""
        if ident in self._deferred:
            raise BadRequest(f"request id {ident} is in use by a request that is still in progress; use another id")
        if len(self._deferred) >= LATER_MAX:
            raise ServiceError(Code.BUSY, f"too many pending requests on this connection: the limit is {LATER_MAX}")
        self._deferred[ident] = lambda: None

    def when_gone(self, ident: int, end: Callable[[], None]) -> None:
        """Register the callback `end`, to run if the client disconnects before request `ident` is answered.

        If the client has already disconnected, the callback runs immediately.
        """
        if self._disconnected:
            end()
        elif ident in self._deferred:
            self._deferred[ident] = end

    def answer_later(self, ident: int, value: object) -> None:
        """Complete the long-running request with the id `ident` by sending `value` as its successful reply."""
        self._deferred.pop(ident, None)
        self.answer(ident, value)

    def refuse_later(self, ident: int, code: Code, message: str, *, incomplete: bool = False, detail: str = "") -> None:
        """Complete the long-running request with the id `ident` by sending an error reply."""
        self._deferred.pop(ident, None)
        self.refuse(ident, _CODE_WORDS[code], message, incomplete=incomplete, detail=detail)

    def check_subscription(self, ident: int) -> None:
        """Check that the request with the id `ident` may create a subscription. Raise BadRequest if the id is 0, and
        ServiceError if it is in use or the client has too many subscriptions."""
        if ident == 0:
            raise BadRequest("a subscription request needs an id other than 0")
        if ident in self.subscriptions:
            raise ServiceError(Code.EXIST, f"request id {ident} is already in use by a subscription; use another id")
        limit = _SUBSCRIPTIONS_BY_LEVEL.get(self.level, READER_SUBSCRIPTIONS_MAX)
        if len(self.subscriptions) >= limit:
            raise ServiceError(
                Code.NO_RESOURCES, f"too many groups and subscriptions on this connection: the limit is {limit}"
            )

    def end_group(self, ident: int, group: bytes, endpoint: Listener) -> None:
        """Record that the client has left the process group `group`.

        `ident` is the id of the request that joined the group, and can now be reused. `endpoint` is the listener that
        received the group's events.
        """
        self.subscriptions.pop(ident, None)
        if self.groups.get(group) is endpoint:
            del self.groups[group]

    def _cut_off(self, reason: str) -> None:
        if self.closing is None:
            self.is_cut_off = True
            self.close(reason)

    def _send(self, frame: Frame) -> None:
        if self.closing is None:
            self._put([encode_frame(frame)])

    def _put(self, chunks: list[bytes]) -> None:
        self._outbox.put(chunks)
        self._with_output[self] = None
