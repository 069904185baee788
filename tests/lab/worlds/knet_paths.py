"""knet nodes on a simulated network with loss, delay, duplication and paths that can be cut."""

import heapq
from random import Random

from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import ECB

from totemd.config.model import KnetSettings, LinkMode, LinkSettings
from totemd.knet import Knet
from totemd.knet.cipher import CIPHERS, OPEN, Protection, make_cipher
from totemd.knet.link import Link

PING_INTERVAL_S = 0.75
PING_TIMEOUT_S = 1.5


def packet(body, kind=1, flags=0):
    """Build a ring packet with its header; a multicast by default."""
    return bytes((0x70, 0xC0, 3, kind, flags, 3, 0, 0, 0, 0, 0, 0, 0)) + body


def link_settings(number=0, **other):
    usual = {"port": 5405 + number, "ping_interval_s": PING_INTERVAL_S, "ping_timeout_s": PING_TIMEOUT_S}
    return LinkSettings(number=number, **{**usual, **other})


def cipher_with_salt(protection, salt):
    """Return a cipher whose random source is chosen so that its first datagram has this salt."""
    if protection.cipher == "none":
        return make_cipher(protection, bytes)
    aes = Cipher(AES(protection.key[: CIPHERS[protection.cipher]]), ECB())
    return make_cipher(protection, lambda _: aes.decryptor().update(salt))


class KnetNode:
    """One boot of a node."""

    def __init__(self, network, nodeid, settings, protection):
        self.network, self.nodeid, self.settings = network, nodeid, settings
        self.knet = Knet(nodeid, protection, network.random.randbytes, self._changed)
        self.heard = []
        """Packets received for the ring: (packet, sender)."""
        self.changes = []
        """Link state changes: (link number, peer, up, MTU)."""
        self.configure(settings)

    def configure(self, settings, nodeids=None):
        self.settings = settings
        numbers = [link.number for link in settings.links]
        nodes = {
            nodeid: {number: self.network.address(nodeid, number) for number in numbers}
            for nodeid in nodeids or self.network.nodeids
        }
        self.knet.configure(settings, nodes, self.network.now, checks_sources=True)

    def link(self, nodeid, number=0) -> Link:
        return self.knet.peers[nodeid].links[number]

    def say(self, data, nodeid=None):
        """Send a packet to one node, or to all others."""
        datagrams = self.knet.wrap(data, nodeid, self.network.now)
        peers = self.knet.others() if nodeid is None else [self.knet.peers[nodeid]]
        for peer in peers:
            for link in self.knet.ways(peer.nodeid):
                for datagram in datagrams:
                    self.network.send(self, link, datagram)
        self.flush()
        return datagrams

    def flush(self):
        outbox, self.knet.outbox = self.knet.outbox, []
        for link, datagram in outbox:
            self.network.send(self, link, datagram)

    def receive(self, datagram, source, number):
        opened = self.knet.open(datagram, source, number, self.network.now)
        if opened is not None:
            self.heard.append(opened)
        self.flush()
        return opened

    def _changed(self, link):
        self.changes.append((link.number, link.nodeid, link.up, link.mtu_bytes))


class Network:
    """All nodes and the paths between them."""

    def __init__(self, count=2, *, links=1, seed=0, protection=OPEN, start=True, link=None, ipv6=False, **settings):
        """`link`: settings of all links; other settings are those of KnetSettings."""
        self.random = Random(seed)
        self._prefix = "fd78:0:0:{}::{}" if ipv6 else "10.0.{}.{}"
        self.now = 1000.0
        self.nodeids = range(1, count + 1)
        self.loss = 0.0
        self.copies = 0.0
        self.delays_s = (0.0001, 0.0003)
        self.mtu = {}
        """The MTU by link, if not 1500."""
        self.cuts = set()
        """Blocked paths: (sender, receiver, link)."""
        self.sent = []
        """The most recent datagrams: (sender, receiver, link, size including headers)."""
        self._flying = []
        self._count = 0
        self.settings = KnetSettings(
            links=tuple(link_settings(number, **(link or {})) for number in range(links)),
            mode=settings.pop("mode", LinkMode.PASSIVE),
            **settings,
        )
        self.protection: Protection = protection
        self.nodes = {}
        for nodeid in self.nodeids:
            self.boot(nodeid)
        if start:
            self.wait(3)

    def address(self, nodeid, number):
        return self._prefix.format(number, nodeid)

    def boot(self, nodeid) -> KnetNode:
        """Start or restart a node."""
        self.nodes[nodeid] = node = KnetNode(self, nodeid, self.settings, self.protection)
        return node

    def cut(self, first, second, number=0):
        """Cut a link in both directions."""
        self.cuts |= {(first, second, number), (second, first, number)}

    def heal(self):
        self.cuts.clear()
        self.loss = self.copies = 0.0

    def send(self, sender, link, datagram):
        size = len(datagram) + link.headers_bytes
        self.sent.append((sender.nodeid, link.nodeid, link.number, size))
        if size > self.mtu.get(link.number, 1500) or (sender.nodeid, link.nodeid, link.number) in self.cuts:
            return
        copies = (self.random.random() >= self.loss) + (self.random.random() < self.copies)
        for _ in range(copies):
            self._count += 1
            at = self.now + self.random.uniform(*self.delays_s)
            source = self.address(sender.nodeid, link.number)
            heapq.heappush(self._flying, (at, self._count, link.nodeid, datagram, source, link.number))

    def wait(self, seconds):
        """Advance the time, delivering datagrams and firing timers."""
        until = self.now + seconds
        while True:
            due = min((node.knet.next_deadline for node in self.nodes.values()), default=until)
            arrives = self._flying[0][0] if self._flying else until
            at = min(due, arrives)
            if at >= until:
                break
            self.now = max(self.now, at)
            if arrives <= due:
                _, _, nodeid, datagram, source, number = heapq.heappop(self._flying)
                if nodeid in self.nodes:
                    self.nodes[nodeid].receive(datagram, source, number)
                continue
            for node in self.nodes.values():
                if node.knet.next_deadline <= self.now:
                    node.knet.handle_timer(self.now)
                    node.flush()
        self.now = until
