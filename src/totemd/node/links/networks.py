"""Several networks for a sealed ring (protocol/, chapter "Sealed datagrams", section "Several networks").

Nodes ping each other on each network under the seal. What is for all goes over the first network on which all who are
there can be reached, a token over the first that its receiver has; as soon as the ring misses something, or a ping is
late, everything goes over all networks until it is known which of them works. Copies are recognized by their headers.
"""

from collections.abc import Collection, Iterator
from struct import Struct
from typing import TYPE_CHECKING, Final

from totemd.config.model import Configuration, LinkMode
from totemd.ids import NodeId
from totemd.knet.choice import choose_ways
from totemd.knet.link import Link, LinkCounts
from totemd.knet.watch import Watch
from totemd.node.effects import SendNow
from totemd.node.links.link_messages import down_warnings, link_map, tell_change
from totemd.node.nodelist.report import RingWarning
from totemd.seal.datagram import HEADER_SIZE
from totemd.seal.messages import Body
from totemd.seal.seal import Seal

if TYPE_CHECKING:
    from totemd.node.node import Node

PING: Final = 0x50
PONG: Final = 0x51
"""How bodies between two seals begin that are about their networks."""
_BODY: Final = Struct("<BBd")

COPIES_MAX: Final = 4096
"""Headers that are remembered; then those before are forgotten."""


class ToAll:
    """Where multicasts of one network go."""

    def __init__(self, number: int, target: tuple[str, int]) -> None:
        self.number = number
        self.target = target
        self.counts = LinkCounts()


class Networks:
    """Of one node; with a single network it does nothing."""

    def __init__(self, node: "Node", seal: Seal) -> None:
        self._node = node
        self._seal = seal
        self._links: dict[NodeId, dict[int, Link]] = {}
        self._ways: dict[NodeId, list[Link]] = {}
        self._to_all: dict[int, ToAll] = {}
        self.ways_to_all: list[ToAll] | list[Link] = []
        """Where what is for all goes now."""
        self.several = False
        self._watch = Watch(self, self._choose)
        self._now = node.now
        """When a datagram was read last."""
        self._opened: set[bytes] = set()
        self._opened_before: set[bytes] = set()
        self.copies = 0
        self.configure(self._node.configuration)

    def configure(self, configuration: Configuration) -> None:
        """Take the networks and the addresses of the nodes on them."""
        transport, now = configuration.transport, self._node.now
        settings = {link.number: link for link in transport.links}
        self.several = len(settings) > 1
        group = transport.mcast_address
        self._to_all = {}
        if group is not None:
            self._to_all = {number: ToAll(number, (group, link.port)) for number, link in settings.items()}
        links: dict[NodeId, dict[int, Link]] = {}
        for node in configuration.nodes:
            if node.nodeid == self._node.nodeid or not self.several:
                continue
            known = self._links.get(node.nodeid, {})
            links[node.nodeid] = {}
            for number, address in node.links or ((0, node.address),):
                link = known.get(number)
                if link is None or link.address != address:
                    link = Link(node.nodeid, number, address, settings[number], now)
                link.configure(settings[number], now, self)
                links[node.nodeid][number] = link
        self._links = links
        self._choose()
        self._watch.take(link for to_one in links.values() for link in to_one.values())

    # Datagrams

    def is_copy(self, data: bytes, now: float) -> bool:
        """Whether the same was opened when it came over another network."""
        self._now = now
        header = data[:HEADER_SIZE]
        if header in self._opened or header in self._opened_before:
            self.copies += 1
            return True
        return False

    def opened(self, data: bytes) -> None:
        """It was what it seemed to be."""
        if len(self._opened) >= COPIES_MAX:
            self._opened, self._opened_before = set(), self._opened
        self._opened.add(data[:HEADER_SIZE])

    def sends(self, packet: bytes, nodeid: NodeId | None, now: float) -> None:
        """To be told of each packet before it leaves."""
        self._watch.sends(packet, nodeid, now)

    def ways(self, nodeid: NodeId) -> list[Link]:
        """The networks over which a node gets what is for it now."""
        return self._ways.get(nodeid, [])

    def targets(self, number: int) -> list[tuple[str, int]]:
        """Where what is for all goes on that network."""
        if number in self._to_all:
            return [self._to_all[number].target]
        return [links[number].target for links in self._links.values() if number in links]

    def say(self, nodeid: NodeId | None, data: bytes) -> None:
        """Send a datagram of the seal's own over all networks."""
        if nodeid is None:
            for settings in self._node.configuration.transport.links:
                self._node.emit(SendNow(None, data, settings.number))
            return
        for link in self._links.get(nodeid, {}).values():
            self._node.emit(SendNow(link.address, data, link.number))

    # Time

    @property
    def next_deadline(self) -> float:
        """When `handle_timer` wants to be called."""
        return self._watch.next_deadline

    def handle_timer(self, now: float) -> None:
        """Do what is due."""
        self._watch.handle_timer(now)

    def _choose(self) -> None:
        doubts = self._watch.misses_something
        mode = LinkMode.ACTIVE if doubts else LinkMode.PASSIVE
        self._ways = {nodeid: choose_ways(links.values(), mode) for nodeid, links in self._links.items()}
        if not self._to_all:
            self.ways_to_all = [link for ways in self._ways.values() for link in ways]
            return
        here = [links.values() for links in self._links.values() if any(link.up for link in links.values())]
        common = [
            number
            for number in self._to_all
            if all(any(link.number == number and link.up and not link.doubted for link in links) for links in here)
        ]
        chosen = common[:1] if here and common and not doubts else self._to_all
        self.ways_to_all = [self._to_all[number] for number in chosen]

    # Pings

    def hear(self, nodeid: NodeId, body: bytes) -> bool:
        """Whether a body from another seal was about its networks."""
        if len(body) < _BODY.size or body[0] not in (PING, PONG):
            return False
        kind, number, clock = _BODY.unpack_from(body)
        link = self._links.get(nodeid, {}).get(number)
        if link is not None:
            now = self._now
            if kind == PING:
                self._say(link, _BODY.pack(PONG, number, clock))
                link.pinged(now, self)
            else:
                link.ponged(clock, now, self)
            self._watch.heard(link)
        return True

    def ping(self, link: Link, now: float) -> None:
        """Ask one node; where there is multicast all of them, for that has to get through as well."""
        number, question = link.number, _BODY.pack(PING, link.number, now)
        if number not in self._to_all:
            self._say(link, question)
            return
        for links in self._links.values():
            if number in links and links[number] is not link:
                links[number].was_asked(now)
        self._seal.send_message(None, Body(question), self._seal.sending_key())
        _, datagram = self._seal.outbox.pop()
        self._node.emit(SendNow(None, datagram, number))

    def probe(self, link: Link, size: int) -> None:
        """Larger datagrams than a network carries go in fragments."""

    def changed(self, link: Link) -> None:
        self._choose()
        tell_change(self._node, "LINK", link, self._links[link.nodeid].values())

    def _say(self, link: Link, body: bytes) -> None:
        # Without a session nobody there could open it.
        if self._seal.send_control(link.nodeid, body):
            _, datagram = self._seal.outbox.pop()
            self._node.emit(SendNow(link.address, datagram, link.number))

    # What people are told

    def cannot_send(self, number: int, address: str, reason: str) -> None:
        """The machine refuses to send to that address on that network."""
        to_all = number in self._to_all and address == self._to_all[number].target[0]
        for links in self._links.values():
            link = links.get(number)
            if link is not None and (to_all or link.address == address):
                link.reason = reason

    def cannot_open(self, number: int, reason: str) -> None:
        """This machine has no socket on that network."""
        for links in self._links.values():
            if number in links:
                links[number].reason = links[number].obstacle = reason

    def report(self, nodeid: NodeId) -> list[dict[str, object]]:
        """How a node is reached over each network; of this node its own ends."""
        if nodeid == self._node.nodeid:
            return [link_map(number, address) for number, address in self._node.configuration.local.links]
        now = self._node.now
        return [{**link_map(link.number, link.address, link, now), "mtu_bytes": None} for link in self.links_to(nodeid)]

    def links_to(self, nodeid: NodeId) -> Collection[Link]:
        """Those to one node."""
        return self._links.get(nodeid, {}).values()

    def warnings(self) -> Iterator[RingWarning]:
        """Networks that do not work, to nodes to which others do."""
        return down_warnings(self._node.nodeid, [links.values() for links in self._links.values()])
