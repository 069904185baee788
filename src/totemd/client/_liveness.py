"""Lets a client detect that the daemon is frozen, by noticing that keepalives have stopped arriving.

This module does no IO. See protocol/, chapter "Native socket", [NAT-40].
"""

from typing import Final

from totemd.client._decoding import expect_map
from totemd.client.errors import ProtocolError
from totemd.client.records import QuorumStatus, decode_current

KEEPALIVE: Final = "keepalive"
"""The protocol's name for keepalives, the periodic events that show a client that the daemon is not frozen.

The same string names the event, and the `track` argument that turns keepalives on.
"""


class Liveness:
    """Reports loss of quorum to a client's quorum subscriptions (`track`) while the daemon's keepalives are missing.

    Each subscription's last real quorum state is kept, and is reported again when the daemon resumes. The connection
    stays open meanwhile, so the client stays in its process groups and loses no messages.
    """

    def __init__(self) -> None:
        self._latest: dict[int, QuorumStatus | None] = {}
        self._suspended: set[int] = set()
        self._timeout_s: float | None = None

    @property
    def timeout_s(self) -> float | None:
        """Seconds that the daemon may stay silent before the client tells its subscribers that quorum is lost.

        None if no keepalive has arrived yet, or if no subscriber currently believes that this node has quorum.
        """
        return self._timeout_s if self._latest and self._quorate() else None

    def _quorate(self) -> list[int]:
        return [ident for ident, last in self._latest.items() if last and last.quorate and ident not in self._suspended]

    def keepalive(self, ident: int, data: object) -> QuorumStatus | None:
        """Handle a keepalive from the daemon for the quorum subscription `ident`.

        Normally return None. If the subscriber was told that quorum is lost because keepalives had stopped, return the
        last real quorum state, which the caller must report again.
        """
        timeout_s = expect_map(data, KEEPALIVE).get("timeout_s")
        if not isinstance(timeout_s, int | float) or not timeout_s > 0:
            raise ProtocolError("invalid message from the server: a keepalive needs a positive timeout_s")
        self._timeout_s = float(timeout_s)
        if ident not in self._suspended:
            return None
        self._suspended.remove(ident)
        return self._latest[ident]

    def add(self, ident: int) -> None:
        """Register a new quorum subscription, to be notified if the daemon freezes. `ident` is its request id."""
        self._latest[ident] = None

    def remove(self, ident: int) -> None:
        """Unregister the quorum subscription with the id `ident`. An unknown id is ignored."""
        self._latest.pop(ident, None)
        self._suspended.discard(ident)

    def replied(self, ident: int, value: object) -> None:
        """Save the initial quorum state of a new quorum subscription.

        `value` is the daemon's reply to the request with the id `ident`. Replies to other kinds of request are ignored.
        """
        if ident in self._latest:
            for event in decode_current(value):
                self.pushed(ident, event)

    def pushed(self, ident: int, event: object) -> None:
        """If `event` reports quorum, save it as the latest state of subscription `ident`. Ignore other event types."""
        if ident in self._latest and isinstance(event, QuorumStatus):
            self._latest[ident] = event
            self._suspended.discard(ident)

    def suspend(self) -> list[int]:
        """Mark the daemon as frozen. Return the ids of the subscriptions that must now be told that quorum is lost."""
        quorate = self._quorate()
        self._suspended.update(quorate)
        return quorate
