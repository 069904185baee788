"""Simulates knet's redundant links, with a separate network for each link, and checks that knet uses them correctly.

Despite link faults, knet must not invent, modify or duplicate packets. It must also resume using a repaired link within
USED_S seconds.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from hashlib import blake2b
from math import inf
from random import Random
from typing import Final

from simulator.history import LinksChanged
from simulator.network import Network
from simulator.simulation import Daemon, Simulation, running
from totemd.config.model import Configuration, LinkMode
from totemd.ids import NodeId
from totemd.knet import Knet
from totemd.knet.cipher import Protection
from totemd.knet.link import Link
from totemd.limits import IP_UDP_HEADERS
from totemd.node.links.knet_links import KnetMaker
from totemd.wire.packets import PacketType

# The schedule action `rekey` selects one by its index.
PROTECTIONS: Final = (
    {"secauth": "off", "crypto_cipher": "none", "crypto_hash": "none"},
    {"secauth": "off", "crypto_cipher": "aes128", "crypto_hash": "sha1", "keyfile": "/first"},
    {"secauth": "off", "crypto_cipher": "aes128", "crypto_hash": "sha1", "keyfile": "/second"},
    {"secauth": "off", "crypto_cipher": "aes128", "crypto_hash": "sha256", "keyfile": "/first"},
)
"""The combinations of cipher, hash and key file that a simulated knet node can use."""

INTERFACE_MTU: Final = 1500
LOSS_MAX: Final = 0.02
"""The highest packet loss rate at which a link still counts as working."""

USED_S: Final = 2.0
"""The time after a link's repair within which the nodes at both ends must be using the link again."""

_TYPE: Final = 3
_TARGET: Final = slice(9, 13)


def link_address(nodeid: NodeId, number: int) -> str:
    """Return a node's address on a link."""
    return f"10.0.{number}.{nodeid}"


class Links:
    """Simulates one network per knet link, injects link faults, and checks that knet handles them correctly."""

    def __init__(
        self,
        sim: Simulation,
        lives: Mapping[NodeId, Daemon],
        first: Network,
        carry: Callable[[Network, NodeId, NodeId, bytes, Callable[[], None]], None],
        *,
        strict: bool,
    ) -> None:
        """Create a simulated network for each knet link. Link 0 reuses the cluster's existing network, `first`.

        `carry` takes a packet across a network, and delivers it. `strict` enables extra checks, for example for
        duplicate deliveries. Set `strict` only if the injected faults are limited to link faults and crashes.
        """
        schedule = sim.schedule
        self._sim = sim
        self._lives = lives
        self._carry = carry
        self._strict = strict
        self.networks = (
            first,
            *(
                Network(schedule.seed, schedule.nodes, schedule.path, f" on link {number}")
                for number in range(1, schedule.links)
            ),
        )
        self._endpoints = {
            link_address(nodeid, number): (nodeid, number) for nodeid in sim.hosts for number in range(schedule.links)
        }
        self._unplugged: set[tuple[NodeId, int]] = set()
        """The interfaces that are down, as (node, link number)."""
        self._cuts: set[tuple[NodeId, NodeId, int]] | None = None
        self._works_since: dict[tuple[NodeId, NodeId, int], float] = {}
        """Since when each link has worked in both directions, by (lower node id, higher node id, link number)."""
        self._sent: Counter[tuple[NodeId, NodeId, bytes]] = Counter()
        """How often each packet was sent, by (sender, target or 0 for all, digest)."""
        self._delivered: Counter[tuple[int, NodeId, bytes]] = Counter()
        """How many times knet has delivered each packet to Totem, by (receiving daemon, sending node, packet hash)."""

    def maker(self, life: int, configuration: Callable[[NodeId], Configuration]) -> KnetMaker:
        """Return a factory for the `Knet` object of a simulated daemon.

        `life` identifies this run of the daemon, and is used to seed knet's random number generator.
        """

        def make(nodeid: NodeId, changed: Callable[[Link], None]) -> Knet:
            settings = configuration(nodeid).transport.knet
            assert settings is not None
            protection = Protection(settings.cipher, settings.hash, settings.key)
            random = Random(f"{self._sim.schedule.seed} knet of life {life}")
            return Knet(nodeid, protection, random.randbytes, changed)

        return make

    # Datagrams

    def place_of(self, address: str) -> tuple[NodeId, int]:
        """Return (node id, link number) for the simulated interface that has `address`."""
        return self._endpoints[address]

    def transmit(self, life: Daemon, number: int, address: str, data: bytes) -> str | None:
        """Send a datagram on a link. Return the operating system's error text if the send fails."""
        sim, host = self._sim, life.host
        size = len(data) + IP_UDP_HEADERS[False]
        if not self.has_interface(life.nodeid, number):
            return "Network is unreachable"
        if size > INTERFACE_MTU:
            return "Message too long"
        if address not in self._endpoints or host.chokes(sim.now):
            return None
        sim.packets += 1
        network, target = self.networks[number], self._endpoints[address][0]
        deliver = partial(self._arrive, life.nodeid, target, number, data, sim.now)
        self._carry(network, life.nodeid, target, data, deliver if size <= network.mtu_bytes else lambda: None)
        return None

    def _arrive(self, source: NodeId, target: NodeId, number: int, data: bytes, sent: float) -> None:
        life = self._lives.get(target)
        if life is not None and (target, number) not in self._unplugged and not self._sim.is_too_late(sent):
            life.arrive(data, link_address(source, number), unicast=False)

    # Link faults

    def has_interface(self, nodeid: NodeId, number: int) -> bool:
        """Return whether the node's interface on a link is up."""
        return self._sim.hosts[nodeid].link_up and (nodeid, number) not in self._unplugged

    def is_unplugged(self, nodeid: NodeId) -> bool:
        """Return whether any interface of the node is unplugged."""
        return any(unplugged == nodeid for unplugged, _ in self._unplugged)

    def have_interfaces(self, one: NodeId, other: NodeId, network: Network) -> bool:
        """Return whether both nodes have a working interface on `network`."""
        number = self.networks.index(network)
        return self.has_interface(one, number) and self.has_interface(other, number)

    def unplug(self, nodeid: NodeId, number: int) -> None:
        """Take a node's interface on a link down."""
        self._unplugged.add((nodeid, number))
        self.changed()

    def plug_in(self, nodeid: NodeId, number: int) -> None:
        """Bring a node's interface on a link back up."""
        self._unplugged.discard((nodeid, number))
        self.changed()

    def calm(self) -> None:
        """End the injected interface faults: bring every network interface back up."""
        self._unplugged.clear()
        self.changed()

    def changed(self) -> None:
        """Update the set of working links after a fault or a repair."""
        sim = self._sim
        cuts = {
            (source, target, number)
            for number, network in enumerate(self.networks)
            for source in sim.hosts
            for target in sim.hosts
            if source != target
            and (
                (source, target) in network.blocked
                or network.path.loss > LOSS_MAX
                or not self.has_interface(source, number)
                or not self.has_interface(target, number)
            )
        }
        if cuts == self._cuts:
            return
        if self._strict:
            self.check_used()
        self._cuts = cuts
        self._works_since = {
            (one, other, number): self._works_since.get((one, other, number), sim.now)
            for number in range(len(self.networks))
            for one in sim.hosts
            for other in sim.hosts
            if one < other and not {(one, other, number), (other, one, number)} & cuts
        }
        if self._strict:
            sim.note(LinksChanged(sim.now, len(self.networks), tuple(sorted(cuts))))

    # Invariants

    def said(self, sender: NodeId, target: NodeId, packet: bytes) -> None:
        """Record that `sender` handed a Totem packet to knet. A `target` of 0 means all nodes.

        Deliveries are later checked against this record, to detect invented or duplicated packets.
        """
        self._sent[sender, target, _digest(packet)] += 1

    def given(self, life: Daemon, packet: bytes, sender: NodeId) -> None:
        """Check a packet that knet has delivered to Totem.

        Report a violation if `sender` never sent the packet, or if knet has duplicated it.
        """
        digest = _digest(packet)
        sent = self._sent[sender, 0, digest] + self._sent[sender, life.nodeid, digest]
        if self._delivered[life.number, sender, digest] < sent:
            self._delivered[life.number, sender, digest] += 1
        elif not sent and not _knet(life).is_protected:
            # A node without crypto takes an HMAC for trailing bytes of the packet, which are never read.
            return
        elif not sent or self._are_connected(life.nodeid, sender):
            text = (
                f"knet on node {life.nodeid} duplicated a packet from node {sender}: {sent} sent, {sent + 1} delivered"
                if sent
                else f"knet on node {life.nodeid} delivered a packet that was never sent by node {sender}"
            )
            self._sim.violated("only what was sent", "KNET-4", text)

    def _are_connected(self, one: NodeId, other: NodeId) -> bool:
        """Return whether two simulated nodes have been connected for so long that knet must have noticed.

        Both daemons, and a link between them, must have been up for more than USED_S seconds. Always return False if
        the simulation injects faults other than link faults and crashes.
        """
        # Only then must knet filter out duplicate packets. After an outage or a stall, knet may assume that the peer
        # has restarted, and accept old sequence numbers again.
        return self._strict and any(self._must_be_up(one, other, number) for number in range(len(self.networks)))

    def _must_be_up(self, one: NodeId, other: NodeId, number: int) -> bool:
        """Return whether link `number` between two running nodes has worked for so long that both must see it as up."""
        lives = self._lives.get(one), self._lives.get(other)
        begins = [self._works_since.get((min(one, other), max(one, other), number), inf)]
        begins += [inf if life is None or not life.alive else life.began_at for life in lives]
        return self._sim.now - max(begins) > USED_S

    def check_used(self, *, lossless: bool = False) -> None:
        """Report a violation for each working link that knet wrongly leaves unused.

        A repaired link must be marked up within USED_S seconds. In passive mode, the working link of highest priority
        must carry the traffic. Unless `lossless` is set, knet is allowed to avoid a link that has just lost a ping.
        """
        # On a lossy network, a node may avoid a working link on which it has just lost a ping.
        for life in running(self._lives):
            settings = life.node.configuration.transport.knet
            assert settings is not None
            for peer in _knet(life).others():
                known = [
                    link for link in peer.links.values() if self._must_be_up(life.nodeid, peer.nodeid, link.number)
                ]
                for link in known:
                    if not link.up:
                        self._report_unused_link(life, link, "down")
                sure = [link for link in known if lossless or not link.doubted]
                best = min(sure, key=_rank, default=None)
                if best is not None and settings.mode is LinkMode.PASSIVE and min(map(_rank, peer.ways)) > _rank(best):
                    self._report_unused_link(life, best, "a standby link despite its priority")

    def _report_unused_link(self, life: Daemon, link: Link, state: str) -> None:
        text = (
            f"link {link.number} from node {life.nodeid} to node {link.nodeid} has worked for {USED_S:.0f} s, "
            f"but the daemon on node {life.nodeid} still treats it as {state}"
        )
        self._sim.violated("links are used again", "KNET-20", text)


def _knet(life: Daemon) -> Knet:
    assert life.node.knet is not None
    return life.node.knet.knet


def _rank(link: Link) -> tuple[int, int]:
    """Return a sort key that puts knet's preferred link first: highest priority, then lowest link number."""
    return -link.settings.priority, link.number


def _digest(packet: bytes) -> bytes:
    if packet[_TYPE] in (PacketType.ORF_TOKEN, PacketType.COMMIT_TOKEN):
        # knet writes the target into tokens.
        packet = packet[: _TARGET.start] + packet[_TARGET.stop :]
    return blake2b(packet, digest_size=8).digest()
