"""The daemon's TLS connection to its cluster's witness (protocol/, chapter "Joining", section "Witness")."""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from totemd.config.model import Configuration, WitnessSettings
from totemd.daemon.net.frame_reader import FrameReader
from totemd.errors import BadPacket, OperatorError, printable
from totemd.host.tls_frames import is_pinned, pinning_context
from totemd.managed.identity import Identity
from totemd.managed.join.authentication import Prover
from totemd.managed.join.messages import FIRST_MAX, Prove, WitnessLogin, decode, encode, framed
from totemd.managed.witness import ANSWER_TIMEOUT_S
from totemd.wire.witness import MESSAGE_BYTES_MAX, Action, Reply, Request, StorageFault, decode_answer

CONNECT_TIMEOUT_S: Final = 4.0
"""The timeout in seconds for connecting to the witness and authenticating, which takes three round trips."""
UNUSED_TIMEOUT_S: Final = 10.0
"""The connection to the witness is closed after this many seconds without a request."""
QUEUE_MAX: Final = 16
"""Maximum number of requests queued for the connection to the witness.

Further requests are dropped, and the node repeats them later.
"""

_FAILURES: Final = (OSError, UnicodeError, trio.BrokenResourceError, BadPacket, OperatorError)


class _Connection:
    """One connection to a witness. It carries pipelined requests until it fails, and is never reopened."""

    def __init__(self, settings: WitnessSettings, identity: Identity, node_name: str) -> None:
        self.settings = settings
        self._login = WitnessLogin(settings.ident, identity.public_key, node_name[:256])
        # With the witness id in place of the uuid, the proof is valid only for this record on this server.
        self._prover = Prover(Identity(settings.ident, identity.private_key), settings.fingerprint)
        self._queue, self._queued = trio.open_memory_channel[Request](QUEUE_MAX)
        self._unanswered = 0
        self._unused_timeout_s = UNUSED_TIMEOUT_S
        self._scope = trio.CancelScope()

    def send(self, request: Request) -> None:
        with suppress(trio.WouldBlock):
            self._queue.send_nowait(request)

    def close(self) -> None:
        self._scope.cancel()

    async def run(self, answered: Callable[[Reply], None]) -> str | StorageFault:
        """Connect to the witness, and pass its replies to the callback `answered` until the connection ends.

        Return the witness's fault, or an error message if the connection failed or a request went unanswered. Return
        "" if an established connection simply ended with no request outstanding.
        """
        failure = f"no answer within {CONNECT_TIMEOUT_S:g} s"
        self._set_timeout(CONNECT_TIMEOUT_S)
        connected, fault = False, None
        try:
            with self._scope:
                async with await trio.open_tcp_stream(self.settings.address, self.settings.port) as plain:
                    stream = trio.SSLStream(plain, pinning_context())
                    reader = await self._authenticate(stream)
                    connected = True
                    async with trio.open_nursery() as nursery:
                        nursery.start_soon(self._send_queued, stream)
                        fault = await self._receive(reader, answered)
                        self.close()
            if connected:
                failure = f"no answer within {ANSWER_TIMEOUT_S:g} s" if self._unanswered else ""
        except* _FAILURES as errors:
            failure = _reason(errors)
        return fault or failure

    async def _authenticate(self, stream: trio.SSLStream[trio.SocketStream]) -> FrameReader:
        await stream.do_handshake()
        if not is_pinned(stream.getpeercert(binary_form=True), self.settings.fingerprint):
            raise OperatorError(
                "the witness's certificate does not match quorum.witness.fingerprint "
                "(if the witness was reinstalled, remove it and add it again)"
            )
        await stream.send_all(encode(self._login))
        reader = FrameReader(stream)
        challenge = decode(await reader.take(FIRST_MAX))
        if not isinstance(challenge, Prove):
            raise OperatorError("the server did not send the login challenge expected from a totemd witness")
        await stream.send_all(encode(self._prover.answer(challenge)))
        return reader

    async def _send_queued(self, stream: trio.abc.SendStream) -> None:
        async for request in self._queued:
            if not self._unanswered:
                self._set_timeout(ANSWER_TIMEOUT_S)
            self._unanswered += 1
            # A removal notice is the last request, and `totemctl witness forget` refuses while a node is connected.
            self._unused_timeout_s = 0.0 if request.action is Action.RETIRE else UNUSED_TIMEOUT_S
            await stream.send_all(framed(request.encode()))

    async def _receive(self, reader: FrameReader, answered: Callable[[Reply], None]) -> StorageFault:
        while True:
            reply = decode_answer(await reader.take(MESSAGE_BYTES_MAX))
            if isinstance(reply, StorageFault):
                return reply
            if not self._unanswered:
                raise BadPacket("unsolicited reply")
            self._unanswered -= 1
            self._set_timeout(ANSWER_TIMEOUT_S if self._unanswered else self._unused_timeout_s)
            answered(reply)

    def _set_timeout(self, seconds: float) -> None:
        self._scope.deadline = trio.current_time() + seconds


def _reason(error: BaseException) -> str:
    """Describe why a connection failed, using the underlying system error if there is one."""
    if isinstance(error, BaseExceptionGroup):
        return _reason(error.exceptions[0])
    if isinstance(error, trio.BrokenResourceError):
        return "the connection was closed"
    if isinstance(error, BadPacket):
        return "the witness sent an invalid message"
    if isinstance(error, OSError):
        if error.errno is None and error.__cause__ is not None:
            return _reason(error.__cause__)
        if error.errno is not None and error.errno > 0:
            return os.strerror(error.errno)
    return printable(str(error))


class WitnessClient:
    """Sends a node's requests to its witness over a persistent connection, which it opens on demand."""

    def __init__(
        self, identity: Identity, answered: Callable[[Reply], None], failed: Callable[[str | StorageFault], None]
    ) -> None:
        """Create the client, with callbacks for the witness's replies (`answered`) and connection errors (`failed`)."""
        self._identity = identity
        self._answered = answered
        self._failed = failed
        self._connection: _Connection | None = None
        self._wanted = trio.Event()

    def use_identity(self, identity: Identity) -> None:
        """Authenticate new connections with this key."""
        self._identity = identity

    def send(self, settings: WitnessSettings, node_name: str, request: Request) -> None:
        """Send a request to the witness without waiting for the reply. The request is lost if the connection fails."""
        if self._connection is None or self._connection.settings != settings:
            self.disconnect()
            self._connection = _Connection(settings, self._identity, node_name)
            self._wanted.set()
        self._connection.send(request)

    def disconnect(self) -> None:
        """Close the connection, if there is one, without reporting a failure."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    async def run(self) -> None:
        """Run the connection to the witness, including any reconnections, until cancelled."""
        while True:
            await self._wanted.wait()
            self._wanted = trio.Event()
            connection = self._connection
            if connection is None:
                continue
            failure = await connection.run(self._answered)
            if connection is self._connection:
                self._connection = None
                if failure:
                    self._failed(failure)

    async def probe(self, settings: WitnessSettings, node_name: str) -> Reply | str:
        """Test a witness by reading this cluster's voting state over a new connection. Return the reply or an error
        text.
        """
        connection = _Connection(settings, self._identity, node_name)
        replies: list[Reply] = []

        def answered(reply: Reply) -> None:
            replies.append(reply)
            connection.close()

        connection.send(Request(settings.ident, 0, Action.POLL, 0))
        failure = await connection.run(answered)
        return replies[0] if replies else failure.error if isinstance(failure, StorageFault) else failure


def node_name_of(configuration: Configuration) -> str:
    """Return the name under which the witness lists this node."""
    return configuration.local.name or str(configuration.local.nodeid)
