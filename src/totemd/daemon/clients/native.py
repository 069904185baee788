"""The server for totemd's own client socket: it accepts clients and moves bytes between each socket and its session
(the object that handles that client's requests)."""

import resource
import select
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.daemon.clients.output import Output
from totemd.host.connection_holders import SPARE_CONNECTIONS, Holders
from totemd.host.listener import Listener
from totemd.host.shortage.failures import SHORTAGES
from totemd.host.shortage.sockets import accept
from totemd.ipc.native.access import FILES
from totemd.ipc.native.frames import encode_frame
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.session import Session
from totemd.limits import CLIENTS_MAX, FILES_BUFFER_BYTES
from totemd.node import Node

READ_SIZE: Final = 64 * 1024
"""Maximum bytes read from one client before the event loop returns to ring traffic."""

# Large files are sent in chunks, and one read of this size can take a whole chunk.
FILES_READ_SIZE: Final = 128 * 1024
"""Maximum bytes that the daemon reads at once from totemd-files, the replicated file system's process."""

DRAIN_TIMEOUT_S: Final = 2.0
"""How long a client that is being disconnected may take to read its remaining output."""

HELLO_TIMEOUT_S: Final = 10.0
"""Timeout for a new client's handshake (`hello`), so that idle peers cannot use up all connections."""

DESCRIPTORS_RESERVED: Final = 64
"""The number of file descriptors that clients may not use up, kept for ring sockets, state files and logs."""

_UCRED = struct.Struct("3i")


class Connection:
    """One client connection, consisting of a socket, a request handler (`session`) and an output buffer."""

    def __init__(self, sock: socket.socket, session: Session) -> None:
        self.socket = sock
        self.session = session
        self.unwritten = Output()
        self.wants_to_write = trio.Event()
        self.broken = False
        self.watched = False
        """Whether the client's socket is registered in the daemon's epoll, so that its requests are read."""
        self.reading = trio.CancelScope()
        """Cancel this scope to stop reading and disconnect the client. That works even if the client sends nothing."""

    def flush(self) -> None:
        """Write as much of the client's pending output as its socket accepts without blocking."""
        more = self.session.take_output()
        if self.session.is_cut_off and more:
            # The client could not read its backlog in time to find the reason behind it.
            more = more[-1:]
            self.unwritten.discard()
            self._enlarge_buffer()
        if (more or self.unwritten) and not self.broken:
            self._send(more)
        if self.broken or self.session.closing is not None:
            self.reading.cancel()

    async def flush_all(self) -> None:
        """Write all queued output to the client, waiting whenever its socket is full.

        Only one task may call this at a time.
        """
        while self.unwritten and not self.broken:
            await trio.lowlevel.wait_writable(self.socket)
            self.flush()

    def _send(self, more: list[bytes]) -> None:
        try:
            count = self.unwritten.write(more, self.socket.send)
        except OSError:
            self.broken = True
            return
        if count:
            self.session.written(count)
        if self.unwritten:
            self.wants_to_write.set()
            if FILES in self.session.groups:
                self._enlarge_buffer()

    def _enlarge_buffer(self) -> None:
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, FILES_BUFFER_BYTES)


class Clients:
    """The server for all clients of totemd's own Unix socket, as opposed to clients of corosync's libraries."""

    def __init__(self, node: Node, listener: Listener, pump: Callable[[], None], epoll: select.epoll) -> None:
        """Create the server for the clients that connect to `listener`.

        Each client's socket is added to `epoll` after the handshake. The event loop must call `ready` for each readable
        socket. The callback `pump` is called after client input, to send the resulting packets and replies.
        """
        self._node = node
        self._listener = listener.socket
        self._epoll = epoll
        self.by_descriptor: dict[int, Connection] = {}
        """The client connections that the event loop is polling, by file descriptor."""
        self._unfinished: dict[Connection, None] = {}
        """The connections with buffered requests that have not been handled yet."""
        self._by_session: dict[object, Connection] = {}
        self.pump = pump
        self._clock = trio.lowlevel.current_clock().current_time
        self._connections: set[Connection] = set()
        self.holders = Holders(connections_max(CLIENTS_MAX, others=SPARE_CONNECTIONS))
        self._shutting_down = False

    async def serve(self) -> None:
        """Accept and serve clients until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                sock = await accept(self._listener)
                peer = peer_credentials(sock)
                if refusal := self.holders.admit(peer.pid, peer.uid):
                    refuse(sock, f"too many clients: {refusal}")
                else:
                    nursery.start_soon(self._serve_one, sock, peer)

    def flush(self) -> None:
        """Write pending replies and events to the clients' sockets."""
        front = self._node.api
        if front.resumable:
            for session in front.resumable:
                self._unfinished[self._by_session[session]] = None
            front.resumable.clear()
        with_output = front.with_output
        if not with_output:
            return
        for session in with_output:
            connection = self._by_session.get(session)
            if connection is not None:
                connection.flush()
        with_output.clear()

    @property
    def busy(self) -> bool:
        """Whether any client has requests that were read from its socket but not handled yet."""
        return bool(self._unfinished)

    def ready(self, descriptor: int, _events: int) -> None:
        """Read from a client whose socket is readable, and handle a limited number of its requests."""
        connection = self.by_descriptor[descriptor]
        if connection.reading.cancel_called:
            self._stop_reading(connection)
            return
        if connection in self._unfinished:
            return
        try:
            data = connection.socket.recv(FILES_READ_SIZE if FILES in connection.session.groups else READ_SIZE)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            self._handle(connection, data)
        else:
            connection.reading.cancel()

    def serve_next_client(self) -> None:
        """Handle a few buffered requests of one client. Clients with buffered requests take turns."""
        connection = next(iter(self._unfinished))
        del self._unfinished[connection]
        self._handle(connection, b"")

    def _handle(self, connection: Connection, data: bytes) -> None:
        session = connection.session
        self._node.session_receive(session, data, self._clock())
        if session.blocked is connection.watched:
            self._watch(connection, on=not session.blocked)
        if session.has_pending_input:
            self._unfinished[connection] = None
        elif session.closing is not None:
            connection.reading.cancel()
        self.pump()

    def _watch(self, connection: Connection, *, on: bool) -> None:
        """Resume (`on=True`) or pause (`on=False`) reading from a client's socket, by updating the epoll set.

        This has no effect until the client has completed its handshake.
        """
        if not connection.session.greeted or connection.watched is on:
            return
        if on:
            try:
                self._epoll.register(connection.socket.fileno(), select.EPOLLIN)
            except OSError as error:
                SHORTAGES.explain(error)
                connection.reading.cancel()
                return
            self.by_descriptor[connection.socket.fileno()] = connection
        else:
            del self.by_descriptor[connection.socket.fileno()]
            self._epoll.unregister(connection.socket.fileno())
        connection.watched = on

    def _stop_reading(self, connection: Connection) -> None:
        """Stop reading a client's requests. The socket stays open until the task that serves the client closes it."""
        self._unfinished.pop(connection, None)
        self._watch(connection, on=False)

    async def drain(self) -> None:
        """Wait up to DRAIN_TIMEOUT_S at shutdown for clients to read their last events."""
        self._shutting_down = True
        with trio.move_on_after(DRAIN_TIMEOUT_S):
            while any(connection.unwritten and not connection.broken for connection in self._connections):
                await trio.sleep(0.01)
                for connection in self._connections:
                    connection.flush()

    async def _serve_one(self, sock: socket.socket, peer: Credentials) -> None:
        session = self._node.open_session(peer, trio.current_time())
        connection = Connection(sock, session)
        self._connections.add(connection)
        self._by_session[session] = connection
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write, connection)
                with connection.reading:
                    await self._read_hello(connection)
                if connection.reading.cancelled_caught and not session.greeted and not connection.broken:
                    session.close(f"no hello within {HELLO_TIMEOUT_S:.0f} s")
                nursery.cancel_scope.cancel()
            with trio.move_on_after(DRAIN_TIMEOUT_S):
                connection.flush()
                await connection.flush_all()
        finally:
            self._connections.discard(connection)
            self.holders.closed(peer.pid, peer.uid)
            del self._by_session[session]
            self._stop_reading(connection)
            self._log_disconnect(session)
            self._node.session_closed(session, trio.current_time())
            sock.close()
            self.pump()

    def _log_disconnect(self, session: Session) -> None:
        """Log why the daemon disconnected a client, except during shutdown."""
        if session.closing is None or self._shutting_down or self._node.stopping:
            return
        who = f"a client of user {session.credentials.uid}"
        if session.greeted:
            # Give details only after a hello: other peers may be many, and the log collapses identical lines.
            who = (
                f"{session.client_name or 'client'} (process {session.credentials.pid}, user {session.credentials.uid})"
            )
        self._node.log("warning", "IPC", f"{who} was disconnected: {session.closing}")

    async def _read_hello(self, connection: Connection) -> None:
        """Read the client's handshake (`hello`), then wait until the connection ends. The main event loop reads all
        later requests.
        """
        session = connection.session
        connection.reading.deadline = trio.current_time() + HELLO_TIMEOUT_S
        while not session.greeted:
            if session.closing is not None or connection.broken:
                return
            await trio.lowlevel.wait_readable(connection.socket)
            try:
                data = connection.socket.recv(READ_SIZE)
            except BlockingIOError:
                continue
            except OSError:
                return
            if not data:
                return
            self._handle(connection, data)
        connection.reading.deadline = inf
        await trio.sleep_forever()

    async def _write(self, connection: Connection) -> None:
        """Resume writing whenever a client's full socket has room again."""
        while True:
            await connection.wants_to_write.wait()
            connection.wants_to_write = trio.Event()
            await connection.flush_all()


def connections_max(wanted: int, *, each: int = 1, others: int = 0) -> int:
    """Return how many of the `wanted` client connections fit within the process's file descriptor limit.

    The limit is raised first if necessary. `each` is the number of descriptors per connection. `others` is the number
    of descriptors to reserve for other uses.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = each * wanted + others + DESCRIPTORS_RESERVED
    if soft != resource.RLIM_INFINITY and soft < needed:
        with suppress(OSError, ValueError):
            resource.setrlimit(
                resource.RLIMIT_NOFILE, (needed if hard == resource.RLIM_INFINITY else min(hard, needed), hard)
            )
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY:
        return wanted
    # The reserve for other uses takes at most half of the limit.
    return max(1, min(wanted, (soft - min(others, soft // 2) - DESCRIPTORS_RESERVED) // each))


def refuse(sock: socket.socket, message: str) -> None:
    """Send a no_resources error with `message` and close the connection."""
    with suppress(OSError):
        sock.send(encode_frame({"error": {"code": "no_resources", "message": message}}))
    sock.close()


def peer_credentials(sock: socket.socket) -> Credentials:
    """Return the peer's credentials as reported by the kernel (unix(7))."""
    pid, uid, gid = _UCRED.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    return Credentials(pid, uid, gid)
