"""The network between simulated hosts: loses, doubles, delays and cuts, by the seed."""

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Final

from totemd.ids import NodeId
from totemd.limits import DATAGRAM_SIZE_MAX
from totemd.sim.schedules.schedule import NetworkPath

LATE_MAX_S: Final = 2.0
"""No packet is older than this when it arrives: far beyond every timeout of a simulated ring."""

QUICK_S: Final = 0.0002
_HEADERS_MIN_S: Final = 0.00005


class Network:
    """Decides about each packet. Every sender has random numbers of its own, so that a change of what one sends does
    not change the fate of the others' packets: that makes schedules shrink better."""

    def __init__(self, seed: int, nodes: int, path: NetworkPath, name: str = "") -> None:
        """`name` is for one of several."""
        self.path = path
        self._usual = path
        self.blocked: frozenset[tuple[NodeId, NodeId]] = frozenset()
        """Pairs of source and target between which nothing passes."""
        self.mtu_bytes = DATAGRAM_SIZE_MAX
        """Larger datagrams, with their headers, vanish."""
        self._random: Final = [Random(f"{seed} packets of {source}{name}") for source in range(nodes + 1)]
        self._last: dict[tuple[NodeId, NodeId], float] = {}

    def arrivals(self, source: NodeId, target: NodeId, now: float) -> tuple[float, ...]:
        """When a packet that is sent now arrives: never, once or twice."""
        path = self.path
        random = self._random[source].random
        if (source, target) in self.blocked or (path.loss and random() < path.loss):
            return ()
        if path.duplication and random() < path.duplication:
            return self._arrival(source, target, now, random), self._arrival(source, target, now, random)
        return (self._arrival(source, target, now, random),)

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
        """From here on this share of packets is lost; 0: as usual."""
        self.path = replace(self.path, loss=share or self._usual.loss)

    def delay(self, seconds: float) -> None:
        """From here on packets take so long."""
        self._usual = replace(self._usual, delay_s=seconds)
        self.path = replace(self.path, delay_s=seconds)

    def narrow(self, mtu_bytes: int) -> None:
        """From here on larger datagrams vanish, and nobody is told."""
        self.mtu_bytes = mtu_bytes

    def calm(self) -> None:
        """All links are whole and nothing is lost, doubled or late any more."""
        self.blocked = frozenset()
        self._last.clear()  # nothing has to wait behind a packet that is late
        self.path = replace(self._usual, loss=0.0, duplication=0.0, late=0.0)

    def quicken(self) -> None:
        """From here on it is a local network, on which nothing takes long; but packets may overtake each other."""
        self.path = self._usual = replace(self.path, delay_s=QUICK_S, jitter=0.9)

    def split(self, parts: str) -> None:
        """`1,2|3`: nothing passes between the parts; a node in no part is alone."""
        side = {nodeid: index for index, part in enumerate(_parts(parts)) for nodeid in part}
        nodes = range(1, len(self._random))
        self.blocked = frozenset((a, b) for a in nodes for b in nodes if a != b and side.get(a, -a) != side.get(b, -b))

    def bridge(self, parts: str) -> None:
        """`1|2|3`: nothing passes between the first part and the last; all others hear everybody."""
        first, *_, last = [*_parts(parts), []] if "|" not in parts else _parts(parts)
        self.blocked = frozenset(pair for a in first for b in last if a != b for pair in ((a, b), (b, a)))

    def cut(self, pairs: str) -> None:
        """`1>2,3>2`: nothing passes from 1 to 2 and from 3 to 2, besides what is cut already."""
        words = (pair.split(">") for pair in pairs.split(","))
        self.blocked |= {(int(source), int(target)) for source, target in words}

    def heal(self) -> None:
        """All links are whole."""
        self.blocked = frozenset()


def _parts(text: str) -> list[list[NodeId]]:
    return [[int(word) for word in part.split(",") if word] for part in text.split("|")]
