"""Selection of the nodes to exclude from a ring that has faulty links (protocol/, chapter "Quarantine").

The choice is a pure function of the measurements, so all nodes with the same measurements choose the same nodes.
"""

from collections.abc import Collection, Mapping
from typing import Final

from totemd.ids import NodeId
from totemd.record import record
from totemd.wire.heartbeat import Condition

type Cut = tuple[NodeId, NodeId]
"""A one-way network path, as (sender id, receiver id). Despite the name, the path need not be broken."""

# Used to decide which end of a faulty link to exclude. Scores reflect packet loss or delay; 1 means unusable.
CLEARLY_WORSE: Final = 0.1
"""How much higher one node's fault score (0 to 1) must be than another's for the score to decide which is evicted."""


@record
class Measurement:
    """The measured quality (loss, delay, condition) of the network path from one node to another."""

    condition: Condition
    loss: float
    round_trip_s: float
    # The greater of the packet loss rate and the round-trip time as a fraction of the highest acceptable one.
    strain: float
    """How degraded the network path between the two nodes is, from 0 (perfect) to 1 (unusable)."""

    @property
    def is_faulty(self) -> bool:
        """Whether the network path has any fault, such as packet loss. If so, one of its two nodes may be evicted."""
        return self.condition is not Condition.GOOD


def blocking_cut(nodes: Collection[NodeId], cuts: Collection[Cut]) -> Cut | None:
    """Return a broken network path that prevents `nodes` from forming a ring, or None if there is none.

    `cuts` lists the broken paths as (sender, receiver) pairs.
    """
    # The token must get from each node to the next, and joins must reach the representative. Messages lost on other
    # paths are retransmitted by other nodes.
    ring = sorted(nodes)
    for place, nodeid in enumerate(ring):
        if (ring[place - 1], nodeid) in cuts:
            return ring[place - 1], nodeid
        if (nodeid, ring[0]) in cuts:
            return nodeid, ring[0]
    return None


def culprits(votes: Mapping[NodeId, int], paths: Mapping[Cut, Measurement]) -> list[NodeId]:
    """Choose the nodes to leave out of the ring, so that it does not depend on any faulty network path.

    `votes` lists all candidate members, each with its quorum votes.
    """
    ring, found = set(votes), []
    cuts = {cut for cut, path in paths.items() if path.is_faulty}
    while (cut := blocking_cut(ring, cuts)) is not None:
        found.append(worse_end(cut, ring, votes, paths))
        ring.remove(found[-1])
    return found


def worse_end(cut: Cut, ring: set[NodeId], votes: Mapping[NodeId, int], paths: Mapping[Cut, Measurement]) -> NodeId:
    """Choose which of the two nodes on a faulty link to exclude from the ring."""
    # Prefer the end with faulty links to more nodes, then the end whose other links are clearly worse. Break a tie by
    # fewer votes, then by the higher node id.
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
