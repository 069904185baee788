"""A simulated cluster with production timeouts and path probes, which records the packets that it sends."""

from collections import Counter

from simulator.schedules.schedule import Action, NetworkPath
from totemd.client.records import decode_nodes, decode_status
from totemd.diagnosis.explanation import explain
from totemd.limits import IP_UDP_HEADERS
from totemd.totem.membership.state import RING_SEQ_MARGIN
from worlds.node_world import World

ETHERNET_BYTES = 38
SWITCHED = NetworkPath(delay_s=0.0005, jitter=0.6, reordering=0)


class TrafficWorld(World):
    """A formed ring. `sent` has the time, the receiver and the data of each arrival; a host probe has no data."""

    def __init__(self, count, seed=0, *, totem=(("silence", "1000"),), links=0):
        self.sent = []
        super().__init__(count, seed, totem=(("token", "3000"), *totem), path=SWITCHED, links=links)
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


def apply(world, verb, nodeid, *arguments):
    """Carry out one of the simulator's actions now."""
    world._has_scarcity = True
    world._act(Action(world.now, verb, nodeid, tuple(map(str, arguments))))


def why(world, nodeid):
    """Return what `totemctl why` finds on a node, the most important first."""
    node = world.lives[nodeid].node
    return explain(decode_status(node.status()), decode_nodes({"nodes": node.nodes()}), (), world.now)
