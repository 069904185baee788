"""One connection of the async client, with a task that writes requests and a task that reads replies and events.

The read task pauses while the application has too many unread events. Output then piles up in the daemon, which
eventually disconnects the client and says why.

As an exception, the read task keeps reading while the application awaits a reply. Replies and events share one socket,
so the reply arrives only after all earlier events. Pausing would deadlock an application that sends a request for each
event.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Any, Protocol

import anyio
from anyio.lowlevel import checkpoint

from totemd.client._local_stream import LocalStream, open_stream
from totemd.client.errors import CannotConnect, ConnectionLost, ProtocolError, Refused, TotemdClientError, TryAgain
from totemd.client.protocol import (
    POST,
    QUEUED_BYTES_MAX,
    QUEUED_BYTES_PAUSE,
    TOTEMD,
    ClientProtocol,
    Incoming,
    Pushed,
    Ready,
    Reply,
    ServerInfo,
    too_many_events,
    why_not_connected,
)
from totemd.client.records import Welcome
from totemd.client.requests import Request

HELLO_TIMEOUT_S = 10.0
"""Seconds to wait for the daemon's handshake reply when connecting."""

# The daemon's "ready" event normally ends the wait sooner.
READY_POLL_S = 1.0
"""The longest wait, in seconds, before retrying a request that the daemon rejected as busy."""

OUTBOX_FRAMES = 16
"""Maximum number of requests queued for the socket. Beyond it, callers wait."""

_RECEIVE_SIZE_BYTES = 262_144


class Backlog:
    """The total size of the events that the application has not read yet.

    While this size exceeds a limit, the client stops reading from the socket.
    """

    def __init__(self) -> None:
        self.queued_bytes = 0
        self._wakeup: anyio.Event | None = None

    def add(self, cost_bytes: int) -> None:
        self.queued_bytes += cost_bytes

    def remove(self, cost_bytes: int) -> None:
        self.queued_bytes -= cost_bytes
        if self._wakeup is not None and self.queued_bytes <= QUEUED_BYTES_PAUSE:
            self.ring()

    def ring(self) -> None:
        """Wake the client's background task that reads from the daemon's socket, if it is paused.

        That task pauses, as flow control, while too many received events are waiting for the application.
        """
        if self._wakeup is not None:
            self._wakeup.set()
            self._wakeup = None

    async def wait(self) -> None:
        """Suspend reading from the daemon's socket, because too many received events are waiting for the application.

        Return when the application consumes events or needs the reply to a request. Only one task may wait at a time.
        """
        self._wakeup = anyio.Event()
        await self._wakeup.wait()


class Sink(Protocol):
    """The interface through which a connection hands the daemon's events to the subscription that asked for them."""

    _id: int

    def _begun(self, value: object) -> None:
        """Handle the daemon's reply to the request that created this subscription."""

    def _put(self, event: Any, cost_bytes: int) -> None:
        """Accept one event for the subscription. `cost_bytes` is the memory that it takes while queued."""


class _Waiter:
    """The slot in which a task waits for its request's reply. If the connection fails, the task is woken without a
    reply.
    """

    __slots__ = ("done", "reply")

    def __init__(self) -> None:
        self.done = anyio.Event()
        self.reply: Reply | None = None


class Connection:
    """The async client's connection to the daemon. Requests complete only while a task is executing its `run`
    method.
    """

    def __init__(self, stream: LocalStream, protocol: ClientProtocol, welcome: Welcome, backlog: Backlog) -> None:
        self.welcome = welcome
        self.failure: TotemdClientError | None = None
        self.sinks: dict[int, Sink] = {}
        # The event object is replaced after each signal. A caller must take its reference before sending the request,
        # or it could miss a signal that arrives right after the rejection.
        self.ready = anyio.Event()
        """An anyio event that is set when the daemon announces that it is no longer busy.

        A busy daemon rejects requests with try_again. Their senders wait on this event before they retry.
        """
        self._stream = stream
        self._protocol = protocol
        self._backlog = backlog
        self.refused: Refused | None = None
        """The error with which the daemon rejected a multicast whose sender did not wait for a reply, or None.

        The error arrives after the sending call has returned, so it is kept here and raised by a later call.
        """
        self._waiters: dict[int, _Waiter] = {}
        self._reads_required = 0
        self._outbox: list[bytes] = []
        self._filled = anyio.Event()
        """An event that wakes the write task when frames are queued for the socket."""
        self._emptied = anyio.Event()
        """An event that wakes blocked senders when the queue of outgoing frames has room again."""
        self._is_sending = False

    async def run(self) -> TotemdClientError:
        """Read and write until the connection ends, and return the reason."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._write)
            try:
                failure = await self._read()
                self.fail(failure)
            finally:
                self.fail(ConnectionLost("this client was closed"))
                tasks.cancel_scope.cancel()
        return failure

    def fail(self, failure: TotemdClientError) -> None:
        """Mark the connection as failed and wake all tasks that wait on it."""
        if self.failure is not None:
            return
        self.failure = failure
        for waiter in self._waiters.values():
            waiter.done.set()
        self.ready.set()
        self._emptied.set()

    async def call[T](
        self, request: Request[T], sink: Sink | None = None, *, timeout_s: float | None = None, at_once: bool = False
    ) -> T:
        """Send `request` and return the reply. The daemon may execute the request even if this call is cancelled.

        With `at_once`, the request is queued even if the queue is full, so that a cancellation cannot drop it.
        """
        if self.failure is not None:
            raise self.failure
        request_id, frame = self._protocol.request(request)
        if sink is not None:
            sink._id = request_id
            self.sinks[request_id] = sink
        waiter = self._waiters[request_id] = _Waiter()
        sent_at = time.time()
        try:
            with self.reading(), nullcontext() if timeout_s is None else anyio.move_on_after(timeout_s):
                # A lone request has none to share a write with, so it need not wait for the writing task.
                if len(self._waiters) > 1 or not self._send_now(frame):
                    await self._send(frame, at_once=at_once)
                await waiter.done.wait()
            if waiter.reply is None:
                raise self.failure or self._protocol.timed_out(request, timeout_s or 0.0)
            if waiter.reply.error is not None:
                raise waiter.reply.error
            return request.decode(waiter.reply.value)
        except ConnectionLost as error:
            self.sinks.pop(request_id, None)
            raise self._protocol.unanswered(request_id, request, sent_at, error) from None
        except BaseException:
            self.sinks.pop(request_id, None)
            raise
        finally:
            del self._waiters[request_id]

    async def persist[T](self, request: Request[T], sink: Sink | None = None) -> T:
        """Send a request and return its reply, retrying for as long as the daemon is busy (error code try_again)."""
        while True:
            ready = self.ready
            with suppress(TryAgain):
                return await self.call(request, sink)
            with anyio.move_on_after(READY_POLL_S), self.reading():
                await ready.wait()

    async def post(self, request: Request[None]) -> None:
        """Send a request that gets a reply only if it is rejected. Wait first if the queue of outgoing frames is
        full."""
        self.raise_rejected_post()
        frame = self._protocol.post(request)
        with self.reading():
            # Keep a task that posts in a tight loop cancellable, and let other tasks run.
            await checkpoint()
            await self._send(frame)

    def post_now(self, request: Request[None]) -> bool:
        """Try to send a fire-and-forget request without waiting. Return whether it was sent."""
        # Nothing is sent if the socket is busy, the connection has failed, or an earlier request's error has not been
        # reported to the application yet.
        if self._outbox or self._is_sending or self.failure is not None or self.refused is not None:
            return False
        return self._send_now(self._protocol.post(request))

    def _send_now(self, frame: bytes) -> bool:
        """Begin to send a frame, unless another is ahead of it or the socket is full. Return whether it has begun."""
        if self._outbox or self._is_sending:
            return False
        taken = self._stream.send_now(frame)
        if 0 < taken < len(frame):
            self._outbox.append(frame[taken:])
            self._filled.set()
        return taken > 0

    def raise_rejected_post(self) -> None:
        """Raise Refused if the daemon has rejected a multicast sent without waiting for a reply. Each error is
        raised once.
        """
        refused, self.refused = self.refused, None
        if refused is not None:
            raise refused

    async def _send(self, frame: bytes, *, at_once: bool = False) -> None:
        while not at_once and len(self._outbox) >= OUTBOX_FRAMES and self.failure is None:
            await self._emptied.wait()
        if self.failure is not None:
            raise self.failure
        self._outbox.append(frame)
        self._filled.set()

    @contextmanager
    def reading(self) -> Iterator[None]:
        """Keep reading from the daemon's socket throughout a `with` block, overriding the client's flow control.

        Normally, reading pauses while too many received events are waiting for the application.
        """
        self._reads_required += 1
        self._backlog.ring()
        try:
            yield
        finally:
            self._reads_required -= 1

    async def _write(self) -> None:
        # Ignore write errors: the read task sees the close too, and has the daemon's reason for it.
        with suppress(OSError):
            while True:
                await self._filled.wait()
                self._filled = anyio.Event()
                frames, self._outbox = self._outbox, []
                self._emptied.set()
                self._emptied = anyio.Event()
                self._is_sending = True
                await self._stream.send(b"".join(frames))
                self._is_sending = False

    async def _read(self) -> TotemdClientError:
        try:
            while True:
                while (incoming := self._protocol.take()) is not None:
                    self._dispatch(incoming)
                while self._backlog.queued_bytes > QUEUED_BYTES_PAUSE and not self._reads_required:
                    await self._backlog.wait()
                timeout_s = self._protocol.silence_timeout_s
                if timeout_s is not None and await self._stream.stays_silent(timeout_s):
                    for event in self._protocol.events_at_silence():
                        self._dispatch(event)
                await _receive(self._stream, self._protocol)
        except TotemdClientError as error:
            return error

    def _dispatch(self, incoming: Incoming) -> None:
        if isinstance(incoming, Reply):
            sink = self.sinks.get(incoming.id)
            if sink is not None and incoming.error is None:
                sink._begun(incoming.value)
            waiter = self._waiters.get(incoming.id)
            if waiter is not None:
                waiter.reply = incoming
                waiter.done.set()
            elif incoming.id == POST and incoming.error is not None:
                self.refused = self.refused or incoming.error
        elif isinstance(incoming, Pushed):
            sink = self.sinks.get(incoming.of)
            if sink is not None:
                sink._put(incoming.event, incoming.cost_bytes)
                if self._backlog.queued_bytes > QUEUED_BYTES_MAX:
                    raise too_many_events()
        elif isinstance(incoming, Ready):
            self.ready.set()
            self.ready = anyio.Event()

    def close(self) -> None:
        """Close the socket. Call this only after `run` has returned."""
        self._stream.close()


async def open_connection(path: str, name: str, backlog: Backlog, end: ServerInfo = TOTEMD) -> Connection:
    """Connect to the server's Unix socket at `path`, and perform the protocol handshake.

    `name` identifies this client, and `end` says whether the server is totemd or totemd-files. `backlog` is the counter
    object that tracks the size of unread events, for flow control.

    Raises CannotConnect if the connection fails, and ProtocolError if the server's reply is invalid. Raises Refused
    (code "access") if the user lacks permission.
    """
    try:
        with anyio.fail_after(HELLO_TIMEOUT_S):
            stream = await open_stream(path, end.buffer_bytes)
            protocol = ClientProtocol(name, end, keepalive=True)
            try:
                welcome = await _hello(stream, protocol)
            except BaseException:
                stream.close()
                raise
        return Connection(stream, protocol, welcome, backlog)
    except OSError as error:
        raise CannotConnect(path, why_not_connected(path, error, end)) from None
    except ConnectionLost as error:
        raise CannotConnect(path, f"cannot connect to {path}: {error}") from None


async def _hello(stream: LocalStream, protocol: ClientProtocol) -> Welcome:
    with suppress(OSError):
        # The daemon may reject a client and close without reading the hello; its reason is read below.
        await stream.send(protocol.hello())
    while True:
        incoming = protocol.take()
        if isinstance(incoming, Welcome):
            return incoming
        if incoming is not None:
            raise ProtocolError(f"{protocol.end.called} sent a message before completing the handshake")
        await _receive(stream, protocol)


async def _receive(stream: LocalStream, protocol: ClientProtocol) -> None:
    """Read once from the socket and pass the data to the protocol decoder. Raise ConnectionLost at the end of the
    stream.
    """
    try:
        data = await stream.receive(_RECEIVE_SIZE_BYTES)
    except OSError as error:
        raise protocol.ended(error.strerror or str(error)) from None
    if not data:
        raise protocol.ended()
    protocol.append(data)
