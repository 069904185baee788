"""Handling of requests and events on established libqb client connections, without blocking.

The event loop calls this module directly. Work that has to wait, such as accepting clients, handshakes and retrying
writes to full buffers, runs in trio tasks in `qb_clients`.
"""

import socket
from collections.abc import Callable
from math import inf
from typing import Final

from totemd.daemon.clients.qb_connection import MemoryChannel, QbConnection, QuorumChannel, Watch
from totemd.daemon.clients.qb_memory import SharedMemory
from totemd.errors import BadRing
from totemd.ipc.libqb.api import QbService
from totemd.ipc.libqb.session import QbSession
from totemd.node import Node
from totemd.services.base import ServiceId

# The daemon has a higher priority than its clients. Without the pause, on a shared CPU it would preempt the client
# after every request and send each request in its own packet.
BATCH_DELAY_S: Final = 0.001
"""How long the daemon pauses reading from a rapidly sending client, so that its requests form a batch."""


class QbDispatcher:
    """Handles the requests of all connected libqb clients (libcpg, libcmap, ...) and sends them their output."""

    def __init__(
        self,
        node: Node,
        clock: Callable[[], float],
        pump: Callable[[], None],
        close: Callable[[QbSession], None],
        wake: Callable[[], None],
    ) -> None:
        """Create the dispatcher for libqb connections, with four callbacks.

        `clock` returns the current time. `pump` sends the packets and replies that a request produced, and must call
        this object's `flush`. `close` closes a failed connection. `wake` schedules another write to clients with full
        buffers.
        """
        self._node = node
        self._clock = clock
        self.pump = pump
        self._close = close
        self._wake = wake
        self._with_work = node.qb.with_work
        self.by_descriptor: dict[int, QbConnection] = {}
        self.unannounced: dict[MemoryChannel, None] = {}
        """The shared-memory channels that hold new events of which their clients have not been notified yet."""
        self._waiting: dict[QbConnection, None] = {}
        """The client connections whose pending requests are blocked for now, for example by flow control."""
        self._unfinished: dict[QbConnection, None] = {}
        """Connections with requests that are ready to be handled."""
        self._served: QbConnection | None = None
        """The client that was served last, until the buffer space of its requests has been freed; otherwise None."""
        self._paused: dict[QbConnection, None] = {}
        """The client connections from which reading is paused briefly, so that a burst of requests is read in one
        batch.
        """
        self.listen_at = inf
        """The time at which to resume reading from clients that were paused to batch their requests; inf if none
        are.
        """

    @property
    def busy(self) -> bool:
        """Whether any client has pending requests that can be handled now."""
        return len(self._unfinished) > 0

    def open_channel(
        self, service: QbService, stream: socket.socket, memory: SharedMemory, message_max: int, watch: Watch
    ) -> MemoryChannel:
        """Create the shared-memory channel for a new client of `service`."""
        if service.service_id in (ServiceId.QUORUM, ServiceId.VOTEQUORUM):
            return QuorumChannel(stream, memory, message_max, watch, self.unannounced, self.announce)
        return MemoryChannel(stream, memory, message_max, watch, self.unannounced)

    def ready(self, descriptor: int, events: int) -> None:
        """Handle an epoll event on a libqb client's socket, and serve a limited number of that client's requests."""
        connection, now = self.by_descriptor[descriptor], self._clock()
        connection.handle(descriptor, events, now)
        if connection.is_bursting:
            connection.listen(at_once=False)
            self._paused[connection] = None
            self.listen_at = min(self.listen_at, now + BATCH_DELAY_S)
        if connection not in self._unfinished:
            # A client that exceeds its turn continues after the other clients and the token.
            self._serve(connection)
        self.pump()

    def listen(self) -> None:
        """Resume reading from paused libqb clients.

        The dispatcher briefly pauses reading from a client so that several requests can accumulate and be handled
        together.
        """
        for connection in self._paused:
            connection.listen(at_once=True)
        self._paused.clear()
        self.listen_at = inf

    def serve_next_client(self) -> None:
        """Handle a few pending requests of one libqb client. Successive calls serve the clients round-robin."""
        connection = next(iter(self._unfinished))
        del self._unfinished[connection]
        self._serve(connection)
        self.pump()

    def flush(self) -> None:
        """Notify clients of new events and flow control changes, resume unblocked clients, and close failed
        connections.

        Call this after the node has handled a packet, timer or request, but never while a service is delivering an
        event.
        """
        if self.unannounced:
            self.announce()
        if self._served is not None:
            self._release_buffer(self._served)
        self._node.qb.set_flow_control(self._node.synchronizing, self._node.queue_critical)
        if self._with_work:
            for session in list(self._with_work):
                if session.closing is None and session.holds:
                    session.flush()
                if session.closing is not None:
                    self._close(session)
            self._wake()
        if self._waiting:
            for connection in [known for known in self._waiting if known.has_requests]:
                del self._waiting[connection]
                self._unfinished[connection] = None
        if self.unannounced:
            # Closing a connection can produce events for other clients.
            self.announce()

    def forget(self, connection: QbConnection) -> None:
        """Remove all references to a closed connection."""
        self._waiting.pop(connection, None)
        self._paused.pop(connection, None)
        self._unfinished.pop(connection, None)
        for descriptor in connection.descriptors:
            self.by_descriptor.pop(descriptor, None)

    def announce(self) -> None:
        """Notify every libqb client that has new events in its shared-memory buffer."""
        for channel in self.unannounced:
            try:
                channel.announce()
            except BadRing as error:
                if channel.session is not None:
                    channel.session.cut(str(error))
        self.unannounced.clear()

    def _release_buffer(self, connection: QbConnection) -> None:
        """Free the space that already handled requests occupy in a client's request buffer."""
        # This happens only after the results were sent, to keep the client's latency low.
        self._served = None
        session = connection.session
        if session.closing is None:
            try:
                connection.release_requests()
            except BadRing as error:
                session.cut(str(error))

    def _serve(self, connection: QbConnection) -> None:
        if connection.session.closing is not None:
            return
        self._node.set_time(self._clock())
        self._served = connection
        connection.serve()
        if connection.has_requests:
            self._unfinished[connection] = None
        elif connection.announced:
            self._waiting[connection] = None
