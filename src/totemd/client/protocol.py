"""The client side of totemd's own socket protocol, without IO (protocol/, chapter "Native socket").

`ClientProtocol` encodes requests, decodes received bytes into replies and events, and builds the exception that says
why a connection ended. One instance serves one connection. The async and the blocking client both use it.
"""

import os
from collections.abc import Callable
from contextvars import ContextVar
from copy import copy
from typing import Any, Final, TypeAlias

from totemd.client._liveness import KEEPALIVE, Liveness
from totemd.client._login import login_name
from totemd.client.errors import (
    ConnectionLost,
    CutOff,
    Incomplete,
    NotCurrent,
    ProtocolError,
    Refused,
    Rejected,
    TotemdClientError,
    refusal,
)
from totemd.client.records import QuorumStatus, Welcome, decode_event, decode_welcome
from totemd.client.requests import Request
from totemd.errors import BadFrame
from totemd.ids import NO_RING
from totemd.ipc.native.frames import REPLY_BOUNDS, FrameDecoder, encode_frame
from totemd.limits import CLIENT_BACKLOG_BYTES_MAX, FRAME_SIZE_MAX
from totemd.record import record
from totemd.releases import UNKNOWN, Release, release_of

PROTOCOL_VERSION: Final = 1

COMMAND_CLIENT: Final = "totemctl"
"""The client name of the commands that people run. They tell totemd-files who that is, for the history."""

# One vote is needed and none is present, so an application that compares the counts sees no quorum either.
_NO_QUORUM: Final = QuorumStatus(quorate=False, ring=NO_RING, expected_votes=0, total_votes=0, quorum=1, nodes=())

POST: Final = 0
"""The request id of every fire-and-forget request ("post"). The daemon replies to those only on error."""


@record
class ServerInfo:
    """A server that clients connect to (totemd or totemd-files), with hints for connection errors."""

    program: str
    called: str
    """The server's name in error messages."""
    socket: str
    variable: str
    """The environment variable that overrides the socket path."""
    for_whom: str
    """A hint about who may use the socket, for permission errors."""
    decode_event: Callable[[str, object], object]
    """The event decoder, called with an event's name and data. It returns None for an unknown name."""
    buffer_bytes: int = 0
    """The socket's send buffer size; 0 keeps the system default."""
    role: str = ""
    """The role that the client declares to this server."""
    checks_reads: bool = True
    """False for totemd's own programs that must work without quorum. They read whatever the replica has."""
    prepare: Callable[[Request[Any], Release, bool], Request[Any]] | None = None
    """Returns what to send for a request, given the server's release and `checks_reads`. It may raise BadFrame."""

    def for_client(self, role: str = "", *, checks_reads: bool) -> "ServerInfo":
        """Return the same server, for a client that declares `role`."""
        return ServerInfo(
            self.program,
            self.called,
            self.socket,
            self.variable,
            self.for_whom,
            self.decode_event,
            self.buffer_bytes,
            role,
            checks_reads,
            self.prepare,
        )


TOTEMD: Final = ServerInfo(
    program="totemd",
    called="the daemon",
    socket="/run/totemd/totemd.sock",
    variable="TOTEMD_SOCKET",
    for_whom="only root, the daemon's own user, and users listed under uidgid, applications or readers in "
    "corosync.conf may connect",
    decode_event=decode_event,
)

# The client keeps reading while it awaits a reply, because the reply arrives behind the events.
QUEUED_BYTES_PAUSE: Final = 8 * 1024 * 1024
"""The total size of unread events, in bytes, above which the client pauses reading from the socket."""

# Events pile up beyond QUEUED_BYTES_PAUSE if an application keeps awaiting replies without consuming its events.
QUEUED_BYTES_MAX: Final = CLIENT_BACKLOG_BYTES_MAX
"""The total size of unread events, in bytes, above which the client closes the connection with an error."""

EVENT_COST_BYTES: Final = 256
"""The estimated memory in bytes that a queued event takes in addition to its encoded size."""


@record
class Reply:
    """The daemon's reply to the client request numbered `id`. It holds either a result or an error."""

    id: int
    value: object
    error: Refused | None


@record
class Pushed:
    """An event that the daemon has sent for one of the client's subscriptions.

    `of` is the subscription's id. `cost_bytes` is the memory that the event takes until the application reads it.
    """

    of: int
    event: object
    cost_bytes: int


@record
class Ready:
    """The daemon's notice that it is no longer busy, so that requests rejected with try_again may be retried."""


Incoming: TypeAlias = Welcome | Reply | Pushed | Ready


def socket_path(path: str | os.PathLike[str] | None, end: ServerInfo = TOTEMD) -> str:
    """Return the socket path of the server `end`, which is totemd or totemd-files.

    This is `path` if given, else the value of TOTEMD_SOCKET or TOTEMD_FILES_SOCKET, else the server's default.
    """
    return os.fspath(path) if path is not None else os.environ.get(end.variable) or end.socket


class Ledger:
    """The names of the requests that may have had an effect: all that were sent and not clearly refused."""

    def __init__(self) -> None:
        self.unanswered: dict[tuple[object, int], str] = {}
        self.accepted: set[str] = set()


LEDGER: Final[ContextVar[Ledger | None]] = ContextVar("ledger", default=None)
"""Notes the requests that this context makes, on any connection."""


class ClientProtocol:
    """The protocol state of one connection, from the hello until it closes."""

    def __init__(
        self, client_name: str, end: ServerInfo = TOTEMD, first_id: int = 1, *, keepalive: bool = False
    ) -> None:
        """Create the protocol state for a new connection to the server `end` (totemd or totemd-files).

        Set `keepalive` to detect a frozen daemon. Quorum subscriptions then request periodic keepalive messages,
        provided that the daemon supports them.
        """
        self._liveness = Liveness() if keepalive else None
        self.end = end
        self._name = client_name
        self._decoder = FrameDecoder(REPLY_BOUNDS)
        self.first_id = self._next_id = first_id
        """The id of the first request sent on this connection.

        A client keeps numbering its requests across reconnects, so any lower id belongs to an earlier connection.
        """
        self._closing_reason: str | None = None
        self.welcome: Welcome | None = None
        self._release = UNKNOWN

    def successor(self) -> "ClientProtocol":
        """Return a fresh protocol state for a reconnect. Its request ids continue from this connection's, so none is
        reused.
        """
        return ClientProtocol(self._name, self.end, self._next_id, keepalive=self._liveness is not None)

    @property
    def is_closing(self) -> bool:
        """Whether the daemon has announced that it is closing the connection and will send no more replies."""
        return self._closing_reason is not None

    def hello(self) -> bytes:
        """Return the encoded handshake message that a client sends first, with its protocol version and name."""
        hello = {"protocol": PROTOCOL_VERSION, "client": self._name}
        if self.end.role:
            hello["role"] = self.end.role
        if self.end.program != TOTEMD.program:
            # Each read that needs the check asks for it, with `stale`.
            hello["check_reads"] = False
        if self._name == COMMAND_CLIENT and self.end.program != TOTEMD.program and (login := login_name()):
            hello["login"] = login
        return encode_frame({"hello": hello})

    def request(self, request: Request[Any]) -> tuple[int, bytes]:
        """Assign an id to a request and encode it; return (id, bytes). Raise Refused (too_big) if it is too large."""
        request_id = self._next_id
        self._next_id += 1
        if self._liveness is not None:
            if request.do == "track":
                self._liveness.add(request_id)
                request = Request(request.do, {**request.arguments, KEEPALIVE: True}, request.decode)
            elif request.do == "untrack" and isinstance(ended := request.arguments.get("id"), int):
                self._liveness.remove(ended)
        if ledger := LEDGER.get():
            ledger.unanswered[self, request_id] = request.do
        return request_id, self._encode(request_id, request)

    @property
    def silence_timeout_s(self) -> float | None:
        """How long the daemon may be silent before the client reports quorum as lost; None for no limit."""
        return None if self._liveness is None else self._liveness.timeout_s

    def events_at_silence(self) -> list[Pushed]:
        """Return "quorum lost" events for the quorum subscriptions, because the daemon has stopped responding.

        The real quorum state is reported again when the daemon's next keepalive arrives.
        """
        assert self._liveness is not None
        return [Pushed(ident, _NO_QUORUM, EVENT_COST_BYTES) for ident in self._liveness.suspend()]

    def post(self, request: Request[None]) -> bytes:
        """Encode a fire-and-forget request, to which the daemon replies only on error. Return the bytes to send."""
        return self._encode(POST, request)

    def append(self, data: bytes) -> None:
        """Buffer bytes received from the socket."""
        self._decoder.append(data)

    @property
    def has_data(self) -> bool:
        """Whether there are received bytes that `take` has not returned yet."""
        return self._decoder.buffered_bytes > 0

    def take(self) -> Incoming | None:
        """Return the next complete message from the received bytes, or None if more bytes are needed.

        Raises ProtocolError for invalid data, Refused if the server rejects the handshake, and CutOff if the server
        disconnects this client. The connection is unusable after any of these errors.
        """
        while True:
            before = self._decoder.buffered_bytes
            try:
                frame = self._decoder.take()
            except BadFrame as error:
                raise ProtocolError(f"cannot decode the data from {self.end.called}: {error}") from None
            if frame is None:
                return None
            incoming = self._read(frame, before - self._decoder.buffered_bytes)
            if incoming is not None:
                return incoming

    def ended(self, detail: str = "") -> ConnectionLost:
        """Return the exception for a closed connection: CutOff if the daemon gave a reason, else ConnectionLost."""
        if self._closing_reason is not None:
            return CutOff(self._closing_reason)
        return ConnectionLost(f"{self.end.called} closed the connection{': ' + detail if detail else ''}")

    def unanswered(
        self, request_id: int, request: Request[Any], sent_at: float, failure: TotemdClientError
    ) -> TotemdClientError:
        """Return the error for a request that got no reply. `sent_at` is the wall-clock time before it was sent."""
        session = self.welcome.session if self.welcome is not None else ""
        if session and request.do == "files_change" and isinstance(failure, ConnectionLost):
            failure = copy(failure)
            failure.change = f"{session}.{request_id}.{int(sent_at * 1000)}"
        return failure

    def timed_out(self, request: Request[Any], timeout_s: float) -> ConnectionLost:
        """Return the error for a request that was not answered in time."""
        return ConnectionLost(f"{self.end.called} did not answer {request.do!r} within {timeout_s:g} s")

    def _encode(self, request_id: int, request: Request[Any]) -> bytes:
        prepare = self.end.prepare
        try:
            if prepare is not None:
                request = prepare(request, self._release, self.end.checks_reads)
            return encode_frame({"id": request_id, "do": request.do, "with": request.arguments})
        except BadFrame as too_big:
            text = f"the request {request.do} is too large: the limit is {FRAME_SIZE_MAX} bytes, including all data"
            raise Rejected("too_big", text) from too_big
        except (OverflowError, ValueError, TypeError) as error:
            raise Rejected("bad_request", f"{request.do}: {error}") from None

    def _read(self, frame: dict[str, Any], size_bytes: int) -> Incoming | None:
        if self.welcome is None:
            return self._read_welcome(frame)
        if "event" in frame:
            return self._read_event(frame, size_bytes)
        if isinstance(frame.get("id"), int):
            error = _error(frame["error"]) if "error" in frame else None
            if ledger := LEDGER.get():
                name = ledger.unanswered.pop((self, frame["id"]), None)
                if name and not isinstance(error, Rejected):
                    ledger.accepted.add(name)
            if self._liveness is not None:
                if error is None:
                    self._liveness.replied(frame["id"], frame.get("ok"))
                else:
                    self._liveness.remove(frame["id"])
            return Reply(frame["id"], frame.get("ok"), error)
        if "error" in frame:
            raise CutOff(str(_error(frame["error"])))
        raise ProtocolError(
            f"{self.end.called} sent a frame that is not a reply, an event or an error; its keys are {sorted(frame)}"
        )

    def _read_welcome(self, frame: dict[str, Any]) -> Welcome:
        if "error" in frame:
            error = _error(frame["error"])
            if error.code == "protocol":
                raise ProtocolError(
                    f"{self.end.called} does not support client protocol version {PROTOCOL_VERSION}: {error.message}"
                )
            raise error
        if frame.get("event") == "closing":
            self._read_event(frame, 0)
            raise self.ended()
        if "hello" not in frame:
            raise ProtocolError(f"the other end of the socket is not {self.end.program}: it did not answer our hello")
        self.welcome = decode_welcome(frame["hello"])
        self._release = release_of(self.welcome.version)
        return self.welcome

    def _read_event(self, frame: dict[str, Any], size_bytes: int) -> Incoming | None:
        name, data = frame["event"], frame.get("data")
        if name == "ready":
            return Ready()
        if name == "closing":
            reason = data.get("reason") if isinstance(data, dict) else None
            self._closing_reason = str(reason or "no reason given")
            return None
        of = frame.get("of")
        if self._liveness is not None and name == KEEPALIVE and isinstance(of, int):
            restored = self._liveness.keepalive(of, data)
            return None if restored is None else Pushed(of, restored, EVENT_COST_BYTES)
        event = self.end.decode_event(str(name), data)
        if event is None:
            return None
        if not isinstance(of, int):
            raise ProtocolError(f"invalid message from the server: event {name!r} has no subscription id")
        if self._liveness is not None:
            self._liveness.pushed(of, event)
        return Pushed(of, event, size_bytes + EVENT_COST_BYTES)


def _error(value: object) -> Refused:
    if not isinstance(value, dict):
        raise ProtocolError(f"malformed error reply: expected a map, got {type(value).__name__}")
    code, message = str(value.get("code", "unknown")), str(value.get("message", ""))
    if value.get("detail") == "stale":
        return NotCurrent(code, message)
    error = Incomplete(code, message) if value.get("incomplete") else refusal(code, message, value.get("change"))
    error.detail = str(value.get("detail", ""))
    return error


def events_at_disconnect(begin: Request[Any]) -> tuple[QuorumStatus, ...]:
    """Return the events to queue for a subscription when a reconnecting client loses its connection.

    `begin` is the request that subscribed. A quorum subscription (`track`) gets a "quorum lost" event; others get none.
    """
    return (_NO_QUORUM,) if begin.do == "track" else ()


def inherited() -> ConnectionLost:
    """Return the error for a subscription or connection that a forked child has inherited."""
    return ConnectionLost("this belongs to the parent process: subscribe again after a fork")


def too_many_events() -> ConnectionLost:
    """Return the error that ends a connection because the application has left too many events unread."""
    return ConnectionLost(f"the application has not read its events: more than {QUEUED_BYTES_MAX} bytes were queued")


def why_not_connected(path: str, error: OSError, end: ServerInfo = TOTEMD) -> str:
    """Explain a failed connection attempt in one line for the user: which socket, what is wrong, and what to do."""
    if isinstance(error, FileNotFoundError):
        return (
            f"no {end.program} at {path}: there is no such socket. "
            f"Start {end.program}, or name its socket with --socket or {end.variable}"
        )
    if isinstance(error, ConnectionRefusedError):
        return f"no {end.program} at {path}: nothing is listening (it may have been killed). Start {end.program} again"
    if isinstance(error, PermissionError):
        return f"permission denied on {path}: {end.for_whom}"
    if isinstance(error, TimeoutError):
        return f"{end.called} at {path} does not answer. Look at its log; if it hangs, restart it"
    return f"cannot use {path}: {error.strerror or error}"
