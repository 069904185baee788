"""Detects a frozen daemon from missing keepalives, without IO (protocol/, chapter "Native socket", [NAT-40])."""

from typing import Final

from totemd.client._decoding import expect_map
from totemd.client.errors import ProtocolError
from totemd.client.records import QuorumStatus, decode_current

KEEPALIVE: Final = "keepalive"
"""The name of the daemon's feature, of the argument of `track`, and of the event."""


class Liveness:
    """The quorum state of each `track` subscription on one connection, which is suspended while the daemon is silent.

    The connection stays open meanwhile, so a stall costs the client neither its groups nor any message.
    """

    def __init__(self) -> None:
        self._latest: dict[int, QuorumStatus | None] = {}
        self._suspended: set[int] = set()
        self._timeout_s: float | None = None

    @property
    def timeout_s(self) -> float | None:
        """The length of silence after which to call `suspend`; None if that would change nothing."""
        return self._timeout_s if self._latest and self._quorate() else None

    def _quorate(self) -> list[int]:
        return [ident for ident, last in self._latest.items() if last and last.quorate and ident not in self._suspended]

    def keepalive(self, ident: int, data: object) -> QuorumStatus | None:
        """Handle a keepalive for subscription `ident`. Return its quorum state if that ends a suspension."""
        timeout_s = expect_map(data, KEEPALIVE).get("timeout_s")
        if not isinstance(timeout_s, int | float) or not timeout_s > 0:
            raise ProtocolError("invalid message from the server: a keepalive needs a positive timeout_s")
        self._timeout_s = float(timeout_s)
        if ident not in self._suspended:
            return None
        self._suspended.remove(ident)
        return self._latest[ident]

    def add(self, ident: int) -> None:
        """Start following the subscription that request `ident` creates."""
        self._latest[ident] = None

    def remove(self, ident: int) -> None:
        """Forget the subscription `ident`, if it is known."""
        self._latest.pop(ident, None)
        self._suspended.discard(ident)

    def replied(self, ident: int, value: object) -> None:
        """Record the initial quorum state, if `value` is the reply to a `track` request."""
        if ident in self._latest:
            for event in decode_current(value):
                self.pushed(ident, event)

    def pushed(self, ident: int, event: object) -> None:
        """Record an event of subscription `ident`, if it is a quorum state."""
        if ident in self._latest and isinstance(event, QuorumStatus):
            self._latest[ident] = event
            self._suspended.discard(ident)

    def suspend(self) -> list[int]:
        """Record that the daemon is silent. Return the subscriptions that must be told that quorum is lost."""
        quorate = self._quorate()
        self._suspended.update(quorate)
        return quorate
