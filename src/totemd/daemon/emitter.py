"""Performs IO for the protocol state machine, which does none itself: for example, sends its tokens and messages."""

from collections.abc import Callable

from totemd.daemon.net.transport import Transport
from totemd.node import Node
from totemd.node.effects import NodeEffect
from totemd.node.held_effects import HeldEffects
from totemd.totem.effects import Broadcast, Unicast
lazy from totemd.daemon.net.knet_transport import KnetTransport


class Emitter:
    """Performs the IO that the protocol state machine requests, such as sending a packet."""

    def __init__(
        self,
        transport: Transport | KnetTransport,
        held: HeldEffects,
        perform: Callable[[NodeEffect], None],
        give_up: Callable[[str], None],
    ) -> None:
        """Create an emitter that sends packets through `transport`, and passes other IO requests to `perform`.

        `held` is the queue for requests that must wait until a disk write has finished. If the queue overflows,
        `give_up` is called with an error message.
        """
        self._transport = transport
        self._held = held
        self._perform = perform
        self._give_up = give_up
        self.node: Node | None = None
        """The node whose IO requests (effects) this object executes. It must be assigned before the node starts."""

    def emit(self, effect: NodeEffect) -> bool:
        """Perform the IO request `effect`, or queue it if a disk write has to finish first.

        Return whether such a disk write is in progress.
        """
        held, transport = self._held, self._transport
        if held.holding:
            if not held.add(effect):
                self._give_up("the disk is not responding")
        elif isinstance(effect, Unicast):
            transport.unicast(effect.nodeid, effect.data)
        elif isinstance(effect, Broadcast):
            transport.broadcast(effect.data, more=self.node is not None and self.node.sends_more)
        else:
            transport.flush()
            self._perform(effect)
        return held.writing
