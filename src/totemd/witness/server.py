"""The witness's TLS server, which authenticates nodes and answers their requests for the tie-breaking vote.

Each connection has its own thread, so a slow peer does not delay the others. Using threads instead of trio saves about
5 MiB of memory.
"""

import os
import socket
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from totemd import __version__
from totemd.errors import BadPacket, MachineError, OperatorError
from totemd.host.tls_frames import receive_frame
from totemd.managed.identity import new_identity
from totemd.managed.join.authentication import IdentityVerifier
from totemd.managed.join.messages import FIRST_MAX, Proof, WitnessLogin, decode, encode, framed
from totemd.record import replace
from totemd.wire.witness import MESSAGE_BYTES_MAX, Request
from totemd.witness.connections import Connection, Connections
from totemd.witness.storage import Storage

IDLE_TIMEOUT_S: Final = 30.0
"""A connection is closed after this long without data. Nodes poll every second."""

ACCEPT_PAUSE_S: Final = 0.005
"""Delay between accepts, so that a flood of TLS handshakes leaves CPU time for the connected nodes."""

UNKNOWN_PAUSE_S: Final = 0.05
"""The delay before each reply to a peer that belongs to no registered cluster. This rate-limits such peers."""

LOG_INTERVAL_S: Final = 60.0
"""Minimum interval between log lines about rejected connections."""


def listen(address: str | None, port: int) -> socket.socket:
    """Listen on a TCP port at `address`, or at all IPv4 and IPv6 addresses if it is None. Raises MachineError."""
    both = address is None and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if both or ":" in (address or "") else socket.AF_INET
    try:
        listener = socket.create_server((address or "", port), family=family, dualstack_ipv6=both)
    except OSError as error:
        raise MachineError(
            f"cannot listen on TCP port {port} at {address or 'all addresses'}: {os.strerror(error.errno or 0)}; "
            "choose another --port or --listen"
        ) from error
    listener.setblocking(False)
    return listener


def prepare_logins() -> None:
    """Make one challenge and discard it, so that no node's login has to wait while the cryptography library loads."""
    identity = new_identity(os.urandom)
    IdentityVerifier(b"", identity.uuid, identity.public_key, os.urandom).question()


class Server:
    """The witness's TLS server, which answers vote requests from the nodes of all clusters in `storage`."""

    def __init__(
        self, storage: Storage, context: ssl.SSLContext, fingerprint: bytes, log: Callable[[str], None]
    ) -> None:
        self._storage = storage
        self._context = context
        self._log = log
        self._quiet_until = 0.0
        self.fingerprint = fingerprint
        self.connections = Connections()
        self.rejected = 0
        """The number of connections closed because of failed authentication, an invalid message or a disk error."""

    def accept(self, listener: socket.socket) -> None:
        """Accept one waiting connection and start its thread."""
        with suppress(OSError):
            plain, peer = listener.accept()
            with plain:
                plain.settimeout(IDLE_TIMEOUT_S)
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                secured = self._context.wrap_socket(plain, server_side=True, do_handshake_on_connect=False)
            connection = Connection(secured, str(peer[0]).removeprefix("::ffff:"))
            self.connections.add(connection)
            try:
                threading.Thread(target=self._serve, args=(connection,), daemon=True).start()
            except RuntimeError as error:
                self._reject(connection, str(error))
                self.connections.close(connection)
        time.sleep(ACCEPT_PAUSE_S)

    def _serve(self, connection: Connection) -> None:
        try:
            self._answer_requests(connection, self._authenticate(connection.socket))
        except (OperatorError, MachineError) as error:
            self._reject(connection, str(error))
        except BadPacket:
            self._reject(connection, "the client sent an invalid witness protocol message")
        except ssl.SSLError:
            if connection.node is None:
                self._reject(connection, "the TLS handshake failed")
        except OSError:
            # The node reconnects, and reports the failure if it persists.
            pass
        finally:
            if connection.node is not None:
                self._storage.disconnected(connection.node[0], connection)
            self.connections.close(connection)

    def _answer_requests(self, connection: Connection, login: WitnessLogin) -> None:
        while True:
            request = Request.decode(receive_frame(connection.socket, MESSAGE_BYTES_MAX))
            if request.witness != login.witness_id:
                raise BadPacket("request for another cluster")
            try:
                reply = self._storage.answer(login.public_key, login.name, request, connection)
            except MachineError as error:
                with suppress(OSError):
                    connection.socket.sendall(framed(self._storage.fault(error).encode()))
                raise
            if reply.record is None or reply.result.refuses_sender:
                # Anyone can get this far with a key of their own, and a copy must not displace the node's connection.
                time.sleep(UNKNOWN_PAUSE_S)
            elif connection.node is None:
                self.connections.authenticate(connection, login.witness_id, login.public_key)
            if reply.record is not None:
                reply = replace(reply, version=__version__.encode())
            connection.socket.sendall(framed(reply.encode()))

    def _authenticate(self, peer: socket.socket) -> WitnessLogin:
        """Read and return the peer's login message, which contains its public key.

        Raise OperatorError unless the peer proves that it has the matching private key.
        """
        login = decode(receive_frame(peer, FIRST_MAX))
        if not isinstance(login, WitnessLogin):
            raise OperatorError("this port belongs to a totemd witness, which accepts only logins from cluster nodes")
        verifier = IdentityVerifier(self.fingerprint, login.witness_id, login.public_key, os.urandom)
        peer.sendall(encode(verifier.question()))
        proof = decode(receive_frame(peer, FIRST_MAX))
        if not isinstance(proof, Proof) or not verifier.is_proven(proof):
            raise OperatorError("the peer does not have the private key of the node that it claims to be")
        return login

    def _reject(self, connection: Connection, reason: str) -> None:
        self.rejected += 1
        if time.monotonic() >= self._quiet_until:
            self._quiet_until = time.monotonic() + LOG_INTERVAL_S
            self._log(f"rejected a connection from {connection.source} ({self.rejected} so far): {reason}")
