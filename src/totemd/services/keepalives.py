"""Periodic events by which local clients notice a frozen daemon (protocol/, chapter "Native socket", [NAT-40])."""

from collections.abc import Callable
from math import inf
from typing import Final

from totemd.record import record
from totemd.services.base import Host, Listener

INTERVAL_S: Final = 1.0
TOLERANCE_MIN_S: Final = 2.0
"""The minimum seconds that clients wait for an overdue keepalive before they regard the daemon as frozen.

The ring's failure timeout is used instead if it is longer.
"""


@record
class Keepalive:
    """An event that tells a client to regard the daemon as frozen if nothing more arrives for `timeout_s`."""

    timeout_s: float


class Keepalives:
    """Sends periodic keepalives to subscribed clients. The timer runs only while there are subscribers."""

    def __init__(self, host: Host, failure_timeout_s: Callable[[], float]) -> None:
        self._host = host
        self._failure_timeout_s = failure_timeout_s
        self._listeners: dict[Listener, None] = {}
        self._paused_until = -inf

    def subscribe(self, listener: Listener) -> None:
        """Send `listener` a keepalive now, and then periodically."""
        if not self._listeners:
            self._host.set_timer("keepalive", INTERVAL_S, self._send)
        self._listeners[listener] = None
        listener.push(self._keepalive())

    def unsubscribe(self, listener: Listener) -> None:
        """Stop sending keepalives to `listener`, if it is subscribed."""
        self._listeners.pop(listener, None)

    def pause_announced(self, seconds: float) -> None:
        """Tell the local clients that receive keepalives not to treat this daemon as frozen for the next `seconds`."""
        self._paused_until = self._host.now + seconds
        self._send()

    def _keepalive(self) -> Keepalive:
        pause_s = max(self._paused_until - self._host.now, 0.0)
        return Keepalive(INTERVAL_S + max(self._failure_timeout_s(), TOLERANCE_MIN_S) + pause_s)

    def _send(self) -> None:
        if self._listeners:
            self._host.set_timer("keepalive", INTERVAL_S, self._send)
        keepalive = self._keepalive()
        for listener in self._listeners:
            listener.push(keepalive)
