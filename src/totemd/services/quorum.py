"""The quorum service (3): tells clients the ring's members and whether they have quorum.

It sends no messages. A provider (votequorum) decides on quorum; without one, every ring is quorate. After a membership
change, clients get events in this order: this service's membership, votequorum's nodelist, this service's quorum state,
votequorum's quorum state (protocol/, chapter "Services").
"""

from collections.abc import Collection
from typing import ClassVar, Final

from totemd.errors import BadPacket, Code, ServiceError
from totemd.ids import NO_RING, NodeId, RingId
from totemd.record import record
from totemd.services.base import Host, Listener, ServiceId
from totemd.totem.api import MembershipKind, RingMembership

TYPE_FREE: Final = 0
"""The quorum type of a cluster without a quorum provider, which is always quorate."""
TYPE_SET: Final = 1
"""The quorum type of a cluster in which a quorum provider (votequorum) decides on quorum."""

MODEL_NOTIFICATION: Final = 0
"""The `model` that a client passes to `track_start` to subscribe to quorum events only."""
MODEL_MEMBERSHIP: Final = 1
"""The `model` that a client passes to `track_start` to subscribe to both quorum and membership events."""


@record
class QuorumView:
    """A ring's id, its sorted members, and whether the quorum provider (votequorum) finds it quorate."""

    quorate: bool
    ring: RingId
    members: tuple[NodeId, ...]


@record
class MembershipChanged:
    """The event that tells quorum clients a new ring's members and which nodes joined and left, each sorted by id.

    A node that left and came back within one change is in both `joined` and `left`.
    """

    ring: RingId
    members: tuple[NodeId, ...]
    joined: tuple[NodeId, ...]
    left: tuple[NodeId, ...]


@record
class QuorumNotification:
    """The event that tells clients whether the ring is quorate.

    It is sent for every new ring, even if quorum is unchanged.
    """

    quorate: bool
    ring: RingId
    members: tuple[NodeId, ...]


class Quorum:
    """The quorum service (id 3), which reports membership and quorum state to clients. The quorum provider must call
    `provider_changed` with its results."""

    service_id: ClassVar[int] = ServiceId.QUORUM
    name: ClassVar[str] = "quorum"
    message_kinds: ClassVar[int] = 0

    def __init__(self, host: Host, *, has_provider: bool) -> None:
        self._host = host
        self._has_provider = has_provider
        self._quorate = not has_provider
        self._view = QuorumView(self._quorate, NO_RING, ())
        self._withdrawal = QuorumView(False, NO_RING, ())
        """What a stop would report. It names the newest ring, which may not have synchronized yet."""
        self._membership = MembershipChanged(NO_RING, (), (), ())
        self._next = self._membership
        self._stayed: tuple[NodeId, ...] = ()
        """The members of the newest ring that came with this node from the ring before it."""
        self._listeners: list[tuple[Listener, int]] = []

    @property
    def membership(self) -> MembershipChanged:
        """The ring id and members last reported to quorum clients, as an event with empty `joined` and `left`.

        The value is updated whenever a ring completes service synchronization. Initially, the ring id is the
        placeholder NO_RING.
        """
        return MembershipChanged(self._membership.ring, self._membership.members, (), ())

    def awaited(self, ring: RingId) -> MembershipChanged | None:
        """Return the event that will report `ring`, if that ring has formed and is still synchronizing."""
        return self._next if self._membership.ring != ring == self._next.ring else None

    def change_since(self, before: Collection[NodeId], members: Collection[NodeId], ring: RingId) -> MembershipChanged:
        """Return the event that reports the newest ring to a client that knows the members `before`."""
        kept = set(before).intersection(self._stayed, members)
        joined = set(members) - kept
        left = set(before) - kept
        return MembershipChanged(ring, tuple(sorted(members)), tuple(sorted(joined)), tuple(sorted(left)))

    @property
    def view(self) -> QuorumView:
        """The ring, members and quorum state that the quorum provider last reported.

        Until a provider has reported, there are no members and the ring id is the placeholder NO_RING.
        """
        return self._view

    def get_quorate(self) -> bool:
        """Return whether this node's partition is quorate."""
        return self._quorate

    def get_type(self) -> int:
        """Return TYPE_SET if there is a quorum provider, otherwise TYPE_FREE."""
        return TYPE_SET if self._has_provider else TYPE_FREE

    def track_start(self, listener: Listener, model: int, *, current: bool, changes: bool) -> None:
        """Subscribe a client to quorum notifications.

        If `current` is True, the current state is sent at once. If `changes` is True, later changes are sent. `model`
        is libquorum's QUORUM_MODEL_V0 or QUORUM_MODEL_V1.

        Raise ServiceError (INVALID_PARAM) for any other model. Raise ServiceError (EXIST) if the client is already
        subscribed; the current state is still sent if requested.
        """
        if model not in (MODEL_NOTIFICATION, MODEL_MEMBERSHIP):
            raise ServiceError(
                Code.INVALID_PARAM,
                f"invalid quorum tracking model {model}: expected 0 (QUORUM_MODEL_V0) or 1 (QUORUM_MODEL_V1)",
            )
        if current:
            if model == MODEL_MEMBERSHIP:
                listener.push(self.membership)
            listener.push(self._notification())
        if any(known is listener for known, _ in self._listeners):
            raise ServiceError(Code.EXIST, "this client is already tracking quorum changes")
        if changes:
            self._listeners.append((listener, model))

    def track_stop(self, listener: Listener) -> None:
        """Unregister the listener, if it is registered."""
        self._listeners = [known for known in self._listeners if known[0] is not listener]

    def provider_changed(self, view: QuorumView) -> None:
        """Store the quorum state that votequorum has calculated, and send it to the subscribed clients.

        Called after each new ring has synchronized, and whenever quorum changes. A loss does not wait for
        the synchronization.
        """
        if view.quorate != self._quorate:
            if view.quorate:
                self._host.log("notice", "this node is within the primary component and provides service")
            else:
                text = "this node is within the non-primary component and does not provide service"
                self._host.log("warning", text)
        self._publish(view)

    def withdraw(self) -> None:
        """Report that this node has no quorum, because it is stopping. The provider must report nothing afterwards."""
        if self._quorate:
            self._publish(self._withdrawal)

    def _publish(self, view: QuorumView) -> None:
        self._quorate = view.quorate
        self._view = view
        event = self._notification()
        for listener, _ in list(self._listeners):
            listener.push(event)

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        raise BadPacket(
            "quorum has no messages",
            f"node {sender} sent message type {function} to the quorum service, but that service does not use messages",
        )

    def membership_changed(self, change: RingMembership) -> None:
        """Only take note: this service reports a new membership after synchronization."""
        if change.kind is MembershipKind.REGULAR and self._has_provider:
            self._withdrawal = QuorumView(False, change.ring, change.members)

    def retry_pending(self) -> bool:
        """Do nothing and return True. This service never multicasts, so it has no messages to retry."""
        return True

    def sync_init(self, transitional: tuple[NodeId, ...], members: tuple[NodeId, ...], ring: RingId) -> None:
        self._stayed = transitional
        self._next = self.change_since(self._membership.members, members, ring)

    def sync_process(self) -> bool:
        return True

    def sync_activate(self) -> None:
        self._membership = self._next
        for listener, model in list(self._listeners):
            if model == MODEL_MEMBERSHIP:
                listener.push(self._next)

    def sync_abort(self) -> None:
        """Do nothing: an aborted synchronization has not changed the membership that clients see."""

    def _notification(self) -> QuorumNotification:
        return QuorumNotification(self._quorate, self._view.ring, self._view.members)
