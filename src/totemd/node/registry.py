"""The table of a node's services. It dispatches ordered messages, membership changes and send retries to them."""

from collections.abc import Callable

from totemd.groups.layer import Groups
from totemd.ids import RingId
from totemd.limits import SERVICE_ID_MAX
from totemd.node.context import NodeContext
from totemd.node.keys import Traffic
from totemd.services.base import MessageHandler, Service
from totemd.sync.api import Synchronizable
from totemd.sync.engine import SyncEngine
from totemd.totem import capabilities
from totemd.totem.api import RingMembership
from totemd.totem.ring import Ring
from totemd.wire.groups import SYNC_GROUP


class ServiceRegistry:
    """All services of one node, by service id. Register each of them, then call `create_sync`."""

    def __init__(self) -> None:
        self.handlers: dict[int, MessageHandler] = {}
        """The handler for messages delivered by the ring, by service id."""
        self.published: dict[int, Service] = {}
        """The services that are visible in the cmap under runtime.services, by service id."""
        self._internal: list[MessageHandler] = []
        self.traffic = Traffic()
        self.needs_retry = False
        """Whether a service failed to multicast because the send queue was full, and still has to try again."""

    def add(self, service: Service) -> None:
        """Register a service: route its messages to it, and list it in the cmap.

        A `Synchronizable` service also takes part in synchronization after membership changes.
        """
        self._route(service.service_id, service)
        self.published[service.service_id] = service
        self.traffic.add(service)

    def add_internal(self, service_id: int, handler: MessageHandler) -> None:
        """Register a service that is not listed in the cmap and takes no part in synchronization."""
        self._route(service_id, handler)
        self._internal.append(handler)

    def _route(self, service_id: int, handler: MessageHandler) -> None:
        if service_id in self.handlers or service_id > SERVICE_ID_MAX:
            raise ValueError(f"invalid service id {service_id}: expected an unused id of at most {SERVICE_ID_MAX}")
        self.handlers[service_id] = handler

    def create_sync(
        self, context: NodeContext, ring: Ring, groups: Groups, completed: Callable[[RingId], None]
    ) -> SyncEngine:
        """Create the engine that synchronizes the registered services after each membership change.

        `completed` is called with the ring id each time a synchronization finishes.
        """
        self.sync = SyncEngine(
            [service for service in self.published.values() if isinstance(service, Synchronizable)],
            context.nodeid,
            lambda body: groups.multicast(SYNC_GROUP, body),
            ring.request_token,
            completed,
            lambda level, text: context.log(level, "SYNC", text),
            lambda _: ring.records.all_have(capabilities.TOTEMD),
        )
        return self.sync

    def membership_changed(self, change: RingMembership) -> None:
        """Notify all services of a new transitional or regular membership."""
        # Internal services come first, because votequorum consults the nodelists.
        for handler in self._internal:
            handler.membership_changed(change)
        for service in self.published.values():
            service.membership_changed(change)

    def retry_pending(self) -> None:
        """Let all services multicast the messages that did not fit into the send queue earlier."""
        self.needs_retry = False
        for service in self.published.values():
            service.retry_pending()
        for handler in self._internal:
            handler.retry_pending()
