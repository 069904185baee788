"""Short messages of programs to those on one other node, outside of the order (protocol/, chapter "Services", cpg).

What everybody says to one, as that something is done, costs one packet each so, and not a place in the order, for which
several nodes would want the token.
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
    """One node's."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        node.gate.on_whisper = self.heard

    def say(self, nodeid: NodeId, group: bytes, pid: int, data: bytes) -> bool:
        """Send it now. False: that node is in no ring with this one, or does not know how, or it is too long."""
        node, core = self._node, self._node.ring.core
        if (
            core.membership.state is not State.OPERATIONAL
            or node.synchronizing
            or nodeid not in core.membership.memb
            or nodeid == node.nodeid
            # Both came together.
            or not core.membership.features.get(nodeid, 0) & FEATURE_BEATS
        ):
            return False
        packet = encode_whisper(Whisper(node.nodeid, core.membership.ring, pid, group, data))
        if len(packet) > node.netmtu_bytes - IP_UDP_HEADERS[True]:
            return False
        node.emit(Unicast(nodeid, packet))
        return True

    def heard(self, whisper: Whisper) -> None:
        """One has come; what is of another ring is late."""
        node = self._node
        if whisper.ring == node.ring.ring and not node.synchronizing:
            node.cpg.whispered(whisper.sender, whisper.pid, whisper.group, whisper.data)
