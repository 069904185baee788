"""Which nodes can form a ring though some do not hear others (protocol/, chapter "Partial connectivity").

A pure function of who hears whom, so that all choose alike, whoever speaks first.
"""

from collections.abc import Collection, Mapping
from typing import TypeAlias

from totemd.ids import NodeId

Cut: TypeAlias = tuple[NodeId, NodeId]
"""A node that speaks, and one that does not hear it."""


def hindrance(nodes: Collection[NodeId], cuts: Collection[Cut]) -> Cut | None:
    """The first cut that a ring of `nodes` cannot live with; None: it works. The token has to get from each node to the
    next, and joins to the representative; messages that are lost elsewhere are repaired by others."""
    ring = sorted(nodes)
    for place, nodeid in enumerate(ring):
        if (ring[place - 1], nodeid) in cuts:
            return ring[place - 1], nodeid
        if (nodeid, ring[0]) in cuts:
            return nodeid, ring[0]
    return None


def rings(votes: Mapping[NodeId, int], cuts: Collection[Cut]) -> tuple[tuple[NodeId, ...], ...]:
    """The rings that the nodes, each with its votes, are to form: first the one that most stay in, then what those who
    are left out of it can form."""
    left = sorted(votes)
    found = []
    while left:
        ring = list(left)
        while (cut := hindrance(ring, cuts)) is not None:
            ring.remove(_left_out(cut, ring, votes, cuts))
        found.append(tuple(ring))
        left = [nodeid for nodeid in left if nodeid not in ring]
    return tuple(found)


def _left_out(cut: Cut, ring: Collection[NodeId], votes: Mapping[NodeId, int], cuts: Collection[Cut]) -> NodeId:
    """Which of the two has to go: the one with more cuts, then with fewer votes, then with the higher id."""
    here = [each for each in cuts if each[0] in ring and each[1] in ring]
    ranks = [(sum(nodeid in each for each in here), -votes[nodeid], nodeid) for nodeid in cut]
    return max(ranks)[2]
