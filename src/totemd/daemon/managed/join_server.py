"""The TLS server that a new node contacts to be added to the cluster.

The server runs only while a join ticket (a credential) is valid. To resist denial of service, it limits the
number and duration of connections, and the size of the first message. At the connection limit, an unauthenticated
connection is dropped to make room.

This module only does IO; the join protocol is in `managed.join`.
"""

import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from totemd.daemon.managed.joiner_guards import read_guards
from totemd.daemon.net.frame_reader import FrameReader
from totemd.errors import BadPacket, OperatorError
from totemd.host.shortage.threads import in_thread
from totemd.managed.join.joiner import Close, Propose, ReadGuards, Send, SponsorAction, Warn
from totemd.managed.join.messages import FIRST_MAX, FROM_JOINER_MAX, Message, WitnessHello, decode, encode
from totemd.managed.join.sponsor import Sponsor

CONNECTIONS_MAX: Final = 16
"""Maximum concurrent connections. Beyond it, the oldest unauthenticated connection is closed."""

ACCEPT_PAUSE_S: Final = 0.02
"""Delay between accepts, so that a flood of TLS handshakes cannot starve the ring."""

GREETING_TIMEOUT_S: Final = 10.0
"""The time that a joining node has to complete the TLS handshake and send its first message."""

# Long enough for the joining node to test connectivity or write to disk.
ANSWER_TIMEOUT_S: Final = 60.0
"""How long to wait for a joining node's next message once the join has begun."""

Log = Callable[[str, str], None]
# Takes the join's state machine and the kind of change, and returns the state machine's next actions.
ProposeJoinChange = Callable[[Sponsor, str], Awaitable[list[SponsorAction]]]
"""A callback that proposes a configuration change for a new node: either to add it or to abort its join."""
EnrolWitness = Callable[[WitnessHello], Awaitable[Message]]
"""A callback that answers a host's request to become the cluster's witness (its external tie-breaker).

If the host presents an unknown join ticket, the callback must reply immediately.
"""


class _Connection:
    """One connection from a joining node: its cancel scope, and the state machine that handles the join."""

    def __init__(self) -> None:
        self.scope = trio.CancelScope()
        self.sponsor: Sponsor | None = None
        self.enrols_witness = False

    @property
    def authenticated(self) -> bool:
        """Whether the peer has presented a valid ticket."""
        return self.enrols_witness or (self.sponsor is not None and self.sponsor.authenticated)


class JoinServer:
    """The TLS server to which new nodes connect to join the cluster. It listens while `serve` runs."""

    def __init__(
        self,
        context: ssl.SSLContext,
        new_sponsor: Callable[[], Sponsor],
        carry: ProposeJoinChange,
        log: Log,
        enrol: EnrolWitness | None = None,
    ) -> None:
        self._context = context
        self._new_sponsor = new_sponsor
        self._propose = carry
        self._enrol = enrol
        self._log = log
        self._connections: dict[_Connection, None] = {}

    @property
    def busy(self) -> bool:
        """Whether a join is in progress, meaning that a connected host has presented a valid join ticket."""
        return any(connection.authenticated for connection in self._connections)

    async def serve(self, listener: trio.SocketListener) -> None:
        """Accept and serve joining nodes until cancelled. Cancelling also disconnects nodes in the middle of a join."""
        async with trio.open_nursery() as nursery, listener:
            while True:
                try:
                    stream = await listener.accept()
                except OSError as error:
                    # The most likely cause is a lack of file descriptors.
                    self._log("warning", f"cannot accept a joining node's connection: {error.strerror or error}")
                    await trio.sleep(1)
                    continue
                if not self._make_room():
                    await trio.aclose_forcefully(stream)
                    continue
                connection = _Connection()
                self._connections[connection] = None
                nursery.start_soon(self._receive, connection, stream)
                await trio.sleep(ACCEPT_PAUSE_S)

    def _make_room(self) -> bool:
        """Make room for another connection by dropping an unauthenticated one if needed. Return whether there is
        room."""
        if len(self._connections) < CONNECTIONS_MAX:
            return True
        for connection in self._connections:
            if not connection.authenticated:
                connection.scope.cancel()
                del self._connections[connection]
                return True
        return False

    async def _receive(self, connection: _Connection, stream: trio.SocketStream) -> None:
        source = _peer(stream)
        try:
            with connection.scope:
                secured = trio.SSLStream(stream, self._context, server_side=True)
                try:
                    await self._run_join(connection, secured)
                except BadPacket as error:
                    # Omit the peer's data from the warning, so that the log can collapse a flood of identical lines.
                    self._log("warning", f"disconnected a joining node at {source}: {error.reason}")
                    self._log("debug", f"disconnected a joining node at {source}: {error}")
                except trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError, ssl.SSLError, OSError:
                    pass
        finally:
            self._connections.pop(connection, None)
            with trio.CancelScope(shield=True):
                # Skip the TLS close notification: the last message has already ended the exchange.
                await trio.aclose_forcefully(stream)
        if connection.sponsor is not None:
            try:
                await self._perform(connection.sponsor, None, connection.sponsor.disconnected())
            finally:
                connection.sponsor.forget()

    async def _run_join(self, connection: _Connection, stream: trio.SSLStream[trio.SocketStream]) -> None:
        with trio.fail_after(GREETING_TIMEOUT_S):
            await stream.do_handshake()
            reader = FrameReader(stream)
            body = await reader.take(FIRST_MAX)
        message = decode(body)
        if isinstance(message, WitnessHello) and self._enrol is not None:
            connection.enrols_witness = True
            reply = await self._enrol(message)
            connection.enrols_witness = False
            with trio.fail_after(GREETING_TIMEOUT_S):
                await stream.send_all(encode(reply))
            return
        sponsor = connection.sponsor = self._new_sponsor()
        continues = await self._perform(sponsor, stream, sponsor.receive(message))
        while continues:
            with trio.fail_after(ANSWER_TIMEOUT_S):
                body = await reader.take(FROM_JOINER_MAX)
            continues = await self._perform(sponsor, stream, sponsor.receive(decode(body)))

    async def _perform(
        self, sponsor: Sponsor, stream: trio.SSLStream[trio.SocketStream] | None, actions: list[SponsorAction]
    ) -> bool:
        """Perform `actions` for a host that is joining the cluster. Return False if its connection is to be closed.

        The actions come from `sponsor`, this member's state machine for the join protocol. Each sends a message,
        proposes a corosync.conf change, reads the guards, logs a warning, or closes the connection.
        """
        while actions:
            action = actions.pop(0)
            if isinstance(action, Send):
                if stream is not None:
                    with trio.fail_after(ANSWER_TIMEOUT_S):
                        await stream.send_all(encode(action.message))
            elif isinstance(action, Propose):
                actions += await self._propose(sponsor, action.kind)
            elif isinstance(action, ReadGuards):
                actions += await _read_guards_for(sponsor)
            elif isinstance(action, Warn):
                self._log("warning", action.text)
            elif isinstance(action, Close):
                if stream is not None:
                    with trio.move_on_after(1.0), suppress(trio.BrokenResourceError):
                        # Wait for the peer to close, so that it has read everything.
                        await stream.receive_some(1)
                return False
        return True


async def _read_guards_for(sponsor: Sponsor) -> list[SponsorAction]:
    try:
        guards = await in_thread(read_guards, abandon_on_cancel=True)
    except OperatorError as error:
        return sponsor.guards_unreadable(str(error))
    return sponsor.guards_read(guards)


def _peer(stream: trio.SocketStream) -> str:
    try:
        return str(stream.socket.getpeername()[0])
    except OSError:
        return "an unknown address"
