"""What status says where packets get lost: at which node, if that can be told."""

from collections.abc import Mapping
from typing import Final, TypeAlias

from totemd.ids import NodeId
from totemd.node.nodelist.report import RingWarning

Way: TypeAlias = tuple[NodeId, NodeId]
"""From the first node to the second."""

LOSS: Final = "loss"
"""The first node of such a warning loses packets, or those between it and the only other one get lost."""

MUCH: Final = 0.1
"""From here on a loss is told. Rings get over a tenth of that unnoticed."""
SOME: Final = 0.05
"""From here on it says something of who is to blame."""

LOOK_AT: Final = "look at cable, switch port and interface there (ip -s link)"


def loss_warnings(losses: Mapping[Way, float]) -> list[RingWarning]:
    """For each node that loses much on its ways to several others, and for what is left of such ways."""
    left = {way: share for way, share in losses.items() if share >= SOME}
    found = []
    while max(left.values(), default=0.0) >= MUCH:
        others: dict[NodeId, set[NodeId]] = {}
        sums: dict[NodeId, float] = {}
        for (one, other), share in left.items():
            for nodeid, far in ((one, other), (other, one)):
                others.setdefault(nodeid, set()).add(far)
                sums[nodeid] = sums.get(nodeid, 0.0) + share
        # Whose loss explains the most. In a cluster of two it may be either's.
        worst = min(others, key=lambda nodeid: (-len(others[nodeid]), -sums[nodeid], nodeid))
        sent = max((share for way, share in left.items() if way[0] == worst), default=0.0)
        got = max((share for way, share in left.items() if way[1] == worst), default=0.0)
        found.append(_warning(worst, sorted(others[worst]), sent, got))
        left = {way: share for way, share in left.items() if worst not in way}
    return found


def _warning(nodeid: NodeId, others: list[NodeId], sent: float, got: float) -> RingWarning:
    if len(others) == 1:
        text = f"{max(sent, got):.0%} of the packets between node {nodeid} and node {others[0]} get lost"
        return RingWarning(LOSS, (nodeid, *others), f"{text}: {LOOK_AT}")
    parts = [f"{sent:.0%} of what it sends"] if sent else []
    parts += [f"{got:.0%} of what is sent to it"] if got else []
    return RingWarning(LOSS, (nodeid, *others), f"node {nodeid} loses packets, {' and '.join(parts)}: {LOOK_AT}")
