"""Status warnings about packet loss, attributed to a single node where possible."""

from collections.abc import Mapping
from typing import Final

from totemd.ids import NodeId
from totemd.naming import mention, say
from totemd.node.nodelist.report import RingWarning

type Way = tuple[NodeId, NodeId]
"""One direction of the network path between two nodes, as (sender id, receiver id)."""

# The warning lists the likely faulty node first. If it lists only two nodes, either may be at fault.
LOSS: Final = "loss"
"""Identifier of the status warning about high packet loss."""

# For comparison, a loss of 1 % has no noticeable effect on a ring.
WARNING_LOSS: Final = 0.1
"""The fraction of lost packets at which a status warning appears."""
EVIDENCE_LOSS: Final = 0.05
"""Packet loss below this fraction is ignored when deciding which node a packet loss warning blames."""

LOOK_AT: Final = "check the cable, switch port and interface of each node named (ip -s link)"


def loss_warnings(losses: Mapping[Way, float]) -> list[RingWarning]:
    """Return status warnings about high packet loss. Lossy paths that share a node are combined into one warning
    that blames that node.
    """
    left = {way: share for way, share in losses.items() if share >= EVIDENCE_LOSS}
    found = []
    while max(left.values(), default=0.0) >= WARNING_LOSS:
        others: dict[NodeId, set[NodeId]] = {}
        sums: dict[NodeId, float] = {}
        for (one, other), share in left.items():
            for nodeid, far in ((one, other), (other, one)):
                others.setdefault(nodeid, set()).add(far)
                sums[nodeid] = sums.get(nodeid, 0.0) + share
        # Blame the node that explains the most loss. With two nodes it could be either.
        worst = min(others, key=lambda nodeid: (-len(others[nodeid]), -sums[nodeid], nodeid))
        sent = max((share for way, share in left.items() if way[0] == worst), default=0.0)
        got = max((share for way, share in left.items() if way[1] == worst), default=0.0)
        found.append(_warning(worst, sorted(others[worst]), sent, got))
        left = {way: share for way, share in left.items() if worst not in way}
    return found


def _warning(nodeid: NodeId, others: list[NodeId], sent: float, got: float) -> RingWarning:
    if len(others) == 1:
        text = say(
            "{:.0%} of the packets between {} and {} are lost", max(sent, got), mention(nodeid), mention(others[0])
        )
        return RingWarning(LOSS, (nodeid, *others), text, LOOK_AT, ": ")
    parts = [f"{sent:.0%} of its outgoing traffic"] if sent else []
    parts += [f"{got:.0%} of its incoming traffic"] if got else []
    return RingWarning(
        LOSS, (nodeid, *others), say("{} loses packets, {}", mention(nodeid), " and ".join(parts)), LOOK_AT, ": "
    )
