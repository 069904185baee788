"""The service (id 33) through which members exchange their nodelists.

The service also carries:

- the results of configuration reloads;
- notices that a node is about to pause, for example for a VM snapshot;
- requests to readmit a node that was excluded from the ring because of bad links.
"""

from collections.abc import Callable, Mapping

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.node.nodelist.in_force import Nodelists
from totemd.totem.api import RingMembership
from totemd.wire.nodelists import STATEMENT_FUNCTION


class NodelistService:
    """The ring service through which members exchange nodelists. It passes each message to the handler for its type."""

    def __init__(self, nodelists: Nodelists, other_handlers: Mapping[int, Callable[[NodeId, bytes], None]]) -> None:
        self._nodelists = nodelists
        self._handlers = {STATEMENT_FUNCTION: nodelists.receive, **other_handlers}

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        handler = self._handlers.get(function)
        if handler is None:
            raise BadPacket(
                "nodelists function unknown",
                text=f"node {sender} sent the unknown message type {function} to the nodelists service",
            )
        handler(sender, message)

    def membership_changed(self, change: RingMembership) -> None:
        self._nodelists.ring_begins(change.members)

    def retry_pending(self) -> bool:
        return self._nodelists.retry_pending()
