"""The simulated network: drops, duplicates, delays and blocks packets, deterministically by the seed."""

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Final

from simulator.scarcity.ports import Switch
from simulator.schedules.schedule import NetworkPath
from totemd.ids import NodeId
from totemd.limits import DATAGRAM_SIZE_MAX

# This is far above the short ring timeouts that most simulations use.
LATE_MAX_S: Final = 2.0
"""The maximum extra delay of a randomly delayed packet."""

QUICK_S: Final = 0.0002
_HEADERS_MIN_S: Final = 0.00005


class Network:
    """A simulated network, which decides for each packet whether it is lost or duplicated, and when it arrives."""

    # Each sender has its own random stream, so a change in one node's traffic does not affect the others' packets. That
    # makes failing schedules easier to minimize.

    def __init__(self, seed: int, nodes: int, path: NetworkPath, name: str = "") -> None:
        """Create a network with the latency and loss given by `path`. `name` is mixed into the random seed."""
        self.path = path
        self._usual = path
        self.blocked: frozenset[tuple[NodeId, NodeId]] = frozenset()
        """The (source, target) pairs between which all packets are dropped."""
        self.no_unicast: frozenset[tuple[NodeId, NodeId]] = frozenset()
        """The (source, target) pairs between which only multicast passes."""
        self.no_multicast: frozenset[NodeId] = frozenset()
        """The nodes that receive only unicast."""
        self._multicast_returns = True
        self.mtu_bytes = DATAGRAM_SIZE_MAX
        """The size, including headers, above which datagrams are silently dropped."""
        self.switch = Switch()
        """The ports' speeds and queues. Packets pass them only in a simulation that has scarcity."""
        self._random: Final = [Random(f"{seed} packets of {source}{name}") for source in range(nodes + 1)]
        self._last: dict[tuple[NodeId, NodeId], float] = {}

    def arrivals(self, source: NodeId, target: NodeId, now: float) -> tuple[float, ...]:
        """Return the arrival times of a packet that is sent now: none if it is lost, two if it is
        duplicated, otherwise one."""
        path = self.path
        random = self._random[source].random
        if (source, target) in self.blocked or (path.loss and random() < path.loss):
            return ()
        if path.duplication and random() < path.duplication:
            return self._arrival(source, target, now, random), self._arrival(source, target, now, random)
        return (self._arrival(source, target, now, random),)

    def carries(self, source: NodeId, target: NodeId, *, unicast: bool) -> bool:
        """Return whether the path carries this kind of packet, unless it is blocked altogether."""
        return (source, target) not in self.no_unicast if unicast else target not in self.no_multicast

    def _arrival(self, source: NodeId, target: NodeId, now: float, random: Callable[[], float]) -> float:
        path = self.path
        delay = path.delay_s * (1.0 + path.jitter * (2.0 * random() - 1.0))
        if path.late and random() < path.late:
            # Heavy tail: with x uniform, 1/x - 1 has the median 1 and exceeds 9 in one of ten cases.
            delay += min(path.late_s * (1.0 / (1.0 - random()) - 1.0), LATE_MAX_S)
        at = now + max(delay, _HEADERS_MIN_S)
        if not path.reordering:
            at = max(at, self._last.get((source, target), 0.0))
            self._last[source, target] = at
        return at

    def lose(self, share: float) -> None:
        """Set the fraction of packets that are lost; 0 restores the simulation's initial loss rate."""
        self.path = replace(self.path, loss=share or self._usual.loss)

    def delay(self, seconds: float) -> None:
        """Set the packet latency of the simulated network."""
        self._usual = replace(self._usual, delay_s=seconds)
        self.path = replace(self.path, delay_s=seconds)

    def narrow(self, mtu_bytes: int) -> None:
        """Set the MTU. Larger datagrams are dropped without an error."""
        self.mtu_bytes = mtu_bytes

    def calm(self) -> None:
        """Repair all cuts, lift the ports' limits, and stop dropping, duplicating and delaying packets."""
        self.switch.lift()
        self.blocked = frozenset()
        self.restore_unicast()
        if self._multicast_returns:
            self.restore_multicast()
        self._last.clear()  # New packets must not queue behind a late one.
        self.path = replace(self._usual, loss=0.0, duplication=0.0, late=0.0)

    def quicken(self) -> None:
        """Switch to the latency of a local network, with enough jitter that packets may overtake each other."""
        self.path = self._usual = replace(self.path, delay_s=QUICK_S, jitter=0.9)

    def split(self, parts: str) -> None:
        """Partition the network into `parts`, written as `1,2|3`. A node that is in no part is isolated."""
        side = {nodeid: index for index, part in enumerate(_parts(parts)) for nodeid in part}
        nodes = range(1, len(self._random))
        self.blocked = frozenset((a, b) for a in nodes for b in nodes if a != b and side.get(a, -a) != side.get(b, -b))

    def bridge(self, parts: str) -> None:
        """Block the traffic between two groups of nodes, while a third group still reaches both.

        For example, `1|2|3` separates node 1 from node 3, and leaves node 2 connected to both.
        """
        first, *_, last = [*_parts(parts), []] if "|" not in parts else _parts(parts)
        self.blocked = frozenset(pair for a in first for b in last if a != b for pair in ((a, b), (b, a)))

    def cut(self, pairs: str) -> None:
        """Add one-way cuts: `1>2,3>2` blocks the traffic from 1 to 2 and from 3 to 2."""
        self.blocked |= _pairs(pairs)

    def heal(self) -> None:
        """Remove all partitions and one-way cuts from the network."""
        self.blocked = frozenset()

    def stop_multicast(self, receivers: str, for_good: str) -> None:
        """Stop multicast for the `receivers`, written as `1,2`. With `for_good` "1", it outlasts the other faults."""
        self.no_multicast = frozenset(_parts(receivers)[0])
        self._multicast_returns = for_good != "1"

    def restore_multicast(self) -> None:
        """Let multicast reach every node again."""
        self.no_multicast = frozenset()

    def stop_unicast(self, pairs: str) -> None:
        """Break the unicast paths `pairs`, written as for `cut`."""
        self.no_unicast |= _pairs(pairs)

    def restore_unicast(self) -> None:
        """Repair the paths that `stop_unicast` broke."""
        self.no_unicast = frozenset()


def _pairs(text: str) -> set[tuple[NodeId, NodeId]]:
    words = (pair.split(">") for pair in text.split(","))
    return {(int(source), int(target)) for source, target in words}


def _parts(text: str) -> list[list[NodeId]]:
    return [[int(word) for word in part.split(",") if word] for part in text.split("|")]
