"""The interfaces of the groups layer to the ring below it and the node above it (protocol/, chapter "Groups")."""

from enum import IntEnum
from typing import Protocol

from totemd.ids import NodeId
from totemd.totem.api import RingMembership


class RingPort(Protocol):
    """The interface of the Totem ring through which the groups layer (corosync's totempg) sends its packets."""

    # The ring has two send queues. It uses the transitional queue at startup and while the services synchronize after a
    # ring change, and the regular queue otherwise. It switches to the transitional queue only after it has delivered
    # the transitional configuration.

    @property
    def send_queue_free(self) -> int:
        """How many more packets `submit` would accept now."""

    def submit(self, payload: bytes, safe: bool, goes_on: bool, needs_confirmation: bool) -> bool:
        """Queue a packet for multicast. Return False if the queue is full or this node has left the ring.

        `safe` requests Totem's safe delivery: the packet is delivered only after all members have received it. Set
        `goes_on` if the packet ends with a fragment of a message that continues in the next packet. Set
        `needs_confirmation` if a sequencer shall ask a majority to acknowledge the packet.
        """

    def restart_unfinished(self, preface: bytes) -> None:
        """Resend a fragmented message from its first fragment, if a membership change interrupted it.

        The packet `preface` is sent first, to make receivers discard the fragments that they already have.

        This method looks only at the active send queue: the synchronization queue while services synchronize, and the
        regular queue otherwise.
        """

    def synchronized(self) -> None:
        """Tell the ring that service synchronization has completed, so that it resumes sending ordinary messages."""

    def request_token(self) -> None:
        """Ask for the token because this node has something to send. On an idle ring, the token may be on hold."""


class GroupsUpper(Protocol):
    """The callbacks through which the groups layer (corosync's totempg) delivers messages and memberships to the node.

    Deliveries happen at the same position in the total order on every node.
    """

    def message_delivered(self, group: bytes, sender: NodeId, body: bytes) -> None:
        """Handle a message for `group`. If this raises BadPacket, the error is counted and delivery continues."""

    def messages_delivered(self, sender: NodeId, bodies: list[bytes]) -> bool:
        """Handle, as one batch, all the service messages (cpg, quorum and so on) that arrived in one packet.

        Return False, without processing any of them, to have each passed to `message_delivered` instead.
        """

    def members_departing(self, left: tuple[NodeId, ...]) -> None:
        """Note that the next transitional configuration lacks `left`. Old messages may still come before it."""

    def membership_changed(self, change: RingMembership) -> None:
        """Handle a change of the ring's membership (a transitional or regular configuration)."""

    def token_sent(self) -> None:
        """Run the next step of service synchronization, if one is due. Called after this node forwards the token."""

    def waits_for_token(self) -> bool:
        """Return whether service synchronization (cpg, quorum and so on) is waiting for the token to come round.

        Synchronization advances in `token_sent`, which is called after this node forwards the token.
        """


class QueueLevel(IntEnum):
    """How full the ring's send queue is, in the four levels that corosync uses to throttle clients."""

    LOW = 0
    GOOD = 1
    HIGH = 2
    CRITICAL = 3
