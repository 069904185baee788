"""Reports the status of knet links in the form that corosync-cfgtool(8) expects."""

from typing import Final

from totemd.ids import NodeId
from totemd.knet import Knet
from totemd.knet.link import MTU_MAX
from totemd.node.context import NodeContext
from totemd.services.links import LinkStatus, NodeStatus, PeerLink

LOOPBACK: Final = 0
"""The link number that corosync always uses for its loopback link."""


class KnetNetwork:
    """Supplies knet link status and node addresses to the cfg service, which corosync-cfgtool queries."""

    def __init__(self, context: NodeContext, knet: Knet) -> None:
        self._context = context
        self._knet = knet

    def addresses(self, nodeid: NodeId) -> tuple[str, ...]:
        entry = self._context.configuration.node(nodeid)
        if entry is None:
            return ()
        return tuple(address for _, address in entry.links) or (entry.address,)

    def links(self) -> tuple[LinkStatus, ...]:
        configuration = self._context.configuration
        nodes = [entry.nodeid for entry in configuration.nodes]
        return tuple(
            LinkStatus(number, address, tuple((nodeid, self._connects(number, nodeid)) for nodeid in nodes))
            for number, address in configuration.local.links
        )

    def _connects(self, number: int, nodeid: NodeId) -> bool:
        peer = self._knet.peers.get(nodeid)
        return nodeid == self._context.nodeid or (peer is not None and number in peer.links and peer.links[number].up)

    def status(self, nodeid: NodeId) -> NodeStatus | None:
        peer = self._knet.peers.get(nodeid)
        if peer is None:
            return None
        own = {number: _with_scope_id(address) for number, address in self._context.configuration.local.links}
        if nodeid == self._context.nodeid:
            address = own.get(LOOPBACK)
            ways = () if address is None else (PeerLink(LOOPBACK, address, address, connected=True, mtu_bytes=MTU_MAX),)
            return NodeStatus(nodeid, True, ways)
        return NodeStatus(
            nodeid,
            peer.reachable,
            tuple(
                PeerLink(
                    number, own.get(number, ""), _with_scope_id(link.address), link.up, self._knet.payload_bytes(link)
                )
                for number, link in sorted(peer.links.items())
            ),
        )


def _with_scope_id(address: str) -> str:
    """Format a link address as corosync's tools do: an IPv6 address without a scope id gets a dummy one."""
    # Those tools show IPv6 addresses with the suffix "%2", whatever the interface.
    return f"{address}%2" if ":" in address and "%" not in address else address
