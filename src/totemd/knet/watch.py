"""All links of a node to others, looked after together; also those of a sealed ring with several networks.

What the ring sends says whether something did not arrive: then all links are used for a while, and each is asked.
"""

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.knet.link import Link, Wire
from totemd.wire.heartbeat import STALLED
from totemd.wire.packets import PacketType

DOUBT_S: Final = 0.5
"""How long after the ring has missed something all links are used."""

LOAN_POLLS: Final = 1
"""Retransmissions of a token loan that are no sign of loss. A borrower acknowledges only a duplicate, so a healthy ring
repeats a loan once whenever the borrower has nothing to send."""

_TYPE: Final = 3
_FLAGS: Final = 4
_TOKENS: Final = (PacketType.ORF_TOKEN, PacketType.COMMIT_TOKEN, PacketType.TOKEN_LOAN)


class Watch:
    """One for each node."""

    def __init__(self, wire: Wire, choose: Callable[[], None]) -> None:
        """`wire` sends for the links; `choose` is called when other links are to be used."""
        self.next_deadline = inf
        """When `handle_timer` wants to be called."""
        self._wire = wire
        self._choose = choose
        self._links: list[Link] = []
        self._all_until = -inf
        self._last_token = b""
        self._retransmits = 0
        """How often `_last_token` has been retransmitted."""

    @property
    def misses_something(self) -> bool:
        """Whether everything goes over all links just now."""
        return self._all_until > -inf

    def take(self, links: Iterable[Link]) -> None:
        """These are all there are."""
        self._links = list(links)
        self.plan()

    def sends(self, packet: bytes, nodeid: NodeId | None, now: float) -> None:
        """To be told of each packet before it leaves."""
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
        """Do what is due."""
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
        """See anew what is due next."""
        deadline = self._all_until if self._all_until > -inf else inf
        for link in self._links:
            if link.next_at < deadline:
                deadline = link.next_at
        self.next_deadline = deadline

    def heard(self, link: Link) -> None:
        """Something came on that link, which may want to be called sooner."""
        if link.next_at < self.next_deadline:
            self.next_deadline = link.next_at
