"""Status warnings about lost multicast and broken unicast paths, which the ring works around."""

from collections.abc import Sequence
from typing import Final

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.node.nodelist.report import RingWarning
from totemd.services.history.event_texts import listed

MULTICAST: Final = "multicast"
"""Warning kind: broadcasts go by unicast. The node ids are those of the nodes that miss multicasts."""
UNICAST: Final = "unicast"
"""Warning kind: unicast between two members is lost. The node ids are (this node, the other)."""


def multicast_warning(configuration: Configuration, unheard: Sequence[NodeId], deaf: Sequence[NodeId]) -> RingWarning:
    """Warn that this node misses the multicasts of the nodes `unheard`, and that the nodes `deaf` miss its own."""
    me = configuration.local.nodeid
    ways = [f"from {listed(tuple(unheard))} to node {me}"] if unheard else []
    ways += [f"from node {me} to {listed(tuple(deaf))}"] if deaf else []
    protocol = "MLD" if configuration.transport.ipv6 else "IGMP"
    text = (
        f"multicast {' and '.join(ways)} is lost, so the ring uses unicast there, which is slower. The usual cause is "
        f"a switch with {protocol} snooping but no querier"
    )
    remedy = (
        f"enable its {protocol} querier (for a Linux bridge, "
        "`ip link set BRIDGE type bridge mcast_querier 1` on its host), or allow multicast in the firewalls. "
        "The ring returns to multicast by itself"
    )
    return RingWarning(MULTICAST, tuple(sorted([*deaf, me] if unheard else deaf)), text, remedy)


def unicast_warning(configuration: Configuration, other: NodeId, *, inbound_works: bool) -> RingWarning:
    """Warn that echoes to the member `other` go unanswered. `inbound_works` says that its own echoes arrive."""
    local, node = configuration.local, configuration.node(other)
    me, address = local.nodeid, "ADDRESS" if node is None else node.address
    look = f"`ip route get {address}` on node {me}"
    if inbound_works:
        way = f"from node {me} to node {other} is lost"
    else:
        way = f"between node {me} and node {other} is lost in at least one direction"
        look = f"{look}, and `ip route get {local.address}` on node {other}"
    text = f"unicast {way}. The ring avoids this path, but may exclude one of the two nodes at a membership change"
    return RingWarning(UNICAST, (me, other), text, f"check the route with {look}, and the firewalls of both nodes")
