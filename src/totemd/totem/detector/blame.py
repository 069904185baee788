"""Which nodes a ring has to go on without, given its faulty links (protocol/, chapter "Quarantine").

A pure function of the measurements, so that all nodes that have them choose alike.
"""

from collections.abc import Collection, Mapping
from typing import Final, TypeAlias

from totemd.ids import NodeId
from totemd.record import record
from totemd.wire.heartbeat import Condition

Cut: TypeAlias = tuple[NodeId, NodeId]
"""The path from a speaker to a listener."""

CLEARLY_WORSE: Final = 0.1
"""Two nodes' other links count as equally good unless their `strain` differs by this much."""


@record
class Measurement:
    """One path, as one of its ends reports it."""

    condition: Condition
    loss: float
    round_trip_s: float
    strain: float
    """The loss, or the round trip as a share of a slow one, whichever is greater."""

    @property
    def is_faulty(self) -> bool:
        """Whether the path counts against its ends."""
        return self.condition is not Condition.GOOD


def hindrance(nodes: Collection[NodeId], cuts: Collection[Cut]) -> Cut | None:
    """Return the first cut that a ring of `nodes` cannot live with, or None. The token has to get from each node to the
    next, and joins to the representative; messages that are lost elsewhere are retransmitted by others."""
    ring = sorted(nodes)
    for place, nodeid in enumerate(ring):
        if (ring[place - 1], nodeid) in cuts:
            return ring[place - 1], nodeid
        if (nodeid, ring[0]) in cuts:
            return nodeid, ring[0]
    return None


def culprits(votes: Mapping[NodeId, int], paths: Mapping[Cut, Measurement]) -> list[NodeId]:
    """Return the nodes to leave out so that a ring of the others works; `votes` has all candidates."""
    ring, found = set(votes), []
    cuts = {cut for cut, path in paths.items() if path.is_faulty}
    while (cut := hindrance(ring, cuts)) is not None:
        found.append(_worse(cut, ring, votes, paths))
        ring.remove(found[-1])
    return found


def _worse(cut: Cut, ring: set[NodeId], votes: Mapping[NodeId, int], paths: Mapping[Cut, Measurement]) -> NodeId:
    """Choose the end of a faulty link that has faulty links to more nodes, then the one whose other links are clearly
    worse. Only if the evidence is even, the one with fewer votes goes, and then the one with the higher id."""
    others = ring.difference(cut)
    faulty, strain = [], []
    for end in cut:
        links = [[paths[way] for way in ((end, other), (other, end)) if way in paths] for other in others]
        faulty.append(sum([any(path.is_faulty for path in link) for link in links]))
        strain.append(sum([path.strain for link in links for path in link]) / max(1, sum(map(len, links))))
    if faulty[0] != faulty[1]:
        return cut[faulty[1] > faulty[0]]
    if abs(strain[0] - strain[1]) >= CLEARLY_WORSE:
        return cut[strain[1] > strain[0]]
    return max([(-votes[end], end) for end in cut])[1]
