"""Monitoring of all of a node's links, for knet and for encrypted rings with several links.

The ring's own retransmissions reveal packet loss. All links are then pinged, and all are used for a while.
"""

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.knet.link import Link, Wire
from totemd.wire.heartbeat import STALLED
from totemd.wire.packets import PacketType

DOUBT_S: Final = 0.5
"""Time for which packets are sent over all links at once after the ring has lost a packet."""

LOAN_POLLS: Final = 1
"""Number of retransmissions of a lent token (one sent directly to a node) that do not indicate packet loss.

The receiver acknowledges only a duplicate, so a healthy ring repeats the token once whenever the receiver has nothing
to send.
"""

_TYPE: Final = 3
_FLAGS: Final = 4
_TOKENS: Final = (PacketType.ORF_TOKEN, PacketType.COMMIT_TOKEN, PacketType.TOKEN_LOAN)


class LinkMonitor:
    """The monitor for all links of this node."""

    def __init__(self, wire: Wire, choose: Callable[[], None]) -> None:
        """Create a monitor whose links send through `wire`. `choose` is called when links must be selected again."""
        self.next_deadline = inf
        """The time at which `handle_timer` is due."""
        self._wire = wire
        self._choose = choose
        self._links: list[Link] = []
        self._all_until = -inf
        self._last_token = b""
        self._retransmits = 0
        """How often `_last_token` has been retransmitted."""

    @property
    def misses_something(self) -> bool:
        """Whether all links are currently in use because of suspected loss."""
        return self._all_until > -inf

    def take(self, links: Iterable[Link]) -> None:
        """Replace the set of monitored links."""
        self._links = list(links)
        self.plan()

    def sends(self, packet: bytes, nodeid: NodeId | None, now: float) -> None:
        """Inspect an outgoing packet for signs of loss. Call this before sending each packet."""
        kind = packet[_TYPE]
        if nodeid is None:
            if kind == PacketType.HEARTBEAT and packet[_FLAGS] & STALLED:
                self._doubt(now)
        elif kind in _TOKENS:
            self._retransmits = self._retransmits + 1 if packet is self._last_token else 0
            self._last_token = packet
            if self._retransmits > (LOAN_POLLS if kind == PacketType.TOKEN_LOAN else 0):
                self._doubt(now)

    def _doubt(self, now: float) -> None:
        if now >= self._all_until:
            for link in self._links:
                link.doubt(now, self._wire)
        before, self._all_until = self._all_until, now + DOUBT_S
        if before == -inf:
            self._choose()
        self.plan()

    def handle_timer(self, now: float) -> None:
        """Run the link timers that are due."""
        if now < self.next_deadline:
            return
        if now >= self._all_until > -inf:
            self._all_until = -inf
            self._choose()
        for link in self._links:
            if link.next_at <= now + 1e-6:
                link.handle_timer(now, self._wire)
        self.plan()

    def plan(self) -> None:
        """Recompute `next_deadline`, the time at which the earliest link timer is due."""
        deadline = self._all_until if self._all_until > -inf else inf
        for link in self._links:
            if link.next_at < deadline:
                deadline = link.next_at
        self.next_deadline = deadline

    def heard(self, link: Link) -> None:
        """Update `next_deadline` after a datagram on `link`, whose timer may now be due sooner."""
        if link.next_at < self.next_deadline:
            self.next_deadline = link.next_at
