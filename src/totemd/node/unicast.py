"""Unordered unicasts: short messages from a client to clients on one other node (protocol/, chapter "Services", cpg).

A many-to-one message such as an acknowledgement costs one packet per sender this way. Ordering it would make several
nodes compete for the token.
"""

from typing import TYPE_CHECKING

from totemd.ids import NodeId
from totemd.limits import IP_UDP_HEADERS
from totemd.totem.core import State
from totemd.totem.effects import Unicast
from totemd.wire.packets import FEATURE_BEATS, Whisper, encode_whisper

if TYPE_CHECKING:
    from totemd.node.node import Node


class Whispers:
    """Sends and receives one node's unordered unicasts."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        node.gate.on_whisper = self.heard

    def say(self, nodeid: NodeId, group: bytes, pid: int, data: bytes) -> bool:
        """Send a client's message as an unordered unicast to one member. Return False, without sending, if the node is
        not a member or lacks support, or the data is too long."""
        node, core = self._node, self._node.ring.core
        if (
            core.membership.state is not State.OPERATIONAL
            or node.synchronizing
            or nodeid not in core.membership.memb
            or nodeid == node.nodeid
            # Beats and unordered unicasts were introduced together and share a feature bit.
            or not core.membership.features.get(nodeid, 0) & FEATURE_BEATS
        ):
            return False
        packet = encode_whisper(Whisper(node.nodeid, core.membership.ring, pid, group, data))
        if len(packet) > node.netmtu_bytes - IP_UDP_HEADERS[True]:
            return False
        node.emit(Unicast(nodeid, packet))
        return True

    def heard(self, whisper: Whisper) -> None:
        """Deliver a received unicast, unless it is a late one from another ring."""
        node = self._node
        if whisper.ring == node.ring.ring and not node.synchronizing:
            node.cpg.whispered(whisper.sender, whisper.pid, whisper.group, whisper.data)
