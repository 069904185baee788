"""The knet transport layer, between the sockets of a node's links and the rest of the node.

At startup, this layer delays forming a ring until the other nodes are reachable. corosync nodes take several seconds to
consider a link up, so without the delay this node would first form a needless ring of its own.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from math import inf
from typing import Final, Protocol

from totemd.config.model import Configuration, KnetSettings
from totemd.groups.layer import Groups
from totemd.ids import NodeId
from totemd.knet import Knet
from totemd.knet.cipher import Protection
from totemd.knet.link import Link
from totemd.knet.packets import PING, PING_SIZE, VERSION
from totemd.node.context import NodeContext
from totemd.node.effects import LookForKey, SendNow
from totemd.node.links.envelope import Datagram, Envelope, MonitoredLinks
from totemd.node.links.gate import UNLISTED_SOURCE, Gate
from totemd.node.links.knet_network import KnetNetwork
from totemd.node.links.knet_statistics import KnetSource
from totemd.node.links.link_messages import LinkChanged, down_warnings, link_map, report_link_change
from totemd.node.links.rekeying import Rekeying
from totemd.node.links.unlisted_peers import OTHER_PROTECTION, UnlistedPeers
from totemd.node.nodelist.report import RingWarning
from totemd.node.paths.sightings import Anomaly
from totemd.services.cfg import Cfg
from totemd.services.cmap import Cmap, Statistics
from totemd.services.links import Network
from totemd.totem.ring import Ring
from totemd.wire.packets import PLAIN_TOKEN_HEAD

FIRST_SIGN_S: Final = 1.0
"""At startup, a node that has sent no knet packet for this long is assumed to be down and is not waited for."""
FIRST_LINKS_S: Final = 5.0
"""At startup, the longest wait for two-way knet contact with the other nodes. Then the ring starts regardless."""
_CHECK_INTERVAL_S: Final = 0.05
_TIMER: Final = "first links"

UNDECRYPTABLE_MAX: Final = 256
"""Maximum number of undecryptable datagrams buffered while the key is reread."""
LOOK_FOR_KEY_S: Final = 0.5
"""Initial interval between rereads of the key file while undecryptable datagrams keep arriving. It doubles after
each reread.
"""
LOOK_FOR_KEY_MAX_S: Final = 60.0
"""Maximum interval between rereads of the key file while undecryptable datagrams keep arriving."""


class KnetMaker(Protocol):
    """Type of the factory function that creates a node's knet protocol instance."""

    # The daemon's IO layer supplies the factory, and so chooses the key and the random source.

    def __call__(self, nodeid: NodeId, changed: Callable[[Link], None]) -> Knet: ...


class KnetLinks(Envelope):
    """Connects a node to the knet transport: wraps and unwraps its packets, and manages link state and key changes."""

    def __init__(
        self,
        context: NodeContext,
        gate: Gate,
        unlisted_peers: UnlistedPeers,
        record_change: LinkChanged,
        make: KnetMaker,
    ) -> None:
        super().__init__()
        self.fragments = True
        self._context = context
        self._gate = gate
        self._unlisted_peers = unlisted_peers
        self._record_change = record_change
        self.knet = make(context.nodeid, self._on_link_change)
        self._begin: Callable[[float], None] | None = None
        self._begun_at = context.now
        self.links_changed: Callable[[], None] = _nothing
        """Callback that runs after knet links may have been added or removed, to update their statistics keys."""
        self._configure(context.configuration)
        self.knet.on_undecodable = self._on_undecryptable
        self.knet.on_unlisted = self._on_unlisted
        self._undecryptable: deque[tuple[bytes, str, int]] = deque(maxlen=UNDECRYPTABLE_MAX)
        self._suspects: set[str] = set()
        """The source addresses whose datagrams still could not be decrypted after this node last reread its key file.

        Those senders may be using a different key.
        """
        # An address is added if its datagrams are still undecryptable after two rereads of the key file. If a key
        # change were in progress, those rereads would have found the new key.
        self._other_protection: set[str] = set()
        """The source addresses that this node assumes to use a different knet key or cipher.

        A datagram that fails to decrypt makes this node reread its key file. An address is added here when its
        datagrams still fail after two rereads.
        """
        self._reread_key_at = -inf
        self._reread_interval_s = LOOK_FOR_KEY_S

    # The Envelope interface

    def network(self, single_link: Network) -> Network:
        return KnetNetwork(self._context, self.knet)

    def attach(self, ring: Ring, groups: Groups, cfg: Cfg) -> None:
        self.rekeying = Rekeying(self._context, ring, groups, self.knet, self._reread_key)
        self.knet.spread_pings(ring.core.budget.first_s(1.0))
        ring.core.fragment_size = self.knet.fragment_size
        cfg.on_crypto_reconfig = self.rekeying.ordered

    def publish_defaults(self, cmap: Cmap, token_ms: int) -> None:
        """Do nothing: with knet in use, the cmap gets the actual knet settings and needs no placeholder values."""

    def add_statistics(self, statistics: Statistics) -> None:
        self.links_changed = KnetSource(self.knet, statistics).links_changed

    def start(self, now: float) -> None:
        """Start probing the links."""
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
        """Handle a new ring: close any knet links that remain to nodes removed from the nodelist."""
        heard = self._gate.node_of
        if any(heard(nodeid) is None for nodeid in self.knet.peers):
            self._configure(self._configuration)
            self.links_changed()
            self._send()

    def synchronized(self) -> None:
        self.rekeying.ring_begins()

    def monitored_links(self) -> MonitoredLinks | None:
        return self

    def statistics(self) -> Mapping[str, int]:
        return dict(self.knet.dropped)

    # Datagrams

    def open(self, data: bytes, source: str, number: int, now: float) -> tuple[bytes, NodeId] | None:
        """Decode a knet datagram received on link `number`. Return (ring packet, sender), or None if no complete
        ring packet results.
        """
        opened = self.knet.open(data, source, number, now)
        if self.knet.outbox:
            self._send()
        # Drop packets until the ring starts: their sender may not be able to receive from us yet.
        return None if self._begin is not None else opened

    def open_from_side_port(self, data: bytes, source: str, now: float) -> Datagram | None:
        return self.knet.peek(data, source)

    def wrap(self, data: bytes, nodeid: NodeId | None, now: float) -> list[bytes]:
        """Encode a ring packet as one or more knet datagrams, for node `nodeid` or for all nodes if it is None."""
        wrapped = self.knet.wrap(data, nodeid, now)
        if self.knet.outbox:
            self._send()
        return wrapped

    def _on_undecryptable(self, data: bytes, source: str, number: int) -> None:
        """Handle a datagram that failed to decrypt: reread the key file, and buffer the datagram for a retry.

        Datagrams from addresses outside the nodelist are ignored.
        """
        links = [link for link in self.knet.links(number) if link.address == source]
        if not links:
            return
        self._undecryptable.append((data, source, number))
        if len(data) == PING_SIZE and data[0] == VERSION and data[1] == PING:
            self._unlisted_peers.sightings.note(links[0].nodeid, Anomaly.UNENCRYPTED)
        elif self.knet.protection.hash == "none" and not data.startswith(PLAIN_TOKEN_HEAD[:2]):
            self._unlisted_peers.sightings.note(links[0].nodeid, Anomaly.ENCRYPTED)
        if source in self._other_protection and not any(link.up for link in links):
            # If a link were up, the mismatch would have been fixed and this would be another key change.
            self._unlisted_peers.dropped(source, OTHER_PROTECTION)
            for link in links:
                link.reason = link.obstacle = f"its packets are {OTHER_PROTECTION}"
        self._reread_key()

    def _on_unlisted(self, source: str, number: int, nodeid: NodeId) -> None:
        """Report a datagram whose sender is not in the nodelist, or is listed with another address."""
        if nodeid in self.knet.peers:
            reason = f"the source address is not node {nodeid}'s ring{number}_addr in the nodelist"
            if number == min(self._ports):
                self._unlisted_peers.sightings.note(nodeid, Anomaly.OTHER_ADDRESS, source)
        elif self._context.configuration.node(nodeid) is None:
            reason = UNLISTED_SOURCE
        else:
            # The node is listed but currently excluded from the ring.
            return
        self._unlisted_peers.dropped(source, reason)

    def _reread_key(self) -> None:
        """Request that the cluster's key file be reread, in case a peer's undecryptable packets use a new key.

        Such packets may keep arriving, so the requests are rate-limited with exponential backoff.
        """
        now = self._context.now
        if now >= self._reread_key_at:
            self._reread_key_at = now + self._reread_interval_s
            self._reread_interval_s = min(2 * self._reread_interval_s, LOOK_FOR_KEY_MAX_S)
            self._context.emit(LookForKey())

    def key_found(self, settings: KnetSettings, now: float) -> list[Datagram]:
        """Apply the knet key and cipher settings that were just reread from disk.

        If the settings have changed, retry the datagrams that failed to decrypt earlier. Return those that now decrypt.
        """
        protection = Protection(settings.cipher, settings.hash, settings.key)
        undecryptable, self._undecryptable = self._undecryptable, deque(maxlen=UNDECRYPTABLE_MAX)
        if protection == self.knet.protection:
            sources = {source for _, source, _ in undecryptable}
            self._other_protection |= sources & self._suspects
            self._suspects = sources
            return []
        self._suspects.clear()
        self._other_protection.clear()
        self._reread_interval_s = LOOK_FOR_KEY_S
        self.rekeying.want(protection)
        opened = (self.open(data, source, number, now) for data, source, number in undecryptable)
        return [datagram for datagram in opened if datagram is not None]

    def cannot_send(self, number: int, address: str, reason: str, count: int = 1) -> None:
        """Record `count` failed sends to `address` on link `number`. `reason` is shown in the link's status."""
        for link in self.knet.links(number):
            if link.address == address:
                link.reason = reason
                link.counts.errors += count

    def cannot_open(self, number: int, reason: str) -> None:
        """Record that the socket for link `number` could not be opened."""
        for link in self.knet.links(number):
            link.reason = link.obstacle = reason

    def interface_carries(self, number: int, mtu_bytes: int, now: float) -> None:
        """Record that the network interface of link `number` has an MTU of `mtu_bytes`.

        Also clear any earlier error from opening the link's socket.
        """
        for link in self.knet.links(number):
            link.obstacle = None
        self.knet.interface_carries(number, mtu_bytes, now)
        self._send()

    def port_of(self, number: int) -> int:
        """Return the port that nodes listen on for link `number`."""
        return self._ports[number]

    def _send(self) -> None:
        outbox, self.knet.outbox = self.knet.outbox, []
        for link, data in outbox:
            self._context.emit(SendNow(link.address, data, link.number))

    # Startup

    def start_ring_when_ready(self, start_ring: Callable[[float], None], now: float) -> None:
        """Call `start_ring` with the current time once every other node is reachable or considered down."""
        self._begin, self._begun_at = start_ring, now
        self._check_links()

    def delays_ring_start(self) -> bool:
        return self._begin is not None

    def _check_links(self) -> None:
        now = self._context.now
        if self._must_wait_for_peers(now):
            self._context.timers.set(_TIMER, now + _CHECK_INTERVAL_S, self._check_links)
        else:
            self._start_ring()

    def _start_ring(self) -> None:
        begin, self._begin = self._begin, None
        if begin is not None and not self._context.stopping:
            begin(self._context.now)

    def _must_wait_for_peers(self, now: float) -> bool:
        waited_s = now - self._begun_at
        if waited_s >= FIRST_LINKS_S:
            return False
        for peer in self.knet.others():
            links = peer.links.values()
            silent = not any(link.was_heard for link in links)
            if not any(link.works_both_ways for link in links) and not (silent and waited_s >= FIRST_SIGN_S):
                return True
        return False

    # Status reporting

    def _on_link_change(self, link: Link) -> None:
        report_link_change(
            self._context, self._record_change, "KNET", link, self.knet.peers[link.nodeid].links.values()
        )

    def report(self, nodeid: NodeId) -> list[dict[str, object]]:
        """Return the status of each link to node `nodeid`. For the local node, list the links' local addresses."""
        if nodeid == self._context.nodeid:
            return [link_map(number, address) for number, address in self._context.configuration.local.links]
        return [link_map(link.number, link.address, link, self._context.now) for link in self.links_to(nodeid)]

    def links_to(self, nodeid: NodeId) -> Collection[Link]:
        """Return the links to a node, sorted by number."""
        peer = self.knet.peers.get(nodeid)
        return () if peer is None else [link for _, link in sorted(peer.links.items())]

    def warnings(self) -> Iterator[RingWarning]:
        """Return warnings for links that are down while another link to the same node is up."""
        return down_warnings(self._context.nodeid, [peer.links.values() for peer in self.knet.others()])

    def _configure(self, configuration: Configuration) -> None:
        settings = configuration.transport.knet
        assert settings is not None
        self._ports = {link.number: link.port for link in settings.links}
        first = settings.links[0].number
        # A node listed only by others has a single known address, and a node about to be removed may have different
        # links. Nodes in this node's file stay reachable while excluded from the ring, so that they can return.
        nodes = {
            node.nodeid: {
                number: address for number, address in node.links or ((first, node.address),) if number in self._ports
            }
            for node in (*self._context.configuration.nodes, *configuration.nodes)
        }
        # A removed member still exchanges tokens until the next ring forms.
        nodes |= {
            nodeid: {number: link.address for number, link in peer.links.items() if number in self._ports}
            for nodeid, peer in self.knet.peers.items()
            if nodeid not in nodes and self._gate.node_of(nodeid) is not None
        }
        self._configuration = configuration
        self.knet.configure(
            settings, nodes, self._context.now, checks_sources=configuration.transport.block_unlisted_ips
        )


def _nothing() -> None:
    pass
