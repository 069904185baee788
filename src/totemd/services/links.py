"""The status of links to the listed nodes, as the cfg service reports it (cfgtool(8))."""

from ipaddress import ip_address
from typing import Final, Protocol

from totemd.ids import NodeId
from totemd.limits import MCAST_HEADER_SIZE
from totemd.record import record

LINK_NUMBER: Final = 0
"""The number of the only link of udp and udpu."""


@record
class PeerLink:
    """A link to a node."""

    number: int
    source: str
    """The address that cfgtool prints as the local end. With udp and udpu it is the queried node's address."""
    destination: str
    connected: bool
    mtu_bytes: int
    """The maximum payload of one datagram."""


@record
class NodeStatus:
    """A node's reachability and the links to it."""

    nodeid: NodeId
    reachable: bool
    ways: tuple[PeerLink, ...]


@record
class LinkStatus:
    """This node's end of a link."""

    number: int
    address: str
    connected: tuple[tuple[NodeId, bool], ...] | None
    """The listed nodes in file order, each with whether this link reaches it; None if the transport does not monitor
    its link."""


class Network(Protocol):
    """The interface through which the cfg service reads node addresses and link status from the transport."""

    def addresses(self, nodeid: NodeId) -> tuple[str, ...]:
        """Return a node's numeric addresses, one per link; empty if it is not listed."""

    def links(self) -> tuple[LinkStatus, ...]:
        """Return this node's link endpoints."""

    def status(self, nodeid: NodeId) -> NodeStatus | None:
        """Return a node's link status; None if the transport has none for an unlisted node."""


class NoNetwork:
    """A null network, without addresses or links."""

    def addresses(self, nodeid: NodeId) -> tuple[str, ...]:
        return ()

    def links(self) -> tuple[LinkStatus, ...]:
        return ()

    def status(self, nodeid: NodeId) -> NodeStatus | None:
        return None


class Ring(Protocol):
    """The addresses and ring membership from which the link status of the udp and udpu transports is derived."""

    @property
    def nodeid(self) -> NodeId:
        """This node's id."""

    @property
    def netmtu_bytes(self) -> int:
        """The ring's current maximum packet size."""

    def address_of(self, nodeid: NodeId) -> str | None:
        """Return a listed node's numeric address."""

    def in_ring(self, nodeid: NodeId) -> bool:
        """Return whether the node is in the latest regular configuration."""


class OneLink:
    """Link status for the single-link transports udp and udpu, where a node counts as reachable exactly if it is a ring
    member."""

    def __init__(self, ring: Ring) -> None:
        self._ring = ring

    def addresses(self, nodeid: NodeId) -> tuple[str, ...]:
        address = self._ring.address_of(nodeid)
        return () if address is None else (address,)

    def links(self) -> tuple[LinkStatus, ...]:
        return (LinkStatus(LINK_NUMBER, self._ring.address_of(self._ring.nodeid) or "", None),)

    def status(self, nodeid: NodeId) -> NodeStatus:
        """Return a node's link status. An unlisted node has no links."""
        reachable = self._ring.in_ring(nodeid)
        mtu_bytes = max(self._ring.netmtu_bytes - 2 * MCAST_HEADER_SIZE, 0)
        ways = tuple(PeerLink(LINK_NUMBER, address, "", reachable, mtu_bytes) for address in self.addresses(nodeid))
        return NodeStatus(nodeid, reachable, ways)


def packed_address(address: str) -> tuple[bool, bytes]:
    """Return whether a numeric address is IPv6, and its bytes in network order."""
    parsed = ip_address(address)
    return parsed.version == 6, parsed.packed
