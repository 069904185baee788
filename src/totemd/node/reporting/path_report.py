"""Status warnings about lost multicast and broken unicast paths, which the ring works around."""

from collections.abc import Sequence
from typing import Final

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.naming import join_texts, listed, mention, say
from totemd.node.nodelist.report import RingWarning

MULTICAST: Final = "multicast"
"""Warning kind: broadcasts go by unicast. The node ids are those of the nodes that miss multicasts."""
UNICAST: Final = "unicast"
"""Warning kind: unicast between two members is lost. The node ids are (this node, the other)."""


def multicast_warning(configuration: Configuration, unheard: Sequence[NodeId], deaf: Sequence[NodeId]) -> RingWarning:
    """Warn that this node misses the multicasts of the nodes `unheard`, and that the nodes `deaf` miss its own."""
    me = configuration.local.nodeid
    ways = [say("from {} to {}", listed(tuple(unheard)), mention(me))] if unheard else []
    ways += [say("from {} to {}", mention(me), listed(tuple(deaf)))] if deaf else []
    protocol = "MLD" if configuration.transport.ipv6 else "IGMP"
    text = say(
        "multicast {} is lost, so the ring uses unicast there, which is slower. The usual cause is a switch "
        "with {} snooping but no querier",
        join_texts(" and ", ways),
        protocol,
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
    look = say("`ip route get {}` on {}", address, mention(me))
    if inbound_works:
        way = say("from {} to {} is lost", mention(me), mention(other))
    else:
        way = say("between {} and {} is lost in at least one direction", mention(me), mention(other))
        look = say("{}, and `ip route get {}` on {}", look, local.address, mention(other))
    text = say(
        "unicast {}. The ring avoids this path, but may exclude one of the two nodes at a membership change", way
    )
    return RingWarning(
        UNICAST, (me, other), text, say("check the route with {}, and the firewalls of both nodes", look)
    )
