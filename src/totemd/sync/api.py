"""The interface that a service implements to take part in synchronization (protocol/, chapter "Synchronization")."""

from typing import Protocol, runtime_checkable

from totemd.ids import NodeId, RingId


@runtime_checkable
class Synchronizable(Protocol):
    """A service that exchanges its state with the other members after each membership change.

    Services synchronize one after another, in order of `service_id`.
    """

    @property
    def service_id(self) -> int: ...

    @property
    def name(self) -> str: ...

    def sync_init(self, transitional: tuple[NodeId, ...], members: tuple[NodeId, ...], ring: RingId) -> None:
        """Begin synchronizing this service for a new ring, discarding anything left by an aborted synchronization.

        `transitional` is the subset of `members` that comes from this node's previous ring.
        """

    def sync_process(self) -> bool:
        """Multicast this service's state to the ring, and return True when done.

        Return False if the service cannot finish yet, for example because the send queue is full. The method is then
        called again after the next token.
        """

    def sync_activate(self) -> None:
        """Finish synchronization: apply the state received from all members, and notify clients."""

    def sync_abort(self) -> None:
        """Abort this service's synchronization, because the membership changed again before it ended."""
