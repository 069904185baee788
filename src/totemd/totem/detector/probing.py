"""Which nodes are sent probes (protocol/, chapter "Failure detection").

Probes share a socket with the token. If every pair of a large ring exchanged them, they would cause the stalls that
they are meant to explain, so each node probes a few others.
"""

from collections.abc import Collection
from typing import Final

from totemd.ids import NodeId

FAN_OUT: Final = 4
"""How many members and how many excluded nodes one node probes, and how many members probe an excluded node."""


def neighbours(me: NodeId, nodes: Collection[NodeId]) -> list[NodeId]:
    """Return those of the other nodes that are nearest in ring order, on both sides: the token passes among them."""
    after_me = sorted(nodes, key=lambda nodeid: (nodeid < me, nodeid))
    return after_me if len(after_me) <= FAN_OUT else after_me[: FAN_OUT // 2] + after_me[-FAN_OUT // 2 :]


def share(me: NodeId, members: Collection[NodeId], tested: Collection[NodeId]) -> list[NodeId]:
    """Return the nodes on probation that member `me` probes. A majority covers every one of them."""
    place = sum([nodeid < me for nodeid in members])
    mine = [nodeid for at, nodeid in enumerate(sorted(tested)) if (place - at) % max(1, len(members)) < FAN_OUT]
    return neighbours(me, mine)
