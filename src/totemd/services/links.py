"""The status of the links to the nodes in the nodelist, as the cfg service reports it to corosync-cfgtool(8)."""

from ipaddress import ip_address
from typing import Final, Protocol

from totemd.ids import NodeId
from totemd.limits import MCAST_HEADER_SIZE
from totemd.record import record

LINK_NUMBER: Final = 0
"""The link number reported for the udp and udpu transports when they use a single link."""


@record
class PeerLink:
    """The status of one link from this node to another: addresses, connectivity and MTU."""

    number: int
    # With the transports udp and udpu, this is the remote node's address, not the local one.
    source: str
    """The IP address that corosync-cfgtool shows as the link's source.

    With knet, it is this node's address. With a single udp or udpu link (`OneLink`), it is the other node's.
    """
    destination: str
    connected: bool
    mtu_bytes: int
    """The maximum payload of one datagram."""


@record
class NodeStatus:
    """Whether a node is reachable from this node, and the state of each network link to it."""

    nodeid: NodeId
    reachable: bool
    ways: tuple[PeerLink, ...]


@record
class LinkStatus:
    """The status of one of this node's links: its number, its local address, and which nodes it reaches."""

    number: int
    address: str
    connected: tuple[tuple[NodeId, bool], ...] | None
    """A (node id, reachable over this link) pair for each node, in nodelist order.

    None if the transport does not monitor the link.
    """


class Network(Protocol):
    """The interface through which the cfg service reads node addresses and link status from the transport."""

    def addresses(self, nodeid: NodeId) -> tuple[str, ...]:
        """Return a node's IP addresses, one per link; empty if the node is not in the nodelist."""

    def links(self) -> tuple[LinkStatus, ...]:
        """Return the local address and connectivity of each of this node's links."""

    def status(self, nodeid: NodeId) -> NodeStatus | None:
        """Return the status of the links to node `nodeid`. May return None if the node is not in the nodelist."""


class NoNetwork:
    """A placeholder source of link status that reports no addresses and no links."""

    def addresses(self, nodeid: NodeId) -> tuple[str, ...]:
        return ()

    def links(self) -> tuple[LinkStatus, ...]:
        return ()

    def status(self, nodeid: NodeId) -> NodeStatus | None:
        return None


class Ring(Protocol):
    """A read-only view of a node's ring (members, addresses, MTU), used to report link status for udp and udpu."""

    @property
    def nodeid(self) -> NodeId:
        """This node's id."""

    @property
    def netmtu_bytes(self) -> int:
        """The ring's current maximum packet size."""

    def address_of(self, nodeid: NodeId) -> str | None:
        """Return a node's IP address, or None if the node is not in the nodelist."""

    def in_ring(self, nodeid: NodeId) -> bool:
        """Return whether the node is in the latest regular configuration."""


class OneLink:
    """Link status for the single-link transports udp and udpu. Only ring members count as reachable."""

    def __init__(self, ring: Ring) -> None:
        self._ring = ring

    def addresses(self, nodeid: NodeId) -> tuple[str, ...]:
        address = self._ring.address_of(nodeid)
        return () if address is None else (address,)

    def links(self) -> tuple[LinkStatus, ...]:
        return (LinkStatus(LINK_NUMBER, self._ring.address_of(self._ring.nodeid) or "", None),)

    def status(self, nodeid: NodeId) -> NodeStatus:
        """Return the status of the link to node `nodeid`. For a node outside the nodelist, the result has no links."""
        reachable = self._ring.in_ring(nodeid)
        mtu_bytes = max(self._ring.netmtu_bytes - 2 * MCAST_HEADER_SIZE, 0)
        ways = tuple(PeerLink(LINK_NUMBER, address, "", reachable, mtu_bytes) for address in self.addresses(nodeid))
        return NodeStatus(nodeid, reachable, ways)


def packed_address(address: str) -> tuple[bool, bytes]:
    """Return whether a numeric address is IPv6, and its bytes in network order."""
    parsed = ip_address(address)
    return parsed.version == 6, parsed.packed
