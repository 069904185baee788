"""Tracks and limits the TCP connections to the witness, an external server that casts a tie-breaking vote."""

import socket
import threading
from collections import Counter
from contextlib import suppress

from totemd.limits import WITNESS_CONNECTIONS_PER_NODE_MAX, WITNESS_HANDSHAKES_MAX


class Connection:
    """An accepted TCP connection, and the node that has authenticated on it."""

    def __init__(self, accepted: socket.socket, source: str) -> None:
        self.socket = accepted
        self.source = source
        self.node: tuple[bytes, bytes] | None = None
        """The connected node's identity, as (id of its cluster on this witness, public key); None until authenticated.
        """


class Connections:
    """The witness server's open connections, oldest first. Thread-safe.

    An authenticated node's connection is never dropped to make room for an unauthenticated one.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._open: list[Connection] = []

    def add(self, connection: Connection) -> None:
        """Register a new connection.

        If there are too many unauthenticated connections, find the IP address with the most of them, and drop that
        address's oldest one.
        """
        with self._lock:
            self._open.append(connection)
            pending = [other for other in self._open if other.node is None]
            if len(pending) > WITNESS_HANDSHAKES_MAX:
                counts = Counter(other.source for other in pending)
                self._drop(max(pending, key=lambda other: counts[other.source]))

    def authenticate(self, connection: Connection, witness_id: bytes, public_key: bytes) -> None:
        """Record which node has authenticated on `connection`.

        If the node or its cluster now has too many connections, drop the oldest of them.
        """
        with self._lock:
            connection.node = (witness_id, public_key)
            cluster = [other for other in self._open if other.node is not None and other.node[0] == witness_id]
            same = [other for other in cluster if other.node == connection.node]
            if len(same) > WITNESS_CONNECTIONS_PER_NODE_MAX:
                self._drop(same[0])
            elif len(cluster) > 2 * WITNESS_CONNECTIONS_PER_NODE_MAX:
                # Nodes that have been replaced may still be connected.
                self._drop(cluster[0])

    def close(self, connection: Connection) -> None:
        """Unregister and close a connection. Only the thread that serves it may call this."""
        with self._lock:
            with suppress(ValueError):
                self._open.remove(connection)
            connection.socket.close()

    def sources(self) -> dict[tuple[bytes, bytes], str]:
        """Return each connected node's IP address, keyed by (witness id, node's public key).

        The witness id identifies the node's cluster on this server.
        """
        with self._lock:
            return {connection.node: connection.source for connection in self._open if connection.node is not None}

    def _drop(self, connection: Connection) -> None:
        self._open.remove(connection)
        with suppress(OSError):
            # Wake the connection's thread. SSLSocket.shutdown would also discard the TLS state that it is using.
            socket.socket.shutdown(connection.socket, socket.SHUT_RDWR)
