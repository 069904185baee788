"""The libqb dispatcher, which handles the non-blocking work of corosync clients' requests and events.

The loop passes in each ready descriptor and calls `flush` after every input to the node. Accepting, handshakes and full
ring buffers are handled by the tasks of `qb_clients`.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from totemd.daemon.clients.qb_connection import MemoryChannel, QbConnection
from totemd.errors import BadRing
from totemd.ipc.libqb.session import QbSession
from totemd.node import Node

BATCH_DELAY_S: Final = 0.001
"""How long requests are left to accumulate if a client sends them in quick succession without awaiting the results.

The daemon has a higher priority than its clients. On a shared CPU it would otherwise wake for every request and send
each in its own packet.
"""


class QbDispatcher:
    """The dispatcher for all established libqb connections."""

    def __init__(
        self,
        node: Node,
        clock: Callable[[], float],
        pump: Callable[[], None],
        close: Callable[[QbSession], None],
        wake: Callable[[], None],
    ) -> None:
        """Create the dispatcher.

        `clock` returns the current time for the node. `pump` sends the output that results from a client's input, and
        must call `flush`. `close` closes a failed connection. `wake` schedules a retry for clients whose output waits
        for buffer space.
        """
        self._node = node
        self._clock = clock
        self._pump = pump
        self._close = close
        self._wake = wake
        self._with_work = node.qb.with_work
        self.by_descriptor: dict[int, QbConnection] = {}
        self.unannounced: dict[MemoryChannel, None] = {}
        """The channels with events that are written but not yet signalled to the client. `flush` signals them."""
        self._waiting: dict[QbConnection, None] = {}
        """The connections with pending requests that cannot be handled until the client's session accepts requests
        again."""
        self._unfinished: dict[QbConnection, None] = {}
        """Connections with requests that are ready to be handled."""
        self._served: QbConnection | None = None
        """The connection whose requests were handled since the last `flush`."""
        self._paused: dict[QbConnection, None] = {}
        """The connections that are not read for BATCH_DELAY_S, so that their rapidly sent requests accumulate."""
        self.listen_at = inf
        """The time at which `listen` must be called to resume reading from briefly paused clients; inf if there are
        none."""

    @property
    def busy(self) -> bool:
        """Whether any client has pending requests that can be handled now."""
        return len(self._unfinished) > 0

    @property
    def has_work(self) -> bool:
        """Whether `flush` must do more than signal new events to clients: write queued output, resume waiting clients
        or free request buffers. This assumes that the ring's state has not changed."""
        return len(self._with_work) > 0 or len(self._waiting) > 0 or self._served is not None

    def ready(self, descriptor: int, events: int) -> None:
        """Handle an epoll event on a client's descriptor, and as many of that client's requests as one turn allows."""
        connection, now = self.by_descriptor[descriptor], self._clock()
        connection.handle(descriptor, events, now)
        if connection.is_bursting:
            connection.listen(at_once=False)
            self._paused[connection] = None
            self.listen_at = min(self.listen_at, now + BATCH_DELAY_S)
        if connection not in self._unfinished:
            # A client that exceeds its turn continues after the other clients and the token.
            self._serve(connection)
        self._pump()

    def listen(self) -> None:
        """Resume reading from the clients that were paused briefly to let their requests accumulate."""
        for connection in self._paused:
            connection.listen(at_once=True)
        self._paused.clear()
        self.listen_at = inf

    def go_on(self) -> None:
        """Handle a few pending requests of the next client that has some, taking clients in round-robin order."""
        connection = next(iter(self._unfinished))
        del self._unfinished[connection]
        self._serve(connection)
        self._pump()

    def flush(self) -> None:
        """Notify clients of new events and flow control changes, resume unblocked clients, and close failed
        connections.

        Call this after each input to the node, but never while a service is delivering an event.
        """
        if self.unannounced:
            self.announce()
        if self._served is not None:
            self._release_buffer(self._served)
        self._node.qb.update_flow_control()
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
        """Signal pending events to their clients."""
        for channel in self.unannounced:
            try:
                channel.announce()
            except BadRing as error:
                if channel.session is not None:
                    channel.session.cut(str(error))
        self.unannounced.clear()

    def _release_buffer(self, connection: QbConnection) -> None:
        """Free the buffer space of a client's handled requests. This is done after their results have been sent,
        because the client is waiting for those."""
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
