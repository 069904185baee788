"""The blocking client that reconnects after losing its connection.

Reconnecting has three steps: open the socket, wait for the daemon's handshake, and renew the subscriptions. There is no
background thread: each call by the application works on these steps until its timeout, and the next call continues.
"""

import os
import select
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, TypeVar

from totemd.client._blocking_connection import READY_POLL_S, BlockingConnection, Subscription, open_socket, time_left_s
from totemd.client.errors import CannotConnect, ConnectionLost, Refused, TotemdClientError, TryAgain
from totemd.client.protocol import events_at_disconnect
from totemd.client.records import DaemonRestarted
from totemd.client.requests import Request

T = TypeVar("T")

DELAY_MIN_S: Final = 0.1
DELAY_MAX_S: Final = 2.0
"""The upper limit, in seconds, of the exponential backoff between attempts to reconnect to the daemon."""


class ReconnectingConnection(BlockingConnection):
    """A blocking connection to the daemon that is reopened, with all its subscriptions, after it has been lost."""

    _delay_s = DELAY_MIN_S
    _next_attempt = 0.0
    _lost: TotemdClientError | None = None
    """The error that ended the previous connection. Reset to None once the client has reconnected and resubscribed."""
    _reconnect_error: TotemdClientError | None = None
    """The error of the latest failed reconnection attempt."""

    def _forked(self) -> None:
        super()._forked()
        self._is_inherited, self._next_attempt, self._delay_s = False, 0.0, DELAY_MIN_S
        self._lost = self._failure

    def call(
        self, request: Request[T], subscription: Subscription[Any] | None = None, *, timeout_s: float | None = None
    ) -> T:
        """Send a request and return its reply, reconnecting first if necessary."""
        with self._turn:
            if self._failure is None:
                self._detect_disconnect()
            return super().call(request, subscription, timeout_s=timeout_s)

    def _detect_disconnect(self) -> None:
        """Read from the socket without blocking, to notice if the daemon has closed it while the client was idle."""
        with suppress(ConnectionLost):
            if self._is_torn:
                raise self._torn_error()
            while self._receive(0.0):
                self._wait(lambda: True, 0.0)
        if self._protocol.is_closing:
            self._fail(self._protocol.ended())

    def _fail(self, error: TotemdClientError) -> TotemdClientError:
        if self._failure is None:
            for ident, subscription in self._subscriptions.items():
                # Subscriptions of an earlier connection were notified when that connection ended.
                if ident >= self._protocol.first_id and subscription._begin is not None:
                    for event in events_at_disconnect(subscription._begin):
                        subscription._put(event, 0)
        return super()._fail(error)

    def _ensure_connected(self, timeout_s: float | None) -> None:
        if not self._restore(_deadline(timeout_s)):
            raise self._reconnect_error or ConnectionLost(f"not reconnected to {self._protocol.end.called} yet")

    def _wait_for_events(self, done: Callable[[], bool], timeout_s: float | None) -> bool:
        deadline = _deadline(timeout_s)
        while not done():
            try:
                if not self._restore(deadline) or done():
                    break
                return super()._wait_for_events(done, time_left_s(deadline))
            except ConnectionLost:
                if self._closed:
                    raise
        return done()

    def _restore(self, deadline: float | None) -> bool:
        """Reconnect and renew all subscriptions. Return False if the deadline passes first; raise permanent errors."""
        while self._failure is not None or self._lost is not None:
            if self._closed:
                assert self._failure is not None
                raise self._failure
            try:
                if not (self._reopen(deadline) and self._await_hello(deadline) and self._resubscribe_all(deadline)):
                    return False
                self._lost = None
                self._delay_s = DELAY_MIN_S
            except ConnectionLost as error:
                self._reconnect_error = self._fail(error)
            except Refused as refusal:
                self._reconnect_error = refusal
                if refusal.code != "no_resources":
                    raise
        return True

    def _reopen(self, deadline: float | None) -> bool:
        """Open a new socket, retrying with backoff. Return False if the deadline passes first."""
        while self._failure is not None:
            if self._protocol.welcome is self.welcome:
                self._lost = self._failure
            pause_s, left_s = self._next_attempt - time.monotonic(), time_left_s(deadline)
            if self._closed:
                raise self._failure
            if pause_s > 0:
                if left_s == 0.0:
                    return False
                self._sleep(select.poll(), pause_s if left_s is None else min(pause_s, left_s))
                continue
            self._next_attempt = time.monotonic() + self._delay_s
            self._delay_s = min(2 * self._delay_s, DELAY_MAX_S)
            try:
                self._use(open_socket(os.fspath(self._path), self._protocol.end, 0.0), self._protocol.successor())
                self._reconnect_error = None
            except CannotConnect as error:
                self._reconnect_error = error
        return True

    def _await_hello(self, deadline: float | None) -> bool:
        """Wait for the daemon's handshake after a reconnect, then queue a DaemonRestarted event in every
        subscription.
        """
        if not super()._wait_for_events(lambda: self._protocol.welcome is not None, time_left_s(deadline)):
            return False
        welcome = self._protocol.welcome
        assert welcome is not None
        if welcome is not self.welcome:
            gap = DaemonRestarted(welcome.incarnation, self.welcome.incarnation, str(self._lost))
            self.welcome = welcome
            for subscription in self._subscriptions.values():
                subscription._put(gap, 0)
        return True

    def _resubscribe_all(self, deadline: float | None) -> bool:
        """Renew all subscriptions that belong to an earlier connection."""
        earlier = [ident for ident in self._subscriptions if ident < self._protocol.first_id]
        for ident in earlier:
            subscription = self._subscriptions[ident]
            while not self._resubscribe(ident, subscription):
                left_s = time_left_s(deadline)
                if left_s == 0.0:
                    return False
                self._wait(lambda: self._ready, READY_POLL_S if left_s is None else min(READY_POLL_S, left_s))
        return True

    def _resubscribe(self, ident: int, subscription: Subscription[Any]) -> bool:
        """Renew one of the application's event subscriptions after a reconnect. `ident` is its previous id.

        Return False if the daemon is busy and the caller must retry, otherwise True. If the daemon rejects the
        subscription, the application gets the error when it reads the events.
        """
        assert subscription._begin is not None
        self._ready = False
        try:
            self._round_trip(subscription._begin, subscription, self._timeout_s)
        except TotemdClientError as error:
            subscription._id = ident
            if isinstance(error, TryAgain):
                return False
            if not isinstance(error, Refused):
                raise
            subscription._refusal = error
        else:
            subscription._refusal = None
            del self._subscriptions[ident]
        return True


def _deadline(timeout_s: float | None) -> float | None:
    return None if timeout_s is None else time.monotonic() + timeout_s
