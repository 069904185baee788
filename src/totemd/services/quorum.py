"""The quorum service (3): reports the members of the synchronized configuration and whether it is quorate.

It sends no messages. A provider (votequorum) supplies the quorum state; without one, every configuration is quorate.
After a membership change, listeners get in this order: `MembershipChanged`, votequorum's nodelist,
`QuorumNotification`, votequorum's quorum state (protocol/, chapter "Services").
"""

from typing import ClassVar, Final

from totemd.errors import BadPacket, Code, ServiceError
from totemd.ids import NO_RING, NodeId, RingId
from totemd.record import record
from totemd.services.base import Host, Listener, ServiceId
from totemd.totem.api import RingMembership

TYPE_FREE: Final = 0
"""The quorum type of a cluster without a quorum provider, which is always quorate."""
TYPE_SET: Final = 1
"""The quorum type of a cluster in which a quorum provider (votequorum) decides on quorum."""

MODEL_NOTIFICATION: Final = 0
"""The tracking model in which a listener gets only quorum events (`QuorumNotification`)."""
MODEL_MEMBERSHIP: Final = 1
"""The tracking model in which a listener gets membership events (`MembershipChanged`) as well as quorum events."""


@record
class QuorumView:
    """The provider's quorum state for a membership; members ascending."""

    quorate: bool
    ring: RingId
    members: tuple[NodeId, ...]


@record
class MembershipChanged:
    """Event: the membership that all members have synchronized; all lists ascending.

    A node that left and came back within one change is in both `joined` and `left`.
    """

    ring: RingId
    members: tuple[NodeId, ...]
    joined: tuple[NodeId, ...]
    left: tuple[NodeId, ...]


@record
class QuorumNotification:
    """Event: the provider's quorum state, sent even if it has not changed."""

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
        self._membership = MembershipChanged(NO_RING, (), (), ())
        self._next = self._membership
        self._listeners: list[tuple[Listener, int]] = []

    @property
    def membership(self) -> MembershipChanged:
        """The last synchronized ring and its members, with empty `joined` and `left`. The ring is NO_RING before the
        first synchronization."""
        return MembershipChanged(self._membership.ring, self._membership.members, (), ())

    @property
    def view(self) -> QuorumView:
        """The provider's last quorum state. NO_RING and no members before the first, or without a provider."""
        return self._view

    def get_quorate(self) -> bool:
        """Return whether this node's partition is quorate."""
        return self._quorate

    def get_type(self) -> int:
        """Return TYPE_SET if there is a quorum provider, otherwise TYPE_FREE."""
        return TYPE_SET if self._has_provider else TYPE_FREE

    def track_start(self, listener: Listener, model: int, *, current: bool, changes: bool) -> None:
        """Subscribe a listener to quorum events: send it the current state if `current` is set, and later changes if
        `changes` is set.

        ServiceError: EXIST if the listener is already registered, whatever the flags (the current state is still
        pushed); INVALID_PARAM for an unknown model.
        """
        if model not in (MODEL_NOTIFICATION, MODEL_MEMBERSHIP):
            raise ServiceError(Code.INVALID_PARAM, f"invalid quorum tracking model {model}: expected 0 or 1")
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
        """Publish the provider's quorum state. Called after each synchronization and on changes in between."""
        if view.quorate != self._quorate:
            if view.quorate:
                self._host.log("notice", "this node is within the primary component and provides service")
            else:
                text = "this node is within the non-primary component and does not provide service"
                self._host.log("warning", text)
        self._quorate = view.quorate
        self._view = view
        event = self._notification()
        for listener, _ in list(self._listeners):
            listener.push(event)

    def receive(self, function: int, sender: NodeId, message: bytes) -> None:
        raise BadPacket("quorum has no messages", f"function {function} from node {sender}")

    def membership_changed(self, change: RingMembership) -> None:
        """Do nothing: only synchronized configurations count."""

    def retry_pending(self) -> bool:
        """Return True: this service sends no messages."""
        return True

    def sync_init(self, transitional: tuple[NodeId, ...], members: tuple[NodeId, ...], ring: RingId) -> None:
        before, now = set(self._membership.members), set(members)
        left = before - (now & set(transitional))
        joined = now - (before - left)
        self._next = MembershipChanged(ring, tuple(sorted(now)), tuple(sorted(joined)), tuple(sorted(left)))

    def sync_process(self) -> bool:
        return True

    def sync_activate(self) -> None:
        self._membership = self._next
        for listener, model in list(self._listeners):
            if model == MODEL_MEMBERSHIP:
                listener.push(self._next)

    def sync_abort(self) -> None:
        """Do nothing when synchronization is aborted: the next one compares with the last membership that was fully
        synchronized."""

    def _notification(self) -> QuorumNotification:
        return QuorumNotification(self._quorate, self._view.ring, self._view.members)
