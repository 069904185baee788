"""Unordered unicasts: short messages from a client to clients on one other node (protocol/, chapter "Services", cpg).

They suit replies from many nodes to one, such as acknowledgements. Each reply takes one packet, and its sender need not
compete for the token as it would for an ordered multicast.
"""

from collections.abc import Callable

from totemd.ids import NodeId
from totemd.limits import IP_UDP_HEADERS
from totemd.node.context import NodeContext
from totemd.services.cpg import Cpg
from totemd.totem import capabilities
from totemd.totem.effects import Unicast
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring
from totemd.wire.packets import UnorderedUnicast, encode_unordered_unicast


class UnorderedUnicasts:
    """Sends and receives client messages that go directly from one node to another, outside the ring's total order."""

    def __init__(self, context: NodeContext, ring: Ring, carries: Callable[[NodeId], bool]) -> None:
        """`carries(nodeid)` says whether unicast reaches a member."""
        self._context = context
        self._ring = ring
        self._carries = carries

    def deliver_to(self, cpg: Cpg) -> None:
        """Set the process group service that receives incoming unicasts. Call this before the node starts."""
        self._cpg = cpg

    def say(self, nodeid: NodeId, group: bytes, pid: int, data: bytes) -> bool:
        """Send a client's message directly to one other member, outside the total order. Return whether it was sent.

        Nothing is sent if the data is too long or the membership is changing. The receiver must be a member that
        runs totemd, on a path that is not known to be broken.
        """
        context = self._context
        core = self._ring.core
        if (
            core.membership.state is not State.OPERATIONAL
            or context.synchronizing
            or nodeid == context.nodeid
            or not core.records.has(nodeid, capabilities.TOTEMD)
            or not self._carries(nodeid)
        ):
            return False
        packet = encode_unordered_unicast(UnorderedUnicast(context.nodeid, core.membership.ring, pid, group, data))
        if len(packet) > core.parameters.netmtu_bytes - IP_UDP_HEADERS[True]:
            return False
        context.emit(Unicast(nodeid, packet))
        return True

    def heard(self, whisper: UnorderedUnicast) -> None:
        """Deliver a message that another node sent directly to this one. Drop it if it is from another ring, or
        arrives during synchronization.
        """
        if whisper.ring == self._ring.ring and not self._context.synchronizing:
            self._cpg.whispered(whisper.sender, whisper.pid, whisper.group, whisper.data)
