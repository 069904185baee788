"""The connection from totemd-files to the local totemd daemon.

Process group and ring events are dispatched immediately and in order. Sending to a group never blocks.
"""

import select
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final, Self

import msgpack
import trio

from totemd.client import requests
from totemd.client.errors import CannotConnect, ConnectionLost, ProtocolError, TotemdClientError, TryAgain
from totemd.client.protocol import (
    POST,
    TOTEMD,
    ClientProtocol,
    Incoming,
    Pushed,
    Ready,
    Reply,
    ServerInfo,
    socket_path,
    why_not_connected,
)
from totemd.client.records import Welcome
from totemd.client.requests import Request
from totemd.client.sockets import new_socket
from totemd.files.store.readiness import Readiness
from totemd.host.shortage.failures import SHORTAGES
from totemd.ipc.native.frames import encode_frame, frame_head
from totemd.ipc.native.reserved_groups import FILES, LOCKS, SURVEY
from totemd.limits import FILES_BUFFER_BYTES
from totemd.packed import bytes_head
from totemd.record import record
from totemd.releases import is_too_old

HELLO_S: Final = 10.0
"""Timeout in seconds for the daemon's handshake reply when totemd-files connects to it."""

READY_S: Final = 1.0
"""The longest wait, in seconds, before retrying a request that the daemon has rejected as busy."""

_RECEIVE_BYTES: Final = 2 * FILES_BUFFER_BYTES


@record
class GroupMessage:
    """A message from a group member: an ordered multicast or an unordered unicast."""

    member: tuple[int, int]
    data: bytes
    is_ordered: bool


@record
class Countdowns:
    """Another node's report of the time left until each lock expires, received in the cpg group `totemd.locks`."""

    data: bytes


@record
class SurveyMessage:
    """A node's health report on its replica of the shared files, received in the cpg group `totemd.survey`."""

    member: tuple[int, int]
    data: bytes


def _decode_event(name: str, value: object) -> object:
    """Decode an event that the totemd daemon has sent."""
    # Process group messages are frequent (three per file change), so they bypass the client library's slower decoder.
    if name in ("deliver", "whisper") and isinstance(value, dict):
        nodeid, pid, data = value.get("nodeid"), value.get("pid"), value.get("data")
        if isinstance(nodeid, int) and isinstance(pid, int) and isinstance(data, bytes):
            group = value.get("group")
            if group == LOCKS:
                return Countdowns(data)
            if group == SURVEY:
                return SurveyMessage((nodeid, pid), data)
            return GroupMessage((nodeid, pid), data, name == "deliver")
    return TOTEMD.decode_event(name, value)


_DAEMON: Final = ServerInfo(
    TOTEMD.program, TOTEMD.called, TOTEMD.socket, TOTEMD.variable, TOTEMD.for_whom, _decode_event
)


class Daemon:
    """The connection from totemd-files to the local totemd, at `path` or the default socket. Use it with `async with`.

    `hear` is called with each event. `room` is called when a full socket has room for more data.
    """

    def __init__(
        self, path: str | None, readiness: Readiness, hear: Callable[[Any], object], room: Callable[[], object]
    ) -> None:
        """Connect to totemd's socket, or raise CannotConnect.

        `hear` is called with each event from totemd. `room` is called when a full socket becomes writable again.
        """
        self.failure: TotemdClientError | None = None
        """Why the connection has ended; None while it is open."""
        self._readiness = readiness
        self._on_event = hear
        self._on_writable = room
        self._protocol = ClientProtocol("files", _DAEMON)
        self._pending_requests: dict[int, Callable[[Reply | None], None]] = {}
        """The callback of each pending request, by id. It is called with None if no reply will come."""
        self._ready = trio.Event()
        """An event that is set when the daemon signals that it is no longer busy, so rejected requests can be
        retried.
        """
        self._changed = trio.Event()
        """An event that is set when the daemon's handshake reply arrives or the connection ends."""
        self._unsent: deque[memoryview] = deque()
        """Data that the socket has not accepted yet."""
        # Each separate write would wake the daemon, which would then preempt this process.
        self._corked: list[bytes] = []
        """Outgoing message fragments that are held back, to be written to the daemon's socket in one system call."""
        self._corked_bytes = 0
        self._prefixes = {0: _request_prefix()}
        """The pre-encoded header of a send request to the daemon, by destination node id; key 0 is for multicasts."""
        where = socket_path(path)
        try:
            self._socket = new_socket(FILES_BUFFER_BYTES)
        except OSError as error:
            SHORTAGES.explain(error)
            raise CannotConnect(where, str(error.strerror)) from None
        self._socket.setblocking(False)
        self._input = select.poll()
        self._input.register(self._socket, select.POLLIN)
        try:
            self._socket.connect(where)
            readiness.register(self._socket.fileno(), self._on_ready)
        except OSError as error:
            self._socket.close()
            raise CannotConnect(where, why_not_connected(where, error)) from None

    async def __aenter__(self) -> Self:
        """Perform the handshake with totemd. Raise TotemdClientError if totemd does not accept the connection."""
        try:
            await self._handshake()
        except BaseException:
            self.close()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    @property
    def welcome(self) -> Welcome:
        """The daemon's handshake reply, with its node id and version."""
        assert self._protocol.welcome is not None
        return self._protocol.welcome

    async def _handshake(self) -> None:
        self._send(self._protocol.hello())
        with trio.move_on_after(HELLO_S):
            await self._changed.wait()
        self._check()
        if self._protocol.welcome is None:
            raise ConnectionLost(
                f"totemd did not answer the handshake within {HELLO_S:g} s; check its log, and restart it if it hangs"
            )
        if is_too_old(self.welcome.version):
            raise ProtocolError("the running totemd is too old for totemd-files: restart totemd to finish the upgrade")

    def _check(self) -> None:
        if self.failure is not None:
            raise self.failure

    async def ended(self) -> TotemdClientError:
        """Wait until the connection ends, and return the reason."""
        while self.failure is None:
            self._changed = trio.Event()
            await self._changed.wait()
        return self.failure

    # Requests

    async def ask[T](self, request: Request[T], heed: Callable[[T], object] | None = None) -> T:
        """Send a request to totemd and return the result, retrying while totemd is busy.

        The optional callback `heed` is called with the result as soon as the reply is read, before any later event from
        totemd is handled.
        """
        while True:
            ready = self._ready
            try:
                return await self._ask(request, heed)
            except TryAgain:
                with trio.move_on_after(READY_S):
                    await ready.wait()

    async def _ask[T](self, request: Request[T], on_result: Callable[[T], object] | None) -> T:
        answered, found = trio.Event(), list[T | TotemdClientError]()

        def take(reply: Reply | None) -> None:
            answered.set()
            if reply is None:
                return
            if reply.error is not None:
                found.append(reply.error)
                return
            value = request.decode(reply.value)
            found.append(value)
            if on_result is not None:
                on_result(value)

        self._check()
        self._request(request, take)
        await answered.wait()
        if not found:
            raise self.failure or ConnectionLost("the connection to the daemon ended before its reply arrived")
        if isinstance(found[0], TotemdClientError):
            raise found[0]
        return found[0]

    def tell[T](self, request: Request[T]) -> None:
        """Send a request to totemd without waiting for the reply.

        The result is passed to the event callback. An error reply ends the connection.
        """

        def take(reply: Reply | None) -> None:
            if reply is not None:
                if reply.error is not None:
                    raise reply.error
                self._on_event(request.decode(reply.value))

        if self.failure is None:
            self._request(request, take)

    def _request[T](self, request: Request[T], take: Callable[[Reply | None], None]) -> None:
        ident, frame = self._protocol.request(request)
        self._pending_requests[ident] = take
        self._send(frame)

    # Sending

    def post(self, data: bytes, only: int = 0, *, more: bool = False) -> bool:
        """Multicast `data` to the cpg group of the file replicas. Return False if the socket is full or closed.

        If `only` is a node id, send an unreliable, unordered unicast to that node instead.

        Set `more` if another message follows at once, so that both can be written in one system call.
        """
        if self._unsent or self.failure is not None:
            return False
        head = self._prefixes.get(only)
        if head is None:
            head = self._prefixes[only] = _request_prefix(only)
        kind = bytes_head(len(data))
        self._corked += (frame_head(len(head) + len(kind) + len(data)) + head + kind, data)
        self._corked_bytes += len(data)
        if not more or self._corked_bytes > FILES_BUFFER_BYTES:
            pieces, self._corked, self._corked_bytes = self._corked, [], 0
            self._send(*pieces)
        return True

    def share(self, data: bytes) -> None:
        """Multicast `data`, an encoded report of the time left until each cluster lock expires.

        The report is dropped if the socket to totemd is full or closed.
        """
        if not self._unsent and self.failure is None:
            self._post_to(LOCKS, data, safe=False)

    def report(self, data: bytes, safe: bool) -> None:
        """Multicast this replica's health report to the cpg group `totemd.survey`.

        `safe` selects SAFE instead of AGREED delivery. If the socket is full, the report is queued.
        """
        if self.failure is None:
            self._post_to(SURVEY, data, safe=safe)

    def _post_to(self, group: bytes, data: bytes, *, safe: bool) -> None:
        request = requests.cpg_post(group, data, safe=safe)
        self._send(encode_frame({"id": POST, "do": request.do, "with": request.arguments}))

    def _send(self, *pieces: bytes) -> None:
        sent = 0 if self._unsent else self._send_nonblocking(pieces)
        for piece in pieces:
            if sent < len(piece):
                self._unsent.append(memoryview(piece)[sent:])
            sent = max(0, sent - len(piece))
        if self._unsent:
            self._readiness.expect(self._socket.fileno(), room=True)

    def _send_nonblocking(self, pieces: Sequence[bytes | memoryview]) -> int:
        try:
            return self._socket.sendmsg(pieces)
        except OSError:
            # Any error other than a full buffer is reported by the next read.
            return 0

    def _send_rest(self) -> None:
        while self._unsent:
            first = self._unsent[0]
            sent = self._send_nonblocking([first])
            if sent < len(first):
                self._unsent[0] = first[sent:]
                return
            self._unsent.popleft()
        self._readiness.expect(self._socket.fileno(), room=False)
        self._on_writable()

    # Receiving

    def has_input(self) -> bool:
        """Return whether the daemon has sent something, or closed the connection, and that is not handled yet."""
        return self.failure is not None or bool(self._input.poll(0))

    def _on_ready(self) -> None:
        """Handle a readable or writable socket."""
        if self._unsent:
            self._send_rest()
        try:
            data = self._socket.recv(_RECEIVE_BYTES)
        except BlockingIOError:
            return
        except OSError as broken:
            self.end(self._protocol.ended(broken.strerror or str(broken)))
            return
        try:
            if not data:
                raise self._protocol.ended()
            self._protocol.append(data)
            while self.failure is None and (incoming := self._protocol.take()) is not None:
                self._dispatch(incoming)
        except TotemdClientError as error:
            self.end(error)

    def _dispatch(self, incoming: Incoming) -> None:
        if isinstance(incoming, Pushed):
            self._on_event(incoming.event)
        elif isinstance(incoming, Reply):
            take = self._pending_requests.pop(incoming.id, None)
            if take is not None:
                take(incoming)
            elif incoming.id == POST and incoming.error is not None:
                # A multicast was rejected, and later ones must not be delivered without it.
                raise incoming.error
        elif isinstance(incoming, Ready):
            self._ready.set()
            self._ready = trio.Event()
        else:
            self._changed.set()

    def end(self, failure: TotemdClientError) -> None:
        """Mark the daemon connection as lost because of `failure`, and fail all pending requests."""
        if self.failure is None:
            self.failure = failure
            self._readiness.unregister(self._socket.fileno())
            for take in self._pending_requests.values():
                take(None)
            self._changed.set()

    def close(self) -> None:
        """Close the connection. No further events are dispatched."""
        self.end(ConnectionLost("totemd-files is stopping"))
        self._socket.close()


def _request_prefix(only: int = 0) -> bytes:
    """Encode the part of a cpg send request that precedes the payload.

    `only` is the destination node id for a unicast, or 0 for a multicast.
    """
    request = requests.cpg_whisper(FILES, b"", only) if only else requests.cpg_post(FILES, b"", safe=False)
    arguments = {name: value for name, value in request.arguments.items() if name != "data"}
    packed: bytes = msgpack.packb({"id": POST, "do": request.do, "with": {**arguments, "data": b""}})
    return packed[: -len(msgpack.packb(b""))]
