"""Performs a node's effects as they come: the token, and messages, go out without a detour."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from totemd.daemon.net.transport import Transport
from totemd.node import Node
from totemd.node.effects import NodeEffect
from totemd.node.held_effects import HeldEffects
from totemd.totem.effects import Broadcast, Unicast

if TYPE_CHECKING:
    from totemd.daemon.net.knet_transport import KnetTransport


class Emitter:
    """The `emit` of a node."""

    def __init__(
        self,
        transport: "Transport | KnetTransport",
        held: HeldEffects,
        perform: Callable[[NodeEffect], None],
        give_up: Callable[[str], None],
    ) -> None:
        """`perform` does what is no packet; `give_up` is told why the node cannot go on."""
        self._transport = transport
        self._held = held
        self._perform = perform
        self._give_up = give_up
        self.node: Node | None = None
        """To be set before it starts."""

    def emit(self, effect: NodeEffect) -> bool:
        """Perform an effect at once, or queue it after those that wait for the disk. Whether that is writing."""
        held, transport = self._held, self._transport
        if held.holding:
            if not held.add(effect):
                self._give_up("the disk does not answer")
        elif isinstance(effect, Unicast):
            transport.unicast(effect.nodeid, effect.data)
        elif isinstance(effect, Broadcast):
            # A lone one waits until our own clients have it: sending to many others takes longer than telling them.
            more = not transport.unsent or (self.node is not None and self.node.sends_more)
            transport.broadcast(effect.data, more=more)
        else:
            transport.flush()
            self._perform(effect)
        return held.writing
