"""Redundant networks for an encrypted ring (protocol/, chapter "Sealed datagrams", section "Several networks").

Nodes test each network with encrypted pings. Multicasts use the first network that reaches all live nodes. The token
uses the first network that reaches the token's recipient.

After a lost packet or a late ping, all traffic is sent on every network until it is clear which networks work.
Receivers recognize the duplicates by their headers.
"""

from collections.abc import Collection, Iterator
from struct import Struct
from typing import Final

from totemd.config.model import Configuration, LinkMode
from totemd.ids import NodeId
from totemd.knet.choice import choose_links
from totemd.knet.link import Link, LinkCounts
from totemd.knet.watch import LinkMonitor
from totemd.node.context import NodeContext
from totemd.node.effects import SendNow
from totemd.node.links.link_messages import LinkChanged, down_warnings, link_map, report_link_change
from totemd.node.nodelist.report import RingWarning
from totemd.seal.datagram import HEADER_SIZE
from totemd.seal.messages import Body
from totemd.seal.seal import Seal

PING: Final = 0x50
"""The type byte of a ping that tests one of the redundant networks."""
PONG: Final = 0x51
"""The type byte of the reply to a ping that tests one of the redundant networks."""
_BODY: Final = Struct("<BBd")

# Up to twice as many are kept, because old headers are discarded in batches.
COPIES_MAX: Final = 4096
"""Number of recent datagram headers to remember for detecting duplicates from redundant networks."""


class MulticastTarget:
    """The multicast address, port and traffic counters of one of the ring's redundant networks."""

    def __init__(self, number: int, target: tuple[str, int]) -> None:
        self.number = number
        self.target = target
        self.counts = LinkCounts()


class Networks:
    """Monitors a node's redundant networks and selects those to send on. Does nothing if there is only one network."""

    def __init__(self, context: NodeContext, record_change: LinkChanged, seal: Seal) -> None:
        self._context = context
        self._record_change = record_change
        self._seal = seal
        self._links: dict[NodeId, dict[int, Link]] = {}
        self._own_addresses: dict[int, str] = {}
        self._unicast_links: dict[NodeId, list[Link]] = {}
        self._to_all: dict[int, MulticastTarget] = {}
        self.ways_to_all: list[MulticastTarget] | list[Link] = []
        """The destinations of a packet that is meant for all nodes.

        With udp, one multicast address for each network in use. With udpu, the links in use to each node.
        """
        self.several = False
        self._by_unicast: Collection[NodeId] = ()
        self._watch = LinkMonitor(self, self._choose)
        self._now = context.now
        """The time at which the last datagram was read."""
        self._opened: set[bytes] = set()
        self._opened_before: set[bytes] = set()
        self.copies = 0
        self.configure(self._context.configuration)

    def configure(self, configuration: Configuration) -> None:
        """Apply the configured networks and node addresses."""
        transport, now = configuration.transport, self._context.now
        settings = {link.number: link for link in transport.links}
        self.several = len(settings) > 1
        group = transport.mcast_address
        self._to_all = {}
        if group is not None:
            self._to_all = {number: MulticastTarget(number, (group, link.port)) for number, link in settings.items()}
        before, self._own_addresses = self._own_addresses, configuration.local.bind_addresses
        links: dict[NodeId, dict[int, Link]] = {}
        for node in configuration.nodes:
            if node.nodeid == self._context.nodeid or not self.several:
                continue
            known = self._links.get(node.nodeid, {})
            links[node.nodeid] = {}
            for number, address in node.links or ((0, node.address),):
                link = known.get(number)
                if link is None or link.address != address or before.get(number) != self._own_addresses.get(number):
                    link = Link(node.nodeid, number, address, settings[number], now)
                link.configure(settings[number], now, self)
                links[node.nodeid][number] = link
        self._links = links
        self._choose()
        self._watch.take(link for to_one in links.values() for link in to_one.values())

    def spread_pings(self, phase: float) -> None:
        """Shift this node's regular pings by the random share `phase` of their interval."""
        # One multicast ping serves all links of a network.
        self._watch.spread(phase, in_groups=False)

    # Datagrams

    def is_copy(self, data: bytes, now: float) -> bool:
        """Return whether a datagram duplicates a recently accepted one, as happens with redundant networks."""
        self._now = now
        header = data[:HEADER_SIZE]
        if header in self._opened or header in self._opened_before:
            self.copies += 1
            return True
        return False

    def opened(self, data: bytes) -> None:
        """Remember a successfully decrypted ("opened") datagram, so that `is_copy` recognizes its duplicates."""
        if len(self._opened) >= COPIES_MAX:
            self._opened, self._opened_before = set(), self._opened
        self._opened.add(data[:HEADER_SIZE])

    def sends(self, packet: bytes, nodeid: NodeId | None, now: float) -> None:
        """Inspect an outgoing packet for signs that the ring is losing packets. Call this for every packet.

        A retransmitted token is one such sign. Traffic then goes over all redundant networks for a while.
        """
        self._watch.sends(packet, nodeid, now)

    def ways(self, nodeid: NodeId) -> list[Link]:
        """Return the links currently used for unicasts to a node."""
        return self._unicast_links.get(nodeid, [])

    def targets(self, number: int) -> list[tuple[str, int]]:
        """Return the destinations of a multicast on network `number`."""
        if number in self._to_all:
            return [self._to_all[number].target]
        return [links[number].target for links in self._links.values() if number in links]

    def ping_by_unicast(self, nodes: Collection[NodeId]) -> None:
        """Set the nodes that multicast does not reach on any network."""
        if nodes != self._by_unicast:
            self._by_unicast = nodes
            self._choose()

    def say(self, nodeid: NodeId | None, data: bytes) -> None:
        """Send a datagram over all redundant networks. It goes to node `nodeid`, or to all nodes if that is None."""
        if nodeid is None:
            for settings in self._context.configuration.transport.links:
                self._context.emit(SendNow(None, data, settings.number))
            return
        for link in self._links.get(nodeid, {}).values():
            self._context.emit(SendNow(link.address, data, link.number))

    # Timers

    @property
    def next_deadline(self) -> float:
        """The time at which the next link ping or timeout is due."""
        return self._watch.next_deadline

    def handle_timer(self, now: float) -> None:
        """Run expired timers."""
        self._watch.handle_timer(now)

    def _choose(self) -> None:
        doubts = self._watch.misses_something
        mode = LinkMode.ACTIVE if doubts else LinkMode.PASSIVE
        self._unicast_links = {nodeid: choose_links(links.values(), mode) for nodeid, links in self._links.items()}
        if not self._to_all:
            self.ways_to_all = [link for ways in self._unicast_links.values() for link in ways]
            return
        here = [links.values() for links in self._links.values() if any(link.up for link in links.values())]
        common = [
            number
            for number in self._to_all
            if all(any(link.number == number and link.up and not link.doubted for link in links) for links in here)
        ]
        # While pings go by unicast, a network that is up may still drop multicast.
        chosen = common[:1] if here and common and not doubts and not self._by_unicast else self._to_all
        self.ways_to_all = [self._to_all[number] for number in chosen]

    # Pings

    def hear(self, nodeid: NodeId, body: bytes) -> bool:
        """If `body` is a link ping or its reply, handle it and return True. Otherwise return False."""
        if len(body) < _BODY.size or body[0] not in (PING, PONG):
            return False
        kind, number, clock = _BODY.unpack_from(body)
        link = self._links.get(nodeid, {}).get(number)
        if link is not None:
            now = self._now
            if kind == PING:
                self._send_control(link, _BODY.pack(PONG, number, clock))
                link.pinged(now, self)
            else:
                link.ponged(clock, now, self)
            self._watch.heard(link)
        return True

    def ping(self, link: Link, now: float) -> None:
        """Send a ping to test a link. On a multicast network the ping goes to all nodes, so that multicast is tested as
        well."""
        number, body = link.number, _BODY.pack(PING, link.number, now)
        if number not in self._to_all:
            self._send_control(link, body)
            return
        for links in self._links.values():
            if number in links and links[number] is not link:
                links[number].was_asked(now)
        self._seal.send_message(None, Body(body), self._seal.sending_key())
        _, datagram = self._seal.outbox.pop()
        self._context.emit(SendNow(None, datagram, number))
        for nodeid in self._by_unicast:
            if number in self._links.get(nodeid, {}):
                self._send_control(self._links[nodeid][number], body)

    def probe(self, link: Link, size: int) -> None:
        """Do nothing. udp and udpu need no path MTU probes, because they rely on IP fragmentation."""

    def changed(self, link: Link) -> None:
        self._choose()
        report_link_change(self._context, self._record_change, "LINK", link, self._links[link.nodeid].values())

    def _send_control(self, link: Link, body: bytes) -> None:
        # Without a session the peer could not decrypt the message.
        if self._seal.send_control(link.nodeid, body):
            _, datagram = self._seal.outbox.pop()
            self._context.emit(SendNow(link.address, datagram, link.number))

    # Status reporting

    def cannot_send(self, number: int, address: str, reason: str) -> None:
        """Record why sending to `address` failed on link `number`. A multicast failure is recorded for every node."""
        to_all = number in self._to_all and address == self._to_all[number].target[0]
        for links in self._links.values():
            link = links.get(number)
            if link is not None and (to_all or link.address == address):
                link.reason = reason

    def cannot_open(self, number: int, reason: str) -> None:
        """Record that the socket for network `number` could not be opened."""
        for links in self._links.values():
            if number in links:
                links[number].reason = links[number].obstacle = reason

    def report(self, nodeid: NodeId) -> list[dict[str, object]]:
        """Return the status of each link to node `nodeid`. For the local node, return each link's local address."""
        if nodeid == self._context.nodeid:
            return [link_map(number, address) for number, address in self._context.configuration.local.links]
        now = self._context.now
        return [{**link_map(link.number, link.address, link, now), "mtu_bytes": None} for link in self.links_to(nodeid)]

    def reaches(self, nodeid: NodeId, link_numbers: Collection[int]) -> bool:
        """Return whether node `nodeid` is reachable over at least one of the links in `link_numbers`."""
        return any(link["up"] for link in self.report(nodeid) if link["number"] in link_numbers)

    def links_to(self, nodeid: NodeId) -> Collection[Link]:
        """Return the links to a node."""
        return self._links.get(nodeid, {}).values()

    def warnings(self) -> Iterator[RingWarning]:
        """Return warnings for links that are down while another link to the same node is up."""
        return down_warnings(self._context.nodeid, [links.values() for links in self._links.values()])
