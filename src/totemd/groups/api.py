"""The interfaces of the groups layer to the ring below it and the node above it (protocol/, chapter "Groups")."""

from enum import IntEnum
from typing import Protocol

from totemd.ids import NodeId
from totemd.totem.api import RingMembership


class RingPort(Protocol):
    """The interface of the Totem ring that the groups layer sends its packets through.

    The ring has two send queues. The transitional queue is in use from startup, and from each ring installation, until
    `synchronized()`; the regular queue is in use otherwise. When the ring delivers a transitional configuration to
    `membership_changed`, `submit` still uses the previous queue.
    """

    @property
    def send_queue_free(self) -> int:
        """The number of packets that still fit into the current send queue."""

    def submit(self, payload: bytes, safe: bool, goes_on: bool) -> bool:
        """Add a packet to the current send queue. Return False if the queue is full or the node has left the ring.

        `goes_on` means that the next packet continues the same message.
        """

    def restart_unfinished(self, preface: bytes) -> None:
        """Resend a partly sent message of the current queue from its start, preceded by the packet `preface`."""

    def synchronized(self) -> None:
        """Switch to the regular send queue, because synchronization has completed."""

    def request_token(self) -> None:
        """Request a token visit, so that an idle token does not stay parked."""


class GroupsUpper(Protocol):
    """The callbacks of the groups layer. They run at the same position in the total order on every node."""

    def message_delivered(self, group: bytes, sender: NodeId, body: bytes) -> None:
        """Handle a message for `group`. If this raises BadPacket, the error is counted and delivery continues."""

    def messages_delivered(self, sender: NodeId, bodies: list[bytes]) -> bool:
        """Handle all SERVICE_GROUP messages of one packet as a batch.

        Return False, without processing any of them, to have each passed to `message_delivered` instead.
        """

    def membership_changed(self, change: RingMembership) -> None:
        """Handle a transitional or regular membership."""

    def token_sent(self) -> None:
        """Run a step of service synchronization, if one is due. Called after this node has forwarded the token."""

    def waits_for_token(self) -> bool:
        """Return whether the upper layer needs a token visit, because it has a synchronization step to run in
        `token_sent`."""


class QueueLevel(IntEnum):
    """The fill level of the send queue, as defined by corosync's rate limiter."""

    LOW = 0
    GOOD = 1
    HIGH = 2
    CRITICAL = 3
