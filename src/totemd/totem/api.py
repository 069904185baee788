"""The ring's interface to the layer above: totally ordered packets, and the membership changes between them.

The ring calls its `Upper` synchronously and in protocol order, so that the upper layers act at the same position in the
total order on every node (protocol/, chapters "Ordering" and "Recovery").
"""

from enum import Enum
from typing import Protocol

from totemd.ids import NodeId, RingId
from totemd.record import record
from totemd.totem.causes import Cause, Departure


class MembershipKind(Enum):
    """Whether a Totem configuration is transitional or regular. A membership change delivers both, in that order."""

    TRANSITIONAL = "transitional"
    REGULAR = "regular"


@record
class RingMembership:
    """A transitional or regular configuration, as the ring reports it after a membership change.

    Members are in ascending order of node id. Even a transitional configuration carries the new regular ring's id.
    """

    kind: MembershipKind
    ring: RingId
    members: tuple[NodeId, ...]
    joined: tuple[NodeId, ...]
    left: tuple[NodeId, ...]
    reason: str
    """The reason for the change, for people ("node 3 left", "token lost; node 2 did not answer")."""
    cause: Cause
    """What triggered the membership change, in machine-readable form. See `reason` for a text."""
    departures: tuple[Departure, ...] = ()
    """For each node that has left the ring, how it departed (for example by clean shutdown or crash)."""
    largest_part: tuple[NodeId, ...] = ()
    """The largest set of members that were together in one ring before this change.

    When partitions merge, this is the biggest partition. Empty in a transitional configuration.
    """
    summary: str = ""
    """The short form of `reason`. Empty in a transitional configuration."""


class Upper(Protocol):
    """The callbacks through which the ring reports packets, membership changes and token visits to the layer above."""

    def packet_delivered(self, sender: NodeId, payload: bytes) -> None:
        """Handle the next packet in the total order."""

    def members_departing(self, left: tuple[NodeId, ...]) -> None:
        """Note that the next transitional configuration lacks `left`. Old messages may still come before it."""

    def membership_changed(self, change: RingMembership) -> None:
        """Handle a membership change at this position in the total order."""

    def token_received(self) -> None:
        """Called when a valid token arrives. Queue any partly filled packet, so that it can be sent right away."""

    def token_sent(self) -> None:
        """Called when this node has finished with the token. Run the next step of service synchronization, if any."""

    def waits_for_token(self) -> bool:
        """Return whether the layer above the ring needs the token, to send messages or to synchronize services."""

    def switch_reassembly(self) -> None:
        """Set partly reassembled messages aside, and use separate buffers until service synchronization completes.

        Called during a membership change, after the old ring's last packets have been delivered.
        """
