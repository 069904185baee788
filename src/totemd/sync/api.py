"""The interface that a service implements to take part in synchronization (protocol/, chapter "Synchronization")."""

from typing import Protocol, runtime_checkable

from totemd.ids import NodeId, RingId


@runtime_checkable
class Synchronizable(Protocol):
    """A service that the sync engine calls once per regular membership, in ascending order of `service_id`."""

    @property
    def service_id(self) -> int: ...

    @property
    def name(self) -> str: ...

    def sync_init(self, transitional: tuple[NodeId, ...], members: tuple[NodeId, ...], ring: RingId) -> None:
        """Start a round, discarding anything left by an aborted one. `transitional` is a subset of `members`."""

    def sync_process(self) -> bool:
        """Multicast this node's state. Return False (queue full, or waiting) to be called after the next token."""

    def sync_activate(self) -> None:
        """Apply the states of all members, which have now been delivered, and notify clients."""

    def sync_abort(self) -> None:
        """Abort the round, because the membership changed again before it ended."""
