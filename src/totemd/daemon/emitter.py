"""Immediate execution of the actions that a node requests (its effects), so that the token and messages are sent
without queueing."""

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
    """The object that carries out each action (effect) that a node requests through its `emit` callback, such as
    sending a packet."""

    def __init__(
        self,
        transport: "Transport | KnetTransport",
        held: HeldEffects,
        perform: Callable[[NodeEffect], None],
        give_up: Callable[[str], None],
    ) -> None:
        """Create an emitter that sends packets through `transport`, and queues effects in `held` during a disk write.

        `perform` handles all effects other than packets. `give_up` is called with the reason for a fatal error.
        """
        self._transport = transport
        self._held = held
        self._perform = perform
        self._give_up = give_up
        self.node: Node | None = None
        """The node whose IO requests (effects) this object executes. It must be assigned before the node starts."""

    def emit(self, effect: NodeEffect) -> bool:
        """Carry out an action (effect) of the node now, or queue it if earlier ones are waiting for a disk write.

        Returns whether a disk write is pending.
        """
        held, transport = self._held, self._transport
        if held.holding:
            if not held.add(effect):
                self._give_up("the disk is not responding")
        elif isinstance(effect, Unicast):
            transport.unicast(effect.nodeid, effect.data)
        elif isinstance(effect, Broadcast):
            # Hold back a single message until local clients have it: sending to many nodes takes longer than that.
            more = not transport.unsent or (self.node is not None and self.node.sends_more)
            transport.broadcast(effect.data, more=more)
        else:
            transport.flush()
            self._perform(effect)
        return held.writing
