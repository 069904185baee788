"""Requests and events of the connections that corosync's client libraries have: whatever needs no waiting.

The loop hands over each descriptor that has something, and calls `flush` after every input of the node. Accepting,
handshakes and full rings are for the tasks of `qb_clients`.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from totemd.daemon.clients.qb_connection import MemoryChannel, QbConnection
from totemd.errors import BadRing
from totemd.ipc.libqb.session import QbSession
from totemd.node import Node

GATHERS_S: Final = 0.001
"""For so long the requests of a hasty client are left to gather. The daemon goes before its clients: on a processor
that they share it would be woken for each, and send each in a packet of its own."""


class QbDoor:
    """All connections that are open."""

    def __init__(
        self,
        node: Node,
        clock: Callable[[], float],
        pump: Callable[[], None],
        close: Callable[[QbSession], None],
        wake: Callable[[], None],
    ) -> None:
        """`clock` is that of the node's inputs. `pump` performs what follows from an input; it calls `flush`. `close`
        ends a connection that cannot go on; `wake` has somebody look after sessions that wait for room."""
        self._node = node
        self._clock = clock
        self._pump = pump
        self._close = close
        self._wake = wake
        self._with_work = node.qb.with_work
        self.by_descriptor: dict[int, QbConnection] = {}
        self.unannounced: dict[MemoryChannel, None] = {}
        """Those whose clients `flush` tells of events."""
        self._waiting: dict[QbConnection, None] = {}
        """Those whose requests wait until they are accepted again."""
        self._unfinished: dict[QbConnection, None] = {}
        """Those that have requests to be handled."""
        self._served: QbConnection | None = None
        """Whose requests have been handled since the last `flush`."""
        self._unheard: dict[QbConnection, None] = {}
        """Those whose requests gather."""
        self.listen_at = inf
        """When `listen` is to be called."""

    @property
    def busy(self) -> bool:
        """Whether `go_on` has something to do."""
        return len(self._unfinished) > 0

    @property
    def has_work(self) -> bool:
        """Whether `flush` has more to do than to tell clients of events, as long as the ring is as it was."""
        return len(self._with_work) > 0 or len(self._waiting) > 0 or self._served is not None

    def ready(self, descriptor: int, events: int) -> None:
        """Handle what a client has sent, now; if that is much, some of it."""
        connection, now = self.by_descriptor[descriptor], self._clock()
        connection.handle(descriptor, events, now)
        if connection.is_hasty:
            connection.listen(at_once=False)
            self._unheard[connection] = None
            self.listen_at = min(self.listen_at, now + GATHERS_S)
        if connection not in self._unfinished:
            # Who asks more than its turn allows goes on behind the others, and the token.
            self._serve(connection)
        self._pump()

    def listen(self) -> None:
        """Hasty clients are heard again."""
        for connection in self._unheard:
            connection.listen(at_once=True)
        self._unheard.clear()
        self.listen_at = inf

    def go_on(self) -> None:
        """Handle some more of what a client has sent before; each has its turn."""
        connection = next(iter(self._unfinished))
        del self._unfinished[connection]
        self._serve(connection)
        self._pump()

    def flush(self) -> None:
        """After each input of the node: tell clients of their events and whether they may send, go on where they may
        again, and end the connections that cannot go on. Not from within a service's push."""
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
            # Ends of connections are news, too.
            self.announce()

    def forget(self, connection: QbConnection) -> None:
        """It is gone."""
        self._waiting.pop(connection, None)
        self._unheard.pop(connection, None)
        self._unfinished.pop(connection, None)
        for descriptor in connection.descriptors:
            self.by_descriptor.pop(descriptor, None)

    def announce(self) -> None:
        """Tell clients of their events."""
        for channel in self.unannounced:
            try:
                channel.announce()
            except BadRing as error:
                if channel.session is not None:
                    channel.session.cut(str(error))
        self.unannounced.clear()

    def _give_back(self, connection: QbConnection) -> None:
        """Let a client use the room of its requests again: the last thing, for it waits for their consequences."""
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
