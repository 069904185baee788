"""Tracks all of a node's libqb connections: accepts or rejects new clients, and applies flow control to all of them."""

from errno import EACCES, EAGAIN, EMFILE
from typing import Protocol

from totemd.ipc.libqb.api import QbService
from totemd.ipc.libqb.services import QB_SERVICES
from totemd.ipc.libqb.session import Channel, QbSession
from totemd.ipc.libqb.statistics import ConnectionsSource
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.services import Services


class NodeState(Protocol):
    """The node state that decides whether libqb clients may connect and send."""

    synchronizing: bool
    served: bool
    """Whether the node accepts clients: true from the end of its first synchronization until it stops."""

    @property
    def now(self) -> float:
        """The node's current monotonic time in seconds, taken when it began to handle the current packet, timer or
        request.
        """

    @property
    def queue_critical(self) -> bool:
        """Whether the send queue is nearly full."""

    @property
    def queue_ready(self) -> bool:
        """Whether multicasts are accepted: the ring is not synchronizing, and the queue is not nearly full."""


class QbSessions:
    """The registry of all libqb clients connected to one node, with one `QbSession` per connection."""

    def __init__(self, services: Services, node: NodeState) -> None:
        self._services = services
        self._node = node
        self._flow_state = (True, False)
        self.sessions: dict[QbSession, None] = {}
        self._statistics = ConnectionsSource(services.cmap.statistics)
        self.with_work: dict[QbSession, None] = {}
        """The libqb connections that the daemon must attend to even if their clients send nothing, as an ordered set.

        Each has output to write or a request to retry, is paused until its client reads more, or must be closed.
        """

    @property
    def offered(self) -> tuple[QbService, ...]:
        """The corosync services that libqb clients can connect to. votequorum is included only if it is configured."""
        without = () if self._services.votequorum is not None else ("votequorum",)
        return tuple(service for service in QB_SERVICES.values() if service.name not in without)

    def refusal(self, credentials: Credentials) -> int:
        """Return the errno(3) with which to reject a client, or 0 to accept it."""
        if not self._node.served:
            return EAGAIN
        access = self._services.access
        if access.refusal(credentials) is not None:
            return EACCES
        return 0 if self._services.has_room_for(access.level(credentials)) else EMFILE

    def open(
        self, service: QbService, credentials: Credentials, channel: Channel, *, process_name: str = ""
    ) -> QbSession:
        """Create a session for an accepted client. `process_name` is used in the statistics."""
        # Unlike in corosync, a client that connects during synchronization is served at once. Synchronization may wait
        # a long time for a quorum device, and an operator may want to inspect the node meanwhile. Requests that need
        # the ring get TRY_AGAIN.
        session = QbSession(
            service,
            self._services,
            credentials,
            channel,
            self._node,
            self.with_work,
            level=self._services.access.level(credentials),
            process_name=process_name,
        )
        self._services.connections[session.level].add(session)
        session.set_flow(synchronizing=False, critical=self._flow_state[1])
        self.sessions[session] = None
        self._statistics.opened(session, process_name)
        return session

    def close(self, session: QbSession) -> None:
        """Remove a session whose connection has closed."""
        if self.sessions.pop(session, self) is not self:
            self._services.connections[session.level].discard(session)
            session.closed()
            self._statistics.closing(session)

    def update_flow_control(self) -> bool:
        """Tell all libqb clients to stop or resume sending, depending on whether the node can accept multicasts.

        Returns True if the flow control state has changed. Call this after each packet, timer or request that the node
        handles.
        """
        return self.set_flow_control(self._node.synchronizing, self._node.queue_critical)

    def set_flow_control(self, synchronizing: bool, queue_critical: bool) -> bool:
        """Tell all libqb clients to stop or resume sending. Return whether the flow control state has changed.

        `synchronizing` means that the services are synchronizing after a membership change. `queue_critical` means that
        the send queue is nearly full.
        """
        # Unlike `update_flow_control`, this takes the state as arguments, which saves the time to look it up.
        state = (synchronizing, queue_critical)
        if state == self._flow_state:
            return False
        self._flow_state = state
        for session in self.sessions:
            session.set_flow(synchronizing=state[0], critical=state[1])
        return True
