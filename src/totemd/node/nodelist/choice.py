"""Which nodelist is followed where nodes state different ones (protocol/, chapter "Nodelists"); pure functions.

All who have heard the same statements choose alike, so that a file that differs keeps no ring from forming.
"""

from collections.abc import Mapping

from totemd.ids import NodeId
from totemd.wire.nodelists import Nodelist, StatedNode


def nodes_to_follow(me: NodeId, stated: Mapping[NodeId, Nodelist]) -> tuple[StatedNode, ...]:
    """The nodes that `me`, who states a list that has `me`, may be in a ring with; ascending, with itself.

    The best list goes to those whom it lists. Who is in none of the better lists chooses among what is left: a list
    that leaves out healthy nodes cannot keep these apart.
    """
    taken: set[NodeId] = set()
    left = dict(stated)
    while True:
        best = _best(left)
        group = {node.nodeid for node in best.nodes} - taken
        group -= _deaf(group, best, left)
        if me in group:
            return tuple(node for node in best.nodes if node.nodeid in group)
        # Whoever states the best list is in the group, so that fewer are left each time.
        taken |= group
        left = {nodeid: nodelist for nodeid, nodelist in left.items() if nodeid not in group}


def _best(stated: Mapping[NodeId, Nodelist]) -> Nodelist:
    """That of a ring with quorum, the newest, that with the most votes, the longest."""
    support: dict[tuple[NodeId, ...], int] = {}
    for nodeid, nodelist in stated.items():
        votes = next((node.votes for node in nodelist.nodes if node.nodeid == nodeid), 0)
        support[_ids(nodelist)] = support.get(_ids(nodelist), 0) + votes

    def rank(nodelist: Nodelist) -> tuple[bool, int, int, int, tuple[NodeId, ...]]:
        ids = _ids(nodelist)
        return nodelist.quorate, nodelist.version, support[ids], len(ids), ids

    return max(stated.values(), key=rank)


def _deaf(group: set[NodeId], best: Nodelist, stated: Mapping[NodeId, Nodelist]) -> set[NodeId]:
    """Who of the group lists nobody else of those that speak for it: it does not hear that it is wanted."""
    speakers = {nodeid for nodeid in group if nodeid in stated}
    return {
        nodeid
        for nodeid in speakers
        if len(speakers) > 1
        and _ids(stated[nodeid]) != _ids(best)
        and not any(stated[nodeid].lists(other) for other in speakers if other != nodeid)
    }


def _ids(nodelist: Nodelist) -> tuple[NodeId, ...]:
    return tuple(node.nodeid for node in nodelist.nodes)
