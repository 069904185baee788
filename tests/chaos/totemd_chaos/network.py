"""Translates a network fault into the lab's packet filters."""

from collections.abc import Iterator, Sequence

from totemd_chaos.schedule import Action, Fault
from totemd_lab.cluster import Node
from totemd_lab.faults import Filter, deaf_to, lossy


def filters_of(action: Action, nodes: Sequence[Node]) -> Iterator[Filter]:
    """Yield a filter for each node that the action affects."""
    for node in nodes:
        if action.fault is Fault.LOSS and node.nodeid in action.nodes:
            yield lossy(node, percent=action.percent)
        elif unheard := [peer.address for peer in nodes if peer is not node and _is_deaf(action, node, peer)]:
            yield deaf_to(node, *unheard)


def _is_deaf(action: Action, node: Node, peer: Node) -> bool:
    here, there = node.nodeid in action.nodes, peer.nodeid in action.nodes
    is_pair = (node.nodeid, peer.nodeid) == action.nodes
    return {Fault.SPLIT: here != there, Fault.BRIDGE: here and there, Fault.DEAF: is_pair}.get(action.fault, False)
