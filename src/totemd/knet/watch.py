"""Detects failures of the redundant links to other nodes. Used by knet and by encrypted udp or udpu.

A retransmitted token indicates packet loss. The monitor then pings the token's receiver on each link, and packets are
briefly sent over all links at once. If a ping goes unanswered, the links to the remaining nodes are pinged too.
"""

from collections.abc import Callable, Iterable
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.knet.link import Link, Wire
from totemd.limits import MCAST_HEADER_SIZE
from totemd.wire.heartbeat import STALLED
from totemd.wire.packets import PacketType

DOUBT_S: Final = 0.5
"""Time for which packets are sent over all links at once after the ring has lost a packet."""

SUBMISSION_RETRIES: Final = 3
"""How often a submission may be repeated before packet loss is suspected. Its timer is tighter than the token's."""

PINGS_AT_ONCE: Final = 8
"""How many links are pinged together. That saves wake-ups, but their MTU probes must not block a slow port."""

_TYPE: Final = 3
_FLAGS: Final = 4
_TOKENS: Final = (PacketType.ORF_TOKEN, PacketType.COMMIT_TOKEN)


class LinkMonitor:
    """Runs the ping timers of all of this node's links, and tests every link when the ring seems to have lost a
    packet.
    """

    def __init__(self, wire: Wire, choose: Callable[[], None]) -> None:
        """Create a link monitor that sends pings through `wire`.

        It calls `choose` whenever it starts or stops suspecting packet loss, so that the caller can switch links.
        """
        self.next_deadline = inf
        """The time at which the monitor's earliest timer is due."""
        self._wire = wire
        self._choose = choose
        self._links: list[Link] = []
        self._phase = 0.0
        self._groups = False
        self._tested: set[Link] = set()
        self._all_until = -inf
        self._last_token = b""
        self._submissions: dict[bytes, int] = {}
        """How often each submission, by its header, has been sent since the last token."""

    @property
    def misses_something(self) -> bool:
        """Whether packet loss is currently suspected, so that packets are sent over all links at once."""
        return self._all_until > -inf

    def take(self, links: Iterable[Link]) -> None:
        """Replace the set of monitored links."""
        self._links = list(links)
        self.spread(self._phase, in_groups=self._groups)
        self.plan()

    def spread(self, phase: float, *, in_groups: bool) -> None:
        """Give the regular pings a random `phase`, from 0 to 1. Hosts that boot together have similar clocks."""
        self._phase, self._groups = phase, in_groups
        groups = -(-len(self._links) // PINGS_AT_ONCE) if in_groups else 1
        for place, link in enumerate(self._links):
            link.phase = phase + place % groups / groups

    def sends(self, packet: bytes, nodeid: NodeId | None, now: float) -> None:
        """Inspect an outgoing packet for signs of packet loss, such as a retransmitted token.

        Call this before sending each packet. If loss is suspected, the monitor pings the links to the packet's
        destination: node `nodeid`, or all nodes for None.
        """
        kind = packet[_TYPE]
        if nodeid is None:
            if kind == PacketType.HEARTBEAT and packet[_FLAGS] & STALLED:
                self._suspect_loss(now, None)
        elif kind in _TOKENS:
            is_repeated, self._last_token = packet is self._last_token, packet
            self._submissions.clear()
            if is_repeated:
                self._suspect_loss(now, nodeid)
        elif kind == PacketType.SUBMISSION:
            head = packet[:MCAST_HEADER_SIZE]
            self._submissions[head] = self._submissions.get(head, 0) + 1
            if self._submissions[head] > SUBMISSION_RETRIES + 1:
                self._suspect_loss(now, nodeid)

    def _test_links(self, now: float, nodeid: NodeId | None) -> None:
        """Ping the links to a node because packet loss is suspected. If `nodeid` is None, ping all links.

        Each link is pinged only once per period of suspected loss.
        """
        # A token that is only slow is retransmitted by every member. If each then pinged all others, the pings would
        # slow the token further.
        for link in self._links:
            if nodeid in (None, link.nodeid) and link not in self._tested:
                self._tested.add(link)
                link.doubt(now, self._wire)

    def _suspect_loss(self, now: float, nodeid: NodeId | None) -> None:
        if now >= self._all_until:
            self._tested.clear()
        self._test_links(now, nodeid)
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
                was_doubted = link.doubted
                link.handle_timer(now, self._wire)
                if link.doubted and not was_doubted and self.misses_something:
                    self._test_links(now, None)
        self.plan()

    def plan(self) -> None:
        """Recompute `next_deadline`, the time at which the earliest link timer is due."""
        deadline = self._all_until if self._all_until > -inf else inf
        for link in self._links:
            if link.next_at < deadline:
                deadline = link.next_at
        self.next_deadline = deadline

    def heard(self, link: Link) -> None:
        """Update `next_deadline` after a datagram has arrived on `link`, whose timer may now be due earlier."""
        if link.next_at < self.next_deadline:
            self.next_deadline = link.next_at
