"""The synchronous client library's connection to the daemon, and its event subscriptions.

Threads take turns at a connection, and give up their turn while they wait for events. An exception from a signal
handler may strike anywhere: if it may have cost part of a frame, the connection ends.
"""

import os
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from copy import copy
from types import TracebackType
from typing import Any, Generic, Self, TypeAlias, TypeVar

from totemd.client import requests
from totemd.client._address import address
from totemd.client.errors import CannotConnect, ConnectionLost, Refused, TotemdClientError, TryAgain
from totemd.client.protocol import (
    POST,
    QUEUED_BYTES_MAX,
    ClientProtocol,
    Incoming,
    Pushed,
    Ready,
    Reply,
    ServerInfo,
    inherited,
    too_many_events,
    why_not_connected,
)
from totemd.client.records import Welcome
from totemd.client.requests import Request
from totemd.client.sockets import new_socket, reset_after_fork, this_process

C = TypeVar("C", bound="BlockingConnection")
T = TypeVar("T")
E = TypeVar("E")

# The daemon's "ready" event normally ends the wait sooner.
READY_POLL_S = 1.0
"""The longest wait, in seconds, before retrying a request that the daemon rejected as busy."""

# Each read allocates a buffer of this size, however little data arrives. The size is below malloc's mmap threshold, so
# that the allocation needs no system call.
_RECEIVE_SIZE_BYTES = 120 * 1024
"""The maximum number of bytes read from the socket at once."""

_ATOMIC_BYTES = 2048
"""A Unix socket takes a frame of up to this size whole or not at all."""


def open_socket(where: str, end: ServerInfo, timeout_s: float) -> socket.socket:
    """Return a socket connected to the Unix socket path `where`, or raise CannotConnect.

    `end` describes the server that listens there. The protocol handshake is left to the caller.
    """
    try:
        connection = new_socket(end.buffer_bytes)
    except OSError as error:
        raise CannotConnect(where, str(error.strerror)) from error
    connection.settimeout(timeout_s)
    try:
        connection.connect(where)
    except OSError as error:
        connection.close()
        raise CannotConnect(where, why_not_connected(where, error, end)) from None
    return connection


class Closing:
    """Base class for context managers that call `close` on exit."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        raise NotImplementedError


class Subscription(Closing, Generic[E]):
    """An ordered stream of events. Iterate over it, or take one event at a time with `next_event`."""

    def __init__(
        self,
        client: "BlockingConnection",
        end: Request[None] | None = None,
        first: Callable[[object], Iterable[E]] | None = None,
    ) -> None:
        """Create an empty queue for a stream of events that the daemon sends over the connection `client`.

        `end` is the request to send in order to unsubscribe. `first` is a function that turns the daemon's reply to the
        subscribe request into initial events, such as the current membership.
        """
        self._client = client
        self._first = first
        self._end = end
        self._queue: deque[tuple[Any, int, int]] = deque()
        """The received events that the application has not read yet, as (event, size in bytes, arrival number).

        Arrival numbers count across all of a client's subscriptions, so that their events can be read in order.
        """
        self._refusal: TotemdClientError | None = None
        """Why the subscription was not renewed after a reconnect or a fork. It is raised once the queue is empty."""
        self._is_closed = False
        self._id = 0
        self._begin: Request[Any] | None = None
        """The request that asked the daemon for these events, kept for resending after a reconnect; None until sent."""

    def _queue_initial_events(self, value: object) -> None:
        for event in self._first(value) if self._first else ():
            self._put(event, 0)

    def _put(self, event: object, cost_bytes: int) -> None:
        self._client._arrived += 1
        self._queue.append((event, cost_bytes, self._client._arrived))

    @property
    def _has_pending(self) -> bool:
        return bool(self._queue) or self._refusal is not None

    @property
    def _arrival_order(self) -> int:
        """A sort key that orders subscriptions by the arrival of their oldest unread event."""
        # A subscription that has only an error to report sorts last.
        return self._queue[0][2] if self._queue else self._client._arrived + 1

    def _take(self) -> Any:
        """Remove and return the oldest event. Raise Refused if the subscription has ended."""
        if not self._queue:
            assert self._refusal is not None
            self._client._subscriptions.pop(self._id, None)
            raise self._refusal
        event, cost_bytes, _ = self._queue.popleft()
        self._client._queued_bytes -= cost_bytes
        return event

    def next_event(self, timeout_s: float | None = None) -> E | None:
        """Return the next event, or None after `timeout_s` or `close`. By default, wait indefinitely."""
        with self._client._turn:
            if not (self._has_pending or self._is_closed):
                self._client._wait_for_events(lambda: self._has_pending or self._is_closed, timeout_s)
            return self._take() if self._has_pending else None

    def __iter__(self) -> Iterator[E]:
        while (event := self.next_event()) is not None:
            yield event

    def close(self) -> None:
        """Unsubscribe and discard any queued events."""
        with self._client._turn:
            self._client._unsubscribe(self)

    @property
    def _end_request(self) -> Request[None]:
        return self._end or requests.untrack(self._id)


class BlockingConnection(Closing):
    """Connection handling shared by the blocking clients of totemd and totemd-files."""

    def __init__(self, connection: socket.socket, protocol: ClientProtocol, timeout_s: float) -> None:
        self._path: str | os.PathLike[str] = ""
        self._closed = False
        self._is_inherited = False
        self._mutex = threading.RLock()
        self._sleepers: list[int] = []
        """The pipes that wake the threads which have given up their turn."""
        self._timeout_s = timeout_s
        self._subscriptions: dict[int, Subscription[Any]] = {}
        self._replies: dict[int, Reply] = {}
        self._awaited: set[int] = set()
        self._queued_bytes = 0
        self._arrived = 0
        """The number of events that this client has received, over all its subscriptions."""
        self._received_at = 0.0
        self._ready = False
        self._refused: Refused | None = None
        """The error with which the daemon rejected a multicast whose sender did not wait for a reply, or None.

        The error arrives after the sending call has returned, so it is kept here and raised by a later call.
        """
        self._posted_on: ClientProtocol | None = None
        """The connection that carried the oldest multicast that the daemon has not confirmed; None if there is none.

        `post` multicasts without waiting for a reply. `settle` later checks this connection, because such messages may
        have been lost if it has failed.
        """
        self._poll: select.epoll | None = None
        """An epoll object that watches the current socket, for callers that use `select`."""
        self._use(connection, protocol)
        reset_after_fork(self)
        if not self._wait(lambda: protocol.welcome is not None, timeout_s):
            raise TimeoutError
        assert protocol.welcome is not None
        self.welcome: Welcome = protocol.welcome

    def _use(self, connection: socket.socket, protocol: ClientProtocol) -> None:
        """Make a newly connected socket this client's connection to the server, and send the handshake on it."""
        self._socket = connection
        self._protocol = protocol
        self._failure: TotemdClientError | None = None
        self._is_torn = False
        """Whether a frame is partly sent or received. It stays set if an exception interrupts that."""
        self._watch()
        with suppress(OSError):
            # The daemon may reject a client and close without reading the hello; its reason is read later.
            self._socket.sendall(protocol.hello())
        self._socket.setblocking(False)
        self._arrivals = select.poll()
        self._arrivals.register(connection, select.POLLIN)

    @property
    def _turn(self) -> threading.RLock:
        """The mutex that every public method holds."""
        this_process()
        return self._mutex

    def _forked(self) -> None:
        for subscription in self._subscriptions.values():
            subscription._queue.clear()
            subscription._refusal = inherited()
        self._mutex, self._sleepers = threading.RLock(), []
        self._subscriptions, self._replies, self._awaited, self._queued_bytes = {}, {}, set(), 0
        self._refused = self._posted_on = None
        self._protocol, self._is_torn = self._protocol.successor(), False
        if self._poll is not None:
            self._poll.close()
            self._poll = None
        self._failure = self._failure or inherited()
        self._is_inherited = not self._closed

    def _reconnect_child(self) -> None:
        """Give a forked child a connection of its own."""
        own = connected(BlockingConnection, self._path, self._protocol.successor(), self._timeout_s)
        self._socket, self._protocol, self.welcome = own._socket, own._protocol, own.welcome
        self._failure, self._is_inherited, self._arrivals = None, False, own._arrivals
        self._watch()

    def _watch(self) -> None:
        if self._poll is not None and self._failure is None:
            self._poll.register(self._socket, select.EPOLLIN)

    def close(self) -> None:
        """Close the connection. The daemon removes this client from its groups."""
        turn = self._turn
        self._closed, self._is_inherited = True, False
        self._failure = self._failure or ConnectionLost("this client was closed")
        with suppress(OSError):
            # This ends another thread's call, and any copy of the descriptor that a child made in C has kept.
            self._socket.shutdown(socket.SHUT_RDWR)
        with turn:
            self._fail(self._failure)
            if self._poll is not None:
                self._poll.close()

    def call(
        self, request: Request[T], subscription: Subscription[Any] | None = None, *, timeout_s: float | None = None
    ) -> T:
        """Internal: send a request and return its reply. `timeout_s` defaults to the connection's timeout.

        If the request subscribes to events, pass the `subscription` that should receive them.
        """
        timeout_s = self._timeout_s if timeout_s is None else timeout_s
        with self._turn:
            self._ensure_connected(timeout_s)
            return self._round_trip(request, subscription, timeout_s)

    def _begin(self, request: Request[Any]) -> int:
        """Send a request without waiting for the reply, and return the id to pass to `_finish`."""
        request_id, frame = self._protocol.request(request)
        self._send(frame)
        self._awaited.add(request_id)
        return request_id

    def _finish(self, request_id: int, request: Request[T], timeout_s: float) -> T:
        """Return the reply to a request if it has been read, and give up on it otherwise."""
        self._awaited.discard(request_id)
        reply = self._replies.pop(request_id, None)
        if reply is None:
            raise copy(self._failure) or self._protocol.timed_out(request, timeout_s)
        if reply.error is not None:
            raise reply.error
        return request.decode(reply.value)

    def _round_trip(self, request: Request[T], subscription: Subscription[Any] | None, timeout_s: float) -> T:
        request_id, frame = self._protocol.request(request)
        if subscription is not None:
            subscription._id, subscription._begin = request_id, request
            self._subscriptions[request_id] = subscription
        protocol, sent_at = self._protocol, time.time()
        try:
            self._awaited.add(request_id)
            self._push(frame, self._timeout_s, may_retry=False)
            self._wait(lambda: request_id in self._replies, timeout_s)
            return self._finish(request_id, request, timeout_s)
        except TotemdClientError as error:
            self._subscriptions.pop(request_id, None)
            raise protocol.unanswered(request_id, request, sent_at, error) from None
        except BaseException:
            if self._subscriptions.pop(request_id, None) and subscription is not None:
                # The daemon may have accepted a subscription that nobody will close.
                with suppress(TotemdClientError):
                    self._send(protocol.request(subscription._end_request)[1])
            raise
        finally:
            self._awaited.discard(request_id)
            self._replies.pop(request_id, None)

    def _ensure_connected(self, timeout_s: float | None) -> None:
        """If the connection has ended, raise the error that ended it."""
        # A reconnecting client overrides this to wait up to `timeout_s` for a new connection.
        if self._is_inherited:
            self._reconnect_child()
        if self._failure is not None:
            raise self._failure

    def has_ended(self) -> bool:
        """Return whether the server has closed the connection or has said that it is closing it. Does not block."""
        self._read_arrived()
        return self._failure is not None or self._protocol.is_closing

    def _is_idle(self) -> bool:
        """Return whether the connection is open and has nothing to read. This is cheaper than `has_ended`."""
        return self._failure is None and not self._arrivals.poll(0) and not self._protocol.is_closing

    def _read_arrived(self) -> None:
        """Read from the socket once without blocking. A failure is kept for the next call."""
        with self._turn:
            if not self._is_torn and self._receive(0.0):
                with suppress(TotemdClientError):
                    self._dispatch_all()

    def wait_closed(self, timeout_s: float) -> ConnectionLost | None:
        """Wait for the daemon to close the connection and return the reason, or None after `timeout_s`."""
        try:
            with self._turn:
                self._wait(lambda: False, timeout_s, at_least_once=True, shares=True)
        except ConnectionLost as error:
            return error
        return None

    def _call_with_retry(
        self, request: Request[None], timeout_s: float | None, subscription: Subscription[Any] | None = None
    ) -> None:
        """Send a request, retrying while the daemon is busy. Raise TryAgain if it is still busy after `timeout_s`."""
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        while True:
            self._ready = False
            try:
                return self.call(request, subscription)
            except TryAgain:
                if deadline is not None and time.monotonic() >= deadline:
                    raise
            remaining_s = READY_POLL_S if deadline is None else min(READY_POLL_S, deadline - time.monotonic())
            with self._turn:
                self._wait_for_events(lambda: self._ready, remaining_s)

    def _push(self, frame: bytes, timeout_s: float | None, *, may_retry: bool = True) -> None:
        """Send an encoded request. Raise TryAgain if not a single byte can be sent within `timeout_s`.

        Without `may_retry`, the timeout applies to the whole frame, and ends the connection.
        """
        if self._is_torn:
            raise self._torn_error()
        if len(frame) <= _ATOMIC_BYTES:
            try:
                self._socket.send(frame)
                return
            except OSError as error:
                if error.errno is None:
                    raise
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        rest = memoryview(frame)
        try:
            while rest:
                try:
                    self._is_torn = len(frame) > _ATOMIC_BYTES
                    rest = rest[self._socket.send(rest) :]
                    continue
                except BlockingIOError:
                    self._is_torn = len(rest) < len(frame)
                except OSError as error:
                    if error.errno is None:
                        raise
                    self._is_torn = False
                    raise self._end() from None
                limit = None if may_retry and self._is_torn else deadline
                if limit is not None and time.monotonic() >= limit:
                    if may_retry:
                        raise TryAgain("try_again", "the message was not sent: the daemon is busy; retry later")
                    text = f"timed out sending the request: {self._protocol.end.called} is not reading from its socket"
                    raise self._fail(ConnectionLost(text))
                self._wait_writable(limit)
            self._is_torn = False
        finally:
            self._fail_if_torn()

    def _wait_writable(self, deadline: float | None) -> None:
        """Wait until the socket is writable, reading meanwhile: the daemon disconnects clients that do not read."""
        poll = select.poll()
        poll.register(self._socket, select.POLLIN | select.POLLOUT)
        ready = poll.poll(_milliseconds(None if deadline is None else deadline - time.monotonic()))
        if any(events & ~select.POLLOUT for _, events in ready):
            self._receive(0.0)
            self._dispatch_all()
        if self._failure is not None:
            raise self._failure

    def _torn_error(self) -> Exception:
        return self._failure or RuntimeError("a signal handler cannot use a client in the middle of another call")

    def _fail_if_torn(self) -> None:
        if self._is_torn:
            self._fail(ConnectionLost("a call was interrupted in the middle of a message"))

    def _raise_rejected_post(self) -> None:
        refused, self._refused = self._refused, None
        if refused is not None:
            raise refused

    def _unsubscribe(self, subscription: Subscription[Any]) -> None:
        try:
            if self._subscriptions.get(subscription._id) is subscription and self._failure is None:
                with suppress(TotemdClientError):
                    self.call(subscription._end_request)
        finally:
            self._subscriptions.pop(subscription._id, None)
            self._queued_bytes -= sum(cost_bytes for _, cost_bytes, _ in subscription._queue)
            subscription._queue.clear()
            subscription._refusal, subscription._is_closed = None, True
            self._wake_sleepers()

    def _send(self, frame: bytes) -> None:
        self._push(frame, self._timeout_s, may_retry=False)

    def _end(self) -> TotemdClientError:
        """Handle a write error: mark the connection as failed, and return the exception for the caller to raise."""
        # Read any pending data first: the daemon may have sent its reason for closing the connection.
        self._wait(lambda: False, self._timeout_s)
        return self._fail(self._protocol.ended())

    def _wait_for_events(self, done: Callable[[], bool], timeout_s: float | None) -> bool:
        """Read events from the socket, at least once, until `done()` is true. Return False if `timeout_s` passes
        first."""
        if self._is_inherited:
            self._reconnect_child()
        return self._wait(done, timeout_s, at_least_once=True, shares=True)

    def _wait(
        self, done: Callable[[], object], timeout_s: float | None, *, at_least_once: bool = False, shares: bool = False
    ) -> bool:
        """Read and handle the daemon's replies and events until `done()` is true. Return False on timeout.

        With `at_least_once`, try one read before giving up, even if the timeout has already expired. With `shares`, let
        other threads have their turn meanwhile. If the connection has ended, raise the error that ended it.
        """
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        while True:
            if self._is_torn:
                raise self._torn_error()
            if self._protocol.has_data:
                self._dispatch_all()
            if done():
                return True
            if self._failure is not None:
                raise self._failure
            remaining_s = None if deadline is None else deadline - time.monotonic()
            if remaining_s is not None and remaining_s <= 0 and not at_least_once:
                return False
            at_least_once = False
            self._receive(remaining_s, shares=shares)

    def _dispatch_all(self) -> None:
        was_torn = self._is_torn
        try:
            self._is_torn = True
            while (incoming := self._protocol.take()) is not None:
                self._dispatch(incoming)
            self._is_torn = was_torn
        except TotemdClientError as error:
            raise self._fail(error) from None
        except BaseException:
            self._fail_if_torn()
            raise

    def _receive(self, timeout_s: float | None, *, shares: bool = False) -> bool:
        """Read from the socket once, waiting up to `timeout_s`. Return whether any data arrived.

        If the daemon has been silent for too long, report loss of quorum to the `track` subscriptions.
        """
        silence_s = self._protocol.silence_timeout_s
        left_s = time_left_s(None if silence_s is None else self._received_at + silence_s)
        waits_to_limit = left_s is not None and (timeout_s is None or left_s <= timeout_s)
        if self._read_socket(left_s if waits_to_limit else timeout_s, shares=shares):
            self._received_at = time.monotonic()
            return True
        # Judge only by a read that began after the deadline, because this process may have been stalled itself.
        if left_s == 0.0 and self._failure is None:
            for event in self._protocol.events_at_silence():
                self._dispatch(event)
        return False

    def _read_socket(self, timeout_s: float | None, *, shares: bool) -> bool:
        protocol, poll = self._protocol, select.poll()
        if self._failure is not None:
            return False
        poll.register(self._socket, select.POLLIN)
        if shares and (timeout_s is None or timeout_s > 0) and not poll.poll(0):
            self._sleep(poll, timeout_s)
            if self._failure is not None or protocol is not self._protocol:
                return False
        elif not poll.poll(_milliseconds(timeout_s)):
            return False
        was_torn, data = self._is_torn, b""
        try:
            self._is_torn = True
            try:
                data = self._socket.recv(_RECEIVE_SIZE_BYTES)
                if not data:
                    self._fail(protocol.ended())
            except BlockingIOError:
                pass
            except OSError as error:
                # An error without a number is a TimeoutError from a signal handler.
                if error.errno is None:
                    raise
                self._fail(protocol.ended(error.strerror or str(error)))
            if data:
                protocol.append(data)
                if self._sleepers:
                    self._wake_sleepers()
            self._is_torn = was_torn
        except BaseException:
            self._fail_if_torn()
            raise
        return bool(data)

    def _sleep(self, poll: "select.poll", timeout_s: float | None) -> None:
        """Give up the turn until `poll` is ready, another thread has read from the socket, or the time is up."""
        # These are the methods with which `threading.Condition` releases a reentrant mutex.
        mutex: Any = self._mutex
        sleepers, held = self._sleepers, None
        woken, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            sleepers.append(wake)
            poll.register(woken, select.POLLIN)
            held = mutex._release_save()
            poll.poll(_milliseconds(timeout_s))
        finally:
            if held is not None:
                mutex._acquire_restore(held)
            if wake in sleepers:
                sleepers.remove(wake)
            os.close(woken)
            os.close(wake)

    def _wake_sleepers(self) -> None:
        while self._sleepers:
            os.write(self._sleepers.pop(), b"!")

    def _dispatch(self, incoming: Incoming) -> None:
        if isinstance(incoming, Reply):
            if incoming.id in self._awaited:
                self._replies[incoming.id] = incoming
            elif incoming.id == POST and incoming.error is not None:
                self._refused = self._refused or incoming.error
            subscription = self._subscriptions.get(incoming.id)
            if subscription is not None and incoming.error is None:
                subscription._queue_initial_events(incoming.value)
        elif isinstance(incoming, Ready):
            self._ready = True
        elif isinstance(incoming, Pushed):
            subscription = self._subscriptions.get(incoming.of)
            if subscription is not None:
                subscription._put(incoming.event, incoming.cost_bytes)
                self._queued_bytes += incoming.cost_bytes
                if self._queued_bytes > QUEUED_BYTES_MAX:
                    raise too_many_events()

    def _fail(self, error: TotemdClientError) -> TotemdClientError:
        self._failure = self._failure or error
        self._socket.close()
        self._wake_sleepers()
        return self._failure


Open: TypeAlias = Callable[..., BlockingConnection]
"""The type of a function that connects to totemd-files. Its optional argument overrides the timeout, in seconds."""


def connected(kind: type[C], path: str | os.PathLike[str] | None, protocol: ClientProtocol, timeout_s: float) -> C:
    """Connect to the server's socket, exchange hellos and return the client. Raises CannotConnect."""
    kept = address(path, protocol.end)
    where = os.fspath(kept)
    connection = open_socket(where, protocol.end, timeout_s)
    try:
        client = kind(connection, protocol, timeout_s)
    except OSError as error:
        connection.close()
        raise CannotConnect(where, why_not_connected(where, error, protocol.end)) from None
    except ConnectionLost as error:
        connection.close()
        raise CannotConnect(where, f"cannot connect to {where}: {error}") from None
    except BaseException:
        connection.close()
        raise
    client._path = kept
    return client


def time_left_s(deadline: float | None) -> float | None:
    """Return the seconds until a monotonic `deadline`: 0.0 once it has passed, and None if there is none."""
    return None if deadline is None else max(0.0, deadline - time.monotonic())


def _milliseconds(timeout_s: float | None) -> float | None:
    # The timeout of `poll` is limited to a few weeks; the caller checks the real deadline.
    return None if timeout_s is None else min(max(0.0, timeout_s), 86400.0) * 1000
