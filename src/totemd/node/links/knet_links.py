"""knet in its place: between the sockets of a node's links and everything else.

The ring begins once the other nodes can be heard, lest it form alone and then anew: knet's real nodes believe in a link
only after some seconds.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator
from math import inf
from typing import TYPE_CHECKING, Final, Protocol

from totemd.config.model import Configuration, KnetSettings
from totemd.ids import NodeId
from totemd.knet import Knet
from totemd.knet.cipher import Protection
from totemd.knet.link import Link
from totemd.node.effects import LookForKey, SendNow
from totemd.node.links.envelope import Datagram
from totemd.node.links.gate import UNLISTED_SOURCE
from totemd.node.links.link_messages import down_warnings, link_map, tell_change
from totemd.node.links.rekeying import Rekeying
from totemd.node.links.unlisted_peers import OTHER_PROTECTION
from totemd.node.nodelist.report import RingWarning

if TYPE_CHECKING:
    from totemd.node.node import Node

FIRST_SIGN_S: Final = 1.0
"""Who has not been heard by then is not there."""
FIRST_LINKS_S: Final = 5.0
"""For so long those are waited for who have been heard and do not listen yet."""
_LOOK_S: Final = 0.05
_TIMER: Final = "first links"

STRANGE_MAX: Final = 256
"""Datagrams that are kept while the key for them is looked for."""
LOOK_FOR_KEY_S: Final = 0.5
LOOK_FOR_KEY_MAX_S: Final = 60.0
"""How soon it is looked for again; each time it takes twice as long."""


class KnetMaker(Protocol):
    """Makes the knet of a node: with the key and random numbers of the shell's choice."""

    def __call__(self, nodeid: NodeId, changed: Callable[[Link], None]) -> Knet: ...


class KnetLinks:
    """One for each node of a ring on knet."""

    overhead_bytes = 0
    """knet splits what is too large."""

    def __init__(self, node: "Node", make: KnetMaker) -> None:
        self._node = node
        self.knet = make(node.nodeid, self._changed)
        self._begin: Callable[[float], None] | None = None
        self._begun_at = node.now
        self.links_changed: Callable[[], None] = _nothing
        """Called when there may be other links."""
        self._configure(node.configuration)
        self.rekeying = Rekeying(node, self.knet, self._look_for_key)
        self.knet.on_strange = self._is_strange
        self.knet.on_unlisted = self._is_unlisted
        self._strange: deque[tuple[bytes, str, int]] = deque(maxlen=STRANGE_MAX)
        self._suspects: set[str] = set()
        """Addresses of whom nothing could be opened, though the files were looked into for another key."""
        self._other_protection: set[str] = set()
        """Those of whom that was still so the next time: what is on its way when a key changes is over by then."""
        self._look_for_key_at = -inf
        self._look_again_s = LOOK_FOR_KEY_S

    # What a node wants of what stands before it

    def start(self, now: float) -> None:
        """Look which links work."""
        self.handle_timer(now)

    def next_deadline(self) -> float:
        return self.knet.next_deadline

    def handle_timer(self, now: float) -> None:
        if now >= self.knet.next_deadline:
            self.knet.handle_timer(now)
            self._send()

    def configure(self, configuration: Configuration) -> None:
        self._configure(configuration)
        self.links_changed()
        settings = configuration.transport.knet
        assert settings is not None
        if settings.key or settings.hash == "none":
            self.rekeying.want(Protection(settings.cipher, settings.hash, settings.key))
        self._send()

    def ring_formed(self) -> None:
        """Members that were taken out of the nodelist, and in whose ring this node was, are not heard any more."""
        heard = self._node.gate.node_of
        if any(heard(nodeid) is None for nodeid in self.knet.peers):
            self._configure(self._configuration)
            self.links_changed()
            self._send()

    def left(self, nodeid: NodeId) -> None:
        """It has taken its leave: its links show by themselves that it is gone."""

    def statistics(self) -> dict[str, int]:
        return dict(self.knet.dropped)

    # Datagrams

    def open(self, data: bytes, source: str, number: int, now: float) -> tuple[bytes, NodeId] | None:
        """What a datagram that came on that link completes for the ring, and who sent it."""
        opened = self.knet.open(data, source, number, now)
        if self.knet.outbox:
            self._send()
        # Who can speak to this node may not hear it yet.
        return None if self._begin is not None else opened

    def wrap(self, data: bytes, nodeid: NodeId | None, now: float) -> list[bytes]:
        """The datagrams with a packet."""
        wrapped = self.knet.wrap(data, nodeid, now)
        if self.knet.outbox:
            self._send()
        return wrapped

    def _is_strange(self, data: bytes, source: str, number: int) -> None:
        """A datagram that cannot be opened: if it is a listed node's, there may be another key in this node's files."""
        links = [link for link in self.knet.links(number) if link.address == source]
        if not links:
            return
        self._strange.append((data, source, number))
        if source in self._other_protection and not any(link.up for link in links):
            # Else it has been put right since, and the key changes again.
            self._node.unlisted_peers.dropped(source, OTHER_PROTECTION)
            for link in links:
                link.reason = link.obstacle = f"what it sends is {OTHER_PROTECTION}"
        self._look_for_key()

    def _is_unlisted(self, source: str, number: int, nodeid: NodeId) -> None:
        """The nodelist does not have the sender of a datagram, or not there."""
        if nodeid in self.knet.peers:
            reason = f"node {nodeid} has another address on link {number}"
        elif self._node.configuration.node(nodeid) is None:
            reason = UNLISTED_SOURCE
        else:
            # The ring goes on without it for now.
            return
        self._node.unlisted_peers.dropped(source, reason)

    def _look_for_key(self) -> None:
        """Have the files read, now and then."""
        now = self._node.now
        if now >= self._look_for_key_at:
            self._look_for_key_at = now + self._look_again_s
            self._look_again_s = min(2 * self._look_again_s, LOOK_FOR_KEY_MAX_S)
            self._node.emit(LookForKey())

    def key_found(self, settings: KnetSettings, now: float) -> list[Datagram]:
        """What the files say now; gives what can be opened by it."""
        protection = Protection(settings.cipher, settings.hash, settings.key)
        strange, self._strange = self._strange, deque(maxlen=STRANGE_MAX)
        if protection == self.knet.protection:
            sources = {source for _, source, _ in strange}
            self._other_protection |= sources & self._suspects
            self._suspects = sources
            return []
        self._suspects.clear()
        self._other_protection.clear()
        self._look_again_s = LOOK_FOR_KEY_S
        self.rekeying.want(protection)
        opened = (self.open(data, source, number, now) for data, source, number in strange)
        return [datagram for datagram in opened if datagram is not None]

    def cannot_send(self, number: int, address: str, reason: str, count: int = 1) -> None:
        """The machine refuses to send datagrams to that address on that link."""
        for link in self.knet.links(number):
            if link.address == address:
                link.reason = reason
                link.counts.errors += count

    def cannot_open(self, number: int, reason: str) -> None:
        """This machine has no socket for that link."""
        for link in self.knet.links(number):
            link.reason = link.obstacle = reason

    def interface_carries(self, number: int, mtu_bytes: int, now: float) -> None:
        """The MTU of the interface that this end of a link is on; it has a socket."""
        for link in self.knet.links(number):
            link.obstacle = None
        self.knet.interface_carries(number, mtu_bytes, now)
        self._send()

    def port_of(self, number: int) -> int:
        """At which the nodes listen on that link."""
        return self._ports[number]

    def _send(self) -> None:
        outbox, self.knet.outbox = self.knet.outbox, []
        for link, data in outbox:
            self._node.emit(SendNow(link.address, data, link.number))

    # The start

    def begin_when_heard(self, begin: Callable[[float], None]) -> None:
        """Call `begin` with the time as soon as others can be heard, or are not there."""
        self._begin, self._begun_at = begin, self._node.now
        self._look()

    @property
    def waits_to_begin(self) -> bool:
        """Whether the ring has not begun yet."""
        return self._begin is not None

    def _look(self) -> None:
        now = self._node.now
        if self._waits(now):
            self._node.timers.set(_TIMER, now + _LOOK_S, self._look)
        else:
            self._go()

    def _go(self) -> None:
        begin, self._begin = self._begin, None
        if begin is not None and not self._node.stopping:
            begin(self._node.now)

    def _waits(self, now: float) -> bool:
        waited_s = now - self._begun_at
        if waited_s >= FIRST_LINKS_S:
            return False
        for peer in self.knet.others():
            links = peer.links.values()
            silent = not any(link.was_heard for link in links)
            if not any(link.works_both_ways for link in links) and not (silent and waited_s >= FIRST_SIGN_S):
                return True
        return False

    # What people are told

    def _changed(self, link: Link) -> None:
        tell_change(self._node, "KNET", link, self.knet.peers[link.nodeid].links.values())

    def report(self, nodeid: NodeId) -> list[dict[str, object]]:
        """How a node is reached over each link; of this node its own ends."""
        if nodeid == self._node.nodeid:
            return [link_map(number, address) for number, address in self._node.configuration.local.links]
        return [link_map(link.number, link.address, link, self._node.now) for link in self.links_to(nodeid)]

    def links_to(self, nodeid: NodeId) -> Collection[Link]:
        """Those to one node, ascending."""
        peer = self.knet.peers.get(nodeid)
        return () if peer is None else [link for _, link in sorted(peer.links.items())]

    def warnings(self) -> Iterator[RingWarning]:
        """Links that do not work, to nodes to which others do."""
        return down_warnings(self._node.nodeid, [peer.links.values() for peer in self.knet.others()])

    def _configure(self, configuration: Configuration) -> None:
        settings = configuration.transport.knet
        assert settings is not None
        self._ports = {link.number: link.port for link in settings.links}
        first = settings.links[0].number
        # Of a node that others list one address is known, and one that is about to go may have other links. Who is in
        # this node's file, and may not be in its ring now, has to be heard to come back.
        nodes = {
            node.nodeid: {
                number: address for number, address in node.links or ((first, node.address),) if number in self._ports
            }
            for node in (*self._node.configuration.nodes, *configuration.nodes)
        }
        # A member that was taken out gets and sends tokens until there is another ring.
        nodes |= {
            nodeid: {number: link.address for number, link in peer.links.items() if number in self._ports}
            for nodeid, peer in self.knet.peers.items()
            if nodeid not in nodes and self._node.gate.node_of(nodeid) is not None
        }
        self._configuration = configuration
        self.knet.configure(settings, nodes, self._node.now, checks_sources=configuration.transport.block_unlisted_ips)


def _nothing() -> None:
    pass
