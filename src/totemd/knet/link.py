"""Tracks the state, latency and path MTU of one link to one node (protocol/, chapter "knet", sections "Links" and
"Sizes").

A link decides when to send pings and MTU probes, and leaves the sending to its transport.
"""

from collections.abc import Sequence
from math import inf
from typing import Final, Protocol

from totemd.config.model import LinkSettings
from totemd.ids import NodeId
from totemd.limits import IP_UDP_HEADERS
from totemd.measures import Latencies, Losses

DOWN_PING_MAX_S: Final = 3.0
"""The longest interval between pings on a link that is down, so that a long token timeout does not delay a return."""
QUICK_S: Final = 0.2
"""The shortened ping interval that is used while a link is coming up or has just missed a ping reply."""
# Counted from startup, or from the peer's last ping or reply.
QUICK_FOR_S: Final = 5.0
"""How long a link that is down is pinged more often than usual, so that it comes up quickly."""

# An allowance for the link's latency is added.
DOUBT_S: Final = 0.1
"""Seconds after which an unanswered ping makes a low-latency link suspect, so that traffic prefers other links."""
DOUBT_LATENCIES: Final = 4
"""The multiple of a link's measured latency that is added to the timeouts for pings and MTU probes."""

# The key says whether the link uses IPv6.
MTU_MIN: Final = {False: 576, True: 1280}
"""The path MTU in bytes that every IPv4 or IPv6 network supports, including all headers."""
MTU_MAX: Final = 65535
"""The largest path MTU in bytes that a link may use, including all headers."""
MTU_USUAL: Final = 1500
# An allowance for the link's latency is added. A lost probe may have been too large.
PROBE_S: Final = 0.15
"""Seconds after which an unanswered MTU probe counts as lost, on a link with negligible latency."""
PROBE_TRIES: Final = 2
MTU_PRECISION_BYTES: Final = 8
"""Path MTU discovery stops when it has narrowed the MTU down to this many bytes."""

NO_ANSWER: Final = "the other end does not answer"


class Wire(Protocol):
    """The callbacks through which a link sends pings and MTU probes, and reports changes of its state."""

    def ping(self, link: Link, now: float) -> None:
        """Send a ping over the link."""

    def probe(self, link: Link, size: int) -> None:
        """Send an MTU probe of `size` bytes, including all headers."""

    def changed(self, link: Link) -> None:
        """Notify the transport that a link went up or down, started or stopped missing ping replies, or changed its
        MTU.
        """


class Link:
    """The state of one network link to one other node: whether it is up, its latency and its path MTU."""

    def __init__(self, nodeid: NodeId, number: int, address: str, settings: LinkSettings, now: float) -> None:
        self.nodeid = nodeid
        self.number = number
        self.address = address
        self.target = (address, settings.port)
        self.settings = settings
        self.headers_bytes = IP_UDP_HEADERS[":" in address]
        self.up = False
        self.doubted = False
        """Whether the link is suspect because a ping was not answered in time. It may still be up."""
        self.mtu_bytes = self._mtu_min = MTU_MIN[":" in address]
        self.carried_bytes = self.mtu_bytes
        """The path MTU that the link had before it went down. `mtu_bytes` is reset at that point."""
        self._lost_mtu = (0, -inf)
        """The (size, time) of the latest failed MTU probe of a size that used to get through."""
        self._confirmed_limit = 0
        """The size of a second, smaller failed probe that confirms a drop in the path MTU; 0 if there is none."""
        self.counts = LinkCounts()
        self.latency_s = 0.0
        self.latencies = Latencies()
        self.losses = Losses()
        self.pongs = 0
        """Number of consecutive ping replies received on this link. The link comes up when it exceeds
        knet_pong_count.
        """
        # The peer considers the link up after enough replies, so this count indicates the peer's view of the link.
        self.answered = 0
        """Number of consecutive pings from the peer that this node has answered."""
        self.reason = NO_ANSWER
        """The reason why the link is down, as of the last ping."""
        self.obstacle: str | None = None
        """A persistent reason why the link cannot work, such as this host having no socket for it."""
        self.is_told = False
        """Whether the operator has been told that the link is up, and has not been told since that it is down."""
        self.phase = 0.0
        """Where in each interval the regular ping is sent, from 0 to 1."""
        self.next_at = now
        self._created_at = now
        self.heard_at = now
        """When a packet last arrived from the peer on this link."""
        self._pinged_at = -inf
        self._ponged_at = -inf
        self._interface_mtu = MTU_USUAL
        self._probe = 0
        self._verified = 0
        self._probe_tries = 0
        self._probe_until = inf
        self._too_large = 0
        self._search_at = inf

    @property
    def works_both_ways(self) -> bool:
        """Whether the link is up and, as far as this node can tell, the peer also considers it up."""
        return self.up and self.answered > self.settings.pong_count

    @property
    def was_heard(self) -> bool:
        """Whether anything has ever been received from the peer over this link."""
        return self.heard_at > self._created_at or self.answered > 0

    def configure(self, settings: LinkSettings, now: float, wire: Wire) -> None:
        """Apply new timeouts, priority and MTU settings."""
        before, self.settings = self.settings, settings
        self.target = (self.address, settings.port)
        if self.up and settings.mtu_bytes != before.mtu_bytes:
            self._start_mtu_discovery(now, wire)
        else:
            # The next search was planned with the old interval.
            self._search_at += settings.mtu_interval_s - before.mtu_interval_s
        self._reschedule()

    def handle_timer(self, now: float, wire: Wire) -> None:
        """Send the pings and MTU probes that are due, handle their timeouts, and schedule the link's next timer."""
        settings = self.settings
        self._compensate_stall(now)
        waiting = self._pinged_at > self._ponged_at
        if self.up and now - self._ponged_at > settings.ping_timeout_s + 2 * self.latency_s:
            self._go_down(wire)
        if waiting and self.up and not self.doubted and now >= self._pinged_at + self._suspect_after_s - 1e-6:
            self.doubted = True
            self.counts.missed += 1
            wire.changed(self)
        if now >= self._ping_at - 1e-6:
            if waiting and self.up and now >= self._pinged_at + self.latency_s:
                self.losses.add(lost=True)
            self._ping(now, wire)
            sent_bytes = self.counts.sent_bytes["data"]
            if self.up and now >= self._search_at:
                self._start_mtu_discovery(now, wire)
            elif self.up and not self._probe and not 0 <= sent_bytes - self._verified < self.mtu_bytes // 2:
                # Verify that the path MTU still holds, if the data since the last probe is worth another.
                self._verified = sent_bytes
                self._send_probe(self.mtu_bytes, now, wire)
        if now >= self._probe_until:
            self._unanswered(now, wire)
        self._reschedule()

    def _compensate_stall(self, now: float) -> None:
        """Extend the link's ping timeout by the time for which the local daemon was stalled."""
        # The stall is not the peer's fault. It is measured by how overdue the timer is, so this must run before a sent
        # ping is recorded, which reschedules the timer.
        late_s = now - self.next_at
        if late_s > DOUBT_S:
            self._ponged_at = min(self._ponged_at + late_s, now)
            self.next_at = now

    def doubt(self, now: float, wire: Wire) -> None:
        """Ping the peer now, because Totem has lost a packet. Do nothing if the link is down or a pong is awaited."""
        self._compensate_stall(now)
        if self.up and self._pinged_at <= self._ponged_at:
            self._ping(now, wire)
            self._reschedule()

    def was_asked(self, now: float) -> None:
        """Record that a multicast ping was sent to all peers, and start waiting for this peer's reply."""
        self._compensate_stall(now)
        if not self.up or self._pinged_at <= self._ponged_at:
            self._note_ping(now)
            self._reschedule()

    def _ping(self, now: float, wire: Wire) -> None:
        self._note_ping(now)
        wire.ping(self, now)

    def _note_ping(self, now: float) -> None:
        self._pinged_at = now
        # If sending the ping fails, the sender overwrites this reason.
        self.reason = self.obstacle or NO_ANSWER

    def pinged(self, now: float, wire: Wire, *, begins: bool = False) -> None:
        """Record a ping from the peer, and ping back early if the link is down or the peer has just started.

        `begins` is true if the peer has just started and has sent no data yet.
        """
        # A peer that has just started is pinged back at once.
        if now - self.heard_at > 2 * self.settings.ping_timeout_s:
            self.answered = 0
        self.answered += 1
        self.heard_at = now
        asks = not self.up or (begins and self._pinged_at <= self._ponged_at)
        if asks and now >= self._pinged_at + QUICK_S / 2:
            # The peer is up, perhaps again. Its pings may arrive slightly less than QUICK_S apart.
            self._ping(now, wire)
        self._reschedule()

    def ponged(self, sent_at: float, now: float, wire: Wire) -> None:
        """Handle the peer's reply to the ping that was sent at `sent_at`."""
        latency_s = now - sent_at
        if not -1e-6 <= latency_s <= self.settings.ping_timeout_s:
            return
        latency_s = max(latency_s, 0.0)
        if not self.up and now - self._ponged_at > self.settings.ping_timeout_s:
            self.pongs = 0
        self.heard_at = self._ponged_at = now
        self.reason, self.obstacle = NO_ANSWER, None
        self.latencies.add(latency_s, self.settings.precision)
        self.losses.add(lost=False)
        self.latency_s = self.latencies.average_s
        if self.doubted:
            self.doubted = False
            wire.changed(self)
        self.pongs += 1
        if not self.up and self.pongs > self.settings.pong_count:
            self.up = True
            # Discard the first samples, which include the wait for a daemon that was still starting.
            self.latencies, self.losses = Latencies(), Losses()
            self.counts.ups += 1
            self._start_mtu_discovery(now, wire)
            wire.changed(self)
        self._reschedule()

    def _go_down(self, wire: Wire) -> None:
        self.up = self.doubted = False
        self.pongs = self.answered = 0
        self._probe, self._probe_until, self._search_at = 0, inf, inf
        self.carried_bytes, self.mtu_bytes = self.mtu_bytes, self._mtu_min
        self.counts.downs += 1
        self._lost_mtu = (0, -inf)
        wire.changed(self)

    @property
    def _suspect_after_s(self) -> float:
        return min(DOUBT_S + DOUBT_LATENCIES * self.latency_s, self.settings.ping_timeout_s)

    @property
    def _ping_at(self) -> float:
        """The time at which the next regular ping is due."""
        # One lost ping must not take a link down, whatever is configured.
        every_s = min(self.settings.ping_interval_s, self.settings.ping_timeout_s / 2)
        begins = not self.works_both_ways and self._pinged_at < self._created_at + QUICK_FOR_S
        if self.doubted or begins or (not self.up and self._pinged_at < self.heard_at + QUICK_FOR_S):
            every_s = min(QUICK_S, every_s)
        elif not self.up:
            every_s = min(DOWN_PING_MAX_S, every_s)
        elif self.up and self._pinged_at <= self._ponged_at:
            # Follow a fixed grid. Nodes that had a common reason to ping would otherwise stay in step, and all their
            # pings would arrive in one burst.
            offset_s = self.phase * every_s
            return ((self._pinged_at - offset_s + 1e-3) // every_s + 1) * every_s + offset_s
        return self._pinged_at + every_s

    def _reschedule(self) -> None:
        at = min(self._ping_at, self._probe_until)
        if self.up:
            at = min(at, self._ponged_at + self.settings.ping_timeout_s + 2 * self.latency_s + 1e-3)
            if self._pinged_at > self._ponged_at and not self.doubted:
                at = min(at, self._pinged_at + self._suspect_after_s)
        self.next_at = at

    # Path MTU discovery

    def interface_carries(self, mtu_bytes: int, now: float, wire: Wire) -> None:
        """Record the local interface's MTU, and restart path MTU discovery if it has changed.

        There is no discovery if the link is down or has a configured MTU.
        """
        before, self._interface_mtu = self._interface_mtu, min(mtu_bytes, MTU_MAX)
        if before != self._interface_mtu and self.up and not self.settings.mtu_bytes:
            self._start_mtu_discovery(now, wire)
            self._reschedule()

    def probe_answered(self, size: int, now: float, wire: Wire) -> None:
        """Record that an MTU probe of `size` bytes got through."""
        if not size or size != self._probe:
            return
        self._probe, self._probe_until = 0, inf
        if size != self.mtu_bytes:
            self.mtu_bytes = size
            wire.changed(self)
        if self._too_large - size > MTU_PRECISION_BYTES:
            self._send_probe((self._too_large + size) // 2, now, wire)
        self._reschedule()

    def mtu_has_shrunk(self, since: float) -> bool:
        """Return whether the link's path MTU has dropped after the time `since`, as confirmed by path MTU discovery."""
        return self._lost_mtu[1] > since and self.mtu_bytes < self._confirmed_limit

    def _start_mtu_discovery(self, now: float, wire: Wire) -> None:
        """Restart path MTU discovery."""
        self._search_at = now + self.settings.mtu_interval_s
        if self.settings.mtu_bytes:
            self._search_at = inf
            if self.mtu_bytes != self.settings.mtu_bytes:
                self.mtu_bytes = self.settings.mtu_bytes
                wire.changed(self)
            return
        self._too_large = 0
        if self.mtu_bytes > self._interface_mtu:
            self.mtu_bytes = self._interface_mtu
            wire.changed(self)
        self._send_probe(self._interface_mtu, now, wire)

    def _send_probe(self, size: int, now: float, wire: Wire) -> None:
        if self.settings.mtu_bytes:
            return
        if size != self._probe:
            self._probe_tries = 0
        self._probe = size
        self._probe_tries += 1
        self._probe_until = now + PROBE_S + DOUBT_LATENCIES * self.latency_s
        wire.probe(self, size)

    def _unanswered(self, now: float, wire: Wire) -> None:
        """Handle the timeout of an MTU probe by retrying it or probing a smaller size.

        A size counts as too large if its probes keep getting lost while pings get through.
        """
        size, self._probe_until = self._probe, inf
        if not self.up or self.doubted:
            # Pings are not getting through either, so the loss says nothing about the size.
            self._probe = 0
            return
        if self._probe_tries < PROBE_TRIES:
            self._send_probe(size, now, wire)
            return
        self._probe, self._too_large = 0, size
        if size < self._lost_mtu[0]:
            self._confirmed_limit = size
        if size <= self.mtu_bytes:
            self._lost_mtu, self._confirmed_limit = (size, now), 0
            self.mtu_bytes = self._mtu_min
            wire.changed(self)
        if size - self.mtu_bytes > MTU_PRECISION_BYTES:
            self._send_probe((size + self.mtu_bytes) // 2, now, wire)


KINDS: Final = ("data", "ping", "pong", "pmtu")


class LinkCounts:
    """A link's counters: traffic by kind, send errors, missed pings, and transitions up and down."""

    __slots__ = ("downs", "errors", "missed", "received", "received_bytes", "sent", "sent_bytes", "ups")

    def __init__(self) -> None:
        self.ups = self.downs = self.missed = self.errors = 0
        self.sent: dict[str, int] = dict.fromkeys(KINDS, 0)
        self.sent_bytes: dict[str, int] = dict.fromkeys(KINDS, 0)
        self.received: dict[str, int] = dict.fromkeys(KINDS, 0)
        self.received_bytes: dict[str, int] = dict.fromkeys(KINDS, 0)

    def add_data(self, datagrams: Sequence[bytes]) -> None:
        """Add `datagrams` to the link's counters of sent data packets and bytes."""
        self.count_data(len(datagrams), sum(map(len, datagrams)))

    def count_data(self, packets: int, size_bytes: int) -> None:
        """Count sent data packets, given their number and total size."""
        self.sent["data"] += packets
        self.sent_bytes["data"] += size_bytes
