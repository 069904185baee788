"""Chooses one nodelist when the nodes' corosync.conf files list different nodes (protocol/, chapter "Nodelists").

Each node sends its nodelist to the others. Nodes that have received the same lists make the same choice, so a differing
file cannot block ring formation.
"""

from collections.abc import Mapping

from totemd.ids import NodeId
from totemd.wire.nodelists import Nodelist, StatedNode


def nodes_to_follow(me: NodeId, stated: Mapping[NodeId, Nodelist]) -> tuple[StatedNode, ...]:
    """Choose the nodes with which node `me` should form a ring when the nodes' nodelists differ.

    `stated` maps each node id to that node's own nodelist; `stated[me]` must include `me`. One list is chosen,
    preferring the list of a quorate ring, then the newest. Return its entries in id order, without the nodes that will
    form another ring. The result always includes `me`.
    """
    # The lists are ranked by quorum, version and votes, and the best one applies to all nodes in it. The nodes that it
    # omits repeat the choice among their own lists, so that they can still form a ring of their own.
    taken: set[NodeId] = set()
    left = dict(stated)
    while True:
        best = _best_nodelist(left)
        group = {node.nodeid for node in best.nodes} - taken
        group -= _rejecting_nodes(group, best, left)
        if me in group:
            return tuple(node for node in best.nodes if node.nodeid in group)
        # The node that announced the best list is in the group, so the loop terminates.
        taken |= group
        left = {nodeid: nodelist for nodeid, nodelist in left.items() if nodeid not in group}


def _best_nodelist(stated: Mapping[NodeId, Nodelist]) -> Nodelist:
    """Choose the nodelist that all nodes should use. `stated` maps each node id to the nodelist that the node has
    sent.
    """
    # Prefer the list of a quorate ring, then the newest version, then the list whose announcers have the most votes,
    # then the longest.
    support: dict[tuple[NodeId, ...], int] = {}
    for nodeid, nodelist in stated.items():
        votes = next((node.votes for node in nodelist.nodes if node.nodeid == nodeid), 0)
        support[_ids(nodelist)] = support.get(_ids(nodelist), 0) + votes

    def rank(nodelist: Nodelist) -> tuple[bool, int, int, int, tuple[NodeId, ...]]:
        ids = _ids(nodelist)
        return nodelist.quorate, nodelist.version, support[ids], len(ids), ids

    return max(stated.values(), key=rank)


def _rejecting_nodes(group: set[NodeId], best: Nodelist, stated: Mapping[NodeId, Nodelist]) -> set[NodeId]:
    """Return the proposed members of a ring that would reject the packets of every other member.

    - `group`: the proposed members.
    - `best`: the nodelist chosen for the ring.
    - `stated`: the nodelist that each node has announced, by node id.

    A node is returned if its own nodelist differs from `best` and contains none of the other members.
    """
    # Such a node would drop the others' packets, so it cannot join them. Only nodes that have announced a nodelist are
    # considered.
    announcers = {nodeid for nodeid in group if nodeid in stated}
    return {
        nodeid
        for nodeid in announcers
        if len(announcers) > 1
        and _ids(stated[nodeid]) != _ids(best)
        and not any(stated[nodeid].lists(other) for other in announcers if other != nodeid)
    }


def _ids(nodelist: Nodelist) -> tuple[NodeId, ...]:
    return tuple(node.nodeid for node in nodelist.nodes)
