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

GATHERS_S: Final = 0.001
"""How long a hasty client's requests are left to accumulate.

The daemon has a higher priority than its clients. On a shared CPU it would otherwise wake for every request and send
each in its own packet.
"""


class QbDoor:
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

        `clock` timestamps the node's inputs. `pump` performs the consequences of an input, and calls `flush`. `close`
        closes a failed connection. `wake` schedules a retry for sessions that wait for buffer space.
        """
        self._node = node
        self._clock = clock
        self._pump = pump
        self._close = close
        self._wake = wake
        self._with_work = node.qb.with_work
        self.by_descriptor: dict[int, QbConnection] = {}
        self.unannounced: dict[MemoryChannel, None] = {}
        """Channels with events that `flush` must announce."""
        self._waiting: dict[QbConnection, None] = {}
        """Connections whose requests must wait until the session accepts requests again."""
        self._unfinished: dict[QbConnection, None] = {}
        """Connections with requests that are ready to be handled."""
        self._served: QbConnection | None = None
        """The connection whose requests were handled since the last `flush`."""
        self._unheard: dict[QbConnection, None] = {}
        """Hasty connections whose requests are being left to accumulate."""
        self.listen_at = inf
        """The time at which `listen` must be called."""

    @property
    def busy(self) -> bool:
        """Whether `go_on` has something to do."""
        return len(self._unfinished) > 0

    @property
    def has_work(self) -> bool:
        """Whether `flush` has work beyond announcing events, assuming that the ring's state has not changed."""
        return len(self._with_work) > 0 or len(self._waiting) > 0 or self._served is not None

    def ready(self, descriptor: int, events: int) -> None:
        """Handle a client's input now, up to the limit for one turn."""
        connection, now = self.by_descriptor[descriptor], self._clock()
        connection.handle(descriptor, events, now)
        if connection.is_hasty:
            connection.listen(at_once=False)
            self._unheard[connection] = None
            self.listen_at = min(self.listen_at, now + GATHERS_S)
        if connection not in self._unfinished:
            # A client that exceeds its turn continues after the other clients and the token.
            self._serve(connection)
        self._pump()

    def listen(self) -> None:
        """Resume listening to hasty clients."""
        for connection in self._unheard:
            connection.listen(at_once=True)
        self._unheard.clear()
        self.listen_at = inf

    def go_on(self) -> None:
        """Handle more of one client's pending requests, in round-robin order."""
        connection = next(iter(self._unfinished))
        del self._unfinished[connection]
        self._serve(connection)
        self._pump()

    def flush(self) -> None:
        """Announce events and flow control state, resume unblocked clients and close failed connections.

        Call this after each input to the node, but never from within a service's push.
        """
        if self.unannounced:
            self.announce()
        if self._served is not None:
            self._give_back(self._served)
        self._node.qb.tell_flow()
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
        self._unheard.pop(connection, None)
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

    def _give_back(self, connection: QbConnection) -> None:
        """Release the buffer space of a client's requests. This is done last, because the client awaits their
        effects."""
        self._served = None
        session = connection.session
        if session.closing is None:
            try:
                connection.give_back()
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
