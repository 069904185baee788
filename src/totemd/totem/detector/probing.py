"""Chooses the nodes to which this node sends network test packets (protocol/, chapter "Failure detection").

Each node tests only a few others. Test packets use the same socket as the token, so testing every pair of nodes would
stall a large ring.
"""

from collections.abc import Collection
from typing import Final

from totemd.ids import NodeId

# Also limits how many quarantined nodes one member tests, and how many members test one quarantined node.
FAN_OUT: Final = 4
"""Maximum number of ring members to which one node sends link test packets."""


def neighbours(me: NodeId, nodes: Collection[NodeId]) -> list[NodeId]:
    """Return the nodes to which node `me` sends test packets: its nearest neighbours on both sides in ring order."""
    after_me = sorted(nodes, key=lambda nodeid: (nodeid < me, nodeid))
    return after_me if len(after_me) <= FAN_OUT else after_me[: FAN_OUT // 2] + after_me[-FAN_OUT // 2 :]


def share(me: NodeId, members: Collection[NodeId], tested: Collection[NodeId]) -> list[NodeId]:
    """Return the quarantined nodes to which member `me` must send test packets.

    Quarantined nodes are kept out of the ring until their network works again. `tested` lists those that are due for a
    test. The `members` divide the testing among themselves.
    """
    # The members divide this work so that a majority of them covers all quarantined nodes.
    place = sum([nodeid < me for nodeid in members])
    mine = [nodeid for at, nodeid in enumerate(sorted(tested)) if (place - at) % max(1, len(members)) < FAN_OUT]
    return neighbours(me, mine)


def retests(me: NodeId, nodeid: NodeId, faulty: Collection[tuple[NodeId, NodeId]]) -> bool:
    """Return whether member `me` probes the quarantined `nodeid` because their path is among the `faulty` ones."""
    # In a large ring, that member may not be among those that share the testing. If many paths fail, a few suffice.
    return me in sorted({end for path in faulty for end in path if end != nodeid})[:FAN_OUT]
