"""The synchronous client library's connection to the daemon, and its event subscriptions."""

import os
import select
import socket
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

from totemd.client import requests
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
    socket_path,
    too_many_events,
    why_not_connected,
)
from totemd.client.records import Welcome
from totemd.client.requests import Request
from totemd.client.sockets import new_socket

T = TypeVar("T")
E = TypeVar("E")

# The daemon's "ready" event normally ends the wait sooner.
READY_POLL_S = 1.0
"""The longest wait, in seconds, before retrying a request that the daemon rejected as busy."""

# Each read allocates a buffer of this size, however little data arrives. The size is below malloc's mmap threshold, so
# that the allocation needs no system call.
_RECEIVE_SIZE_BYTES = 120 * 1024
"""The maximum number of bytes read from the socket at once."""


def open_socket(where: str, end: ServerInfo, timeout_s: float) -> socket.socket:
    """Return a socket connected to the Unix socket path `where`, or raise CannotConnect.

    `end` describes the server that listens there. The protocol handshake is left to the caller.
    """
    connection = new_socket(end.buffer_bytes)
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
        self._refusal: Refused | None = None
        """The daemon's error, if resubscribing after a reconnect failed. It is raised once the queue is empty."""
        self.id = 0
        self.begin: Request[Any] | None = None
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
            self._client._subscriptions.pop(self.id, None)
            raise self._refusal
        event, cost_bytes, _ = self._queue.popleft()
        self._client._queued_bytes -= cost_bytes
        return event

    def next_event(self, timeout_s: float | None = None) -> E | None:
        """Return the next event, or None if none arrives within `timeout_s`. By default, wait indefinitely."""
        if not self._has_pending and not self._client._wait_for_events(lambda: self._has_pending, timeout_s):
            return None
        event: E = self._take()
        return event

    def __iter__(self) -> Iterator[E]:
        while (event := self.next_event()) is not None:
            yield event

    def close(self) -> None:
        """Unsubscribe and discard any queued events."""
        self._client._unsubscribe(self, self._end or requests.untrack(self.id))


class BlockingConnection(Closing):
    """Connection handling shared by the blocking clients of totemd and totemd-files."""

    @classmethod
    def connected(cls, path: str | os.PathLike[str] | None, protocol: ClientProtocol, timeout_s: float) -> Self:
        """Connect to the server's socket, exchange hellos and return the client. Raises CannotConnect."""
        where = socket_path(path, protocol.end)
        connection = open_socket(where, protocol.end, timeout_s)
        try:
            return cls(connection, protocol, timeout_s)
        except OSError as error:
            connection.close()
            raise CannotConnect(where, why_not_connected(where, error, protocol.end)) from None
        except ConnectionLost as error:
            connection.close()
            raise CannotConnect(where, f"cannot connect to {where}: {error}") from None
        except BaseException:
            connection.close()
            raise

    def __init__(self, connection: socket.socket, protocol: ClientProtocol, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._subscriptions: dict[int, Subscription[Any]] = {}
        self._replies: dict[int, Reply] = {}
        self._awaited: set[int] = set()
        self._queued_bytes = 0
        self._arrived = 0
        """The number of events that this client has received, over all its subscriptions."""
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
        if not self._wait(lambda: protocol.welcome is not None, timeout_s):
            raise TimeoutError
        assert protocol.welcome is not None
        self.welcome: Welcome = protocol.welcome

    def _use(self, connection: socket.socket, protocol: ClientProtocol) -> None:
        """Make a newly connected socket this client's connection to the server, and send the handshake on it."""
        self._socket = connection
        self._protocol = protocol
        self._failure: TotemdClientError | None = None
        self._watch()
        with suppress(OSError):
            # The daemon may reject a client and close without reading the hello; its reason is read later.
            self._socket.sendall(protocol.hello())

    def _watch(self) -> None:
        if self._poll is not None:
            self._poll.register(self._socket, select.EPOLLIN)

    def close(self) -> None:
        """Close the connection. The daemon removes this client from its groups."""
        self._socket.close()
        if self._poll is not None:
            self._poll.close()
        self._failure = self._failure or ConnectionLost("this client was closed")

    def call(
        self, request: Request[T], subscription: Subscription[Any] | None = None, *, timeout_s: float | None = None
    ) -> T:
        """Send a request and return its reply. `timeout_s` defaults to the connection's timeout.

        If the request subscribes to events, pass the `subscription` that should receive them.
        """
        timeout_s = self._timeout_s if timeout_s is None else timeout_s
        self._ensure_connected(timeout_s)
        return self._round_trip(request, subscription, timeout_s)

    def _round_trip(self, request: Request[T], subscription: Subscription[Any] | None, timeout_s: float) -> T:
        request_id, frame = self._protocol.request(request)
        if subscription is not None:
            subscription.id, subscription.begin = request_id, request
            self._subscriptions[request_id] = subscription
        self._awaited.add(request_id)
        try:
            self._send(frame)
            if not self._wait(lambda: request_id in self._replies, timeout_s):
                raise ConnectionLost(
                    f"{self._protocol.end.called} did not answer {request.do!r} within {timeout_s:g} s"
                )
            reply = self._replies.pop(request_id)
            if reply.error is not None:
                raise reply.error
            return request.decode(reply.value)
        except BaseException:
            self._subscriptions.pop(request_id, None)
            raise
        finally:
            self._awaited.discard(request_id)

    def _ensure_connected(self, timeout_s: float | None) -> None:
        """If the connection has ended, raise the error that ended it."""
        # A reconnecting client overrides this to wait up to `timeout_s` for a new connection.
        if self._failure is not None:
            raise self._failure

    def has_ended(self) -> bool:
        """Return whether the server has closed the connection or has said that it is closing it. Does not block."""
        try:
            self._wait(lambda: False, 0, at_least_once=True)
        except TotemdClientError:
            return True
        return self._protocol.is_closing

    def wait_closed(self, timeout_s: float) -> ConnectionLost | None:
        """Wait for the daemon to close the connection and return the reason, or None after `timeout_s`."""
        try:
            self._wait(lambda: False, timeout_s)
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
            self._wait_for_events(lambda: self._ready, remaining_s)

    def _push(self, frame: bytes, timeout_s: float | None) -> None:
        """Send an encoded request. Raise TryAgain if not a single byte can be sent within `timeout_s`."""
        # Incoming data is still read while the socket's send buffer is full.
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        self._socket.settimeout(0.0)
        rest = memoryview(frame)
        while rest:
            try:
                rest = rest[self._socket.send(rest) :]
            except BlockingIOError:
                if deadline is not None and time.monotonic() >= deadline and len(rest) == len(frame):
                    raise TryAgain("try_again", "the message was not sent: the daemon is busy; retry later") from None
                self._wait_writable(None if len(rest) < len(frame) else deadline)
            except OSError:
                raise self._end() from None

    def _wait_writable(self, deadline: float | None) -> None:
        """Wait until the socket is writable, reading meanwhile: the daemon disconnects clients that do not read."""
        poll = select.poll()
        poll.register(self._socket, select.POLLIN | select.POLLOUT)
        remaining_ms = None if deadline is None else max(0.0, deadline - time.monotonic()) * 1000
        if any(events & ~select.POLLOUT for _, events in poll.poll(remaining_ms)):
            self._wait(lambda: False, 0.0, at_least_once=True)
            self._socket.settimeout(0.0)

    def _raise_rejected_post(self) -> None:
        refused, self._refused = self._refused, None
        if refused is not None:
            raise refused

    def _unsubscribe(self, subscription: Subscription[Any], end: Request[None]) -> None:
        if self._subscriptions.get(subscription.id) is subscription and self._failure is None:
            with suppress(TotemdClientError):
                self.call(end)
        self._subscriptions.pop(subscription.id, None)
        self._queued_bytes -= sum(cost_bytes for _, cost_bytes, _ in subscription._queue)
        subscription._queue.clear()

    def _send(self, frame: bytes) -> None:
        self._socket.settimeout(self._timeout_s)
        try:
            self._socket.sendall(frame)
        except TimeoutError:
            # Part of the frame may have been sent, so the stream is no longer usable.
            raise self._fail(
                ConnectionLost(
                    f"timed out sending the request: {self._protocol.end.called} is not reading from its socket"
                )
            ) from None
        except OSError:
            raise self._end() from None

    def _end(self) -> TotemdClientError:
        """Handle a write error: mark the connection as failed, and return the exception for the caller to raise."""
        # Read any pending data first: the daemon may have sent its reason for closing the connection.
        self._wait(lambda: False, self._timeout_s)
        return self._fail(self._protocol.ended())

    def _wait_for_events(self, done: Callable[[], bool], timeout_s: float | None) -> bool:
        """Read events from the socket, at least once, until `done()` is true. Return False if `timeout_s` passes
        first."""
        return self._wait(done, timeout_s, at_least_once=True)

    def _wait(self, done: Callable[[], bool], timeout_s: float | None, *, at_least_once: bool = False) -> bool:
        """Read and handle the daemon's replies and events until `done()` is true. Return False on timeout.

        With `at_least_once`, try one read before giving up, even if the timeout has already expired. If the connection
        has ended, raise the error that ended it.
        """
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        while True:
            try:
                while (incoming := self._protocol.take()) is not None:
                    self._dispatch(incoming)
            except TotemdClientError as error:
                raise self._fail(error) from None
            if done():
                return True
            if self._failure is not None:
                raise self._failure
            remaining_s = None if deadline is None else deadline - time.monotonic()
            if remaining_s is not None and remaining_s <= 0 and not at_least_once:
                return False
            at_least_once = False
            self._receive(remaining_s)

    def _receive(self, timeout_s: float | None) -> bool:
        """Read from the socket once, waiting up to `timeout_s`. Return whether any data arrived."""
        # Socket timeouts are limited to a few weeks; the caller checks the real deadline.
        self._socket.settimeout(None if timeout_s is None else min(max(0.0, timeout_s), 86400.0))
        try:
            data = self._socket.recv(_RECEIVE_SIZE_BYTES)
        except (TimeoutError, BlockingIOError):
            return False
        except OSError as error:
            self._fail(self._protocol.ended(error.strerror or str(error)))
            return False
        if data:
            self._protocol.append(data)
        else:
            self._fail(self._protocol.ended())
        return bool(data)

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
        return self._failure
