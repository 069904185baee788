"""A simulated cluster with production timeouts and path probes, which records the packets that it sends."""

from collections import Counter

from totemd.limits import IP_UDP_HEADERS
from totemd.totem.core import RING_SEQ_MARGIN
from totemd.wire.packets import PacketType
from worlds.node_world import World

ETHERNET_BYTES = 38


class TrafficWorld(World):
    """A formed ring. `sent` has the time, the receiver and the data of each arrival; a host probe has no data."""

    def __init__(self, count, seed=0, *, totem=(("silence", "1000"),), links=0):
        self.sent = []
        super().__init__(count, seed, totem=(("token", "3000"), *totem), links=links)
        self.ring_seq_margin = RING_SEQ_MARGIN
        for nodeid in self.hosts:
            self.start(nodeid)
        assert self.run(10, self.whole)

    def start(self, nodeid):
        super().start(nodeid)
        self.lives[nodeid].node.paths.enable()

    def arrivals(self, network, source, target, data, *, unicast):
        self.sent.append((self.now, target, data))
        return super().arrivals(network, source, target, data, unicast=unicast)

    def probe_host(self, asker, target, *, wants_daemon):
        self.sent.append((self.now, target, b""))
        super().probe_host(asker, target, wants_daemon=wants_daemon)

    def watch(self, duration_s):
        """Run, and return the packets of that time."""
        self.sent = []
        self.run(duration_s)
        return self.sent


def peak(packets):
    """Return the most arrivals within one tenth of a second."""
    return max(Counter(int(at * 10) for at, _, _ in packets).values())


def busiest_port_bits(packets):
    """Return the most bits that one node receives within one second."""
    bits = Counter()
    for at, target, data in packets:
        bits[target, int(at)] += 8 * (len(data) + IP_UDP_HEADERS[False] + ETHERNET_BYTES)
    return max(bits.values())


def of_type(packets, *types: PacketType):
    """Return the packets of some types. The transport must be unencrypted udp."""
    return [each for each in packets if each[2] and each[2][3] in types]
