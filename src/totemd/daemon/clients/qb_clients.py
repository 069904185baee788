"""The libqb server, which accepts connections from corosync's client libraries and retries blocked writes to them.

Requests on established connections are handled by `qb_dispatcher`, outside trio's scheduler.
"""

import errno
import select
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio

from totemd.config.model import SystemSettings
from totemd.daemon.clients.denials import Denials
from totemd.daemon.clients.native import connections_max, peer_credentials
from totemd.daemon.clients.qb_connection import MemoryConnection, QbConnection
from totemd.daemon.clients.qb_datagrams import DatagramConnection, Datagrams
from totemd.daemon.clients.qb_dispatcher import QbDispatcher
from totemd.daemon.clients.qb_memory import (
    SharedMemory,
    check_semaphore_support,
    directory_error,
    semaphores_can_be_posted,
    sweep,
)
from totemd.daemon.clients.qb_sockets import DIRECTORIES, SOCKET_FILES_MARKER, QbSockets, receive_with_credentials
from totemd.daemon.clients.shared_buffers import OPEN_MAX
from totemd.errors import BadRing, MachineError, printable
from totemd.host.paths import path_exists
from totemd.host.processes import process_name
from totemd.host.shortage.sockets import accept
from totemd.ipc.libqb import handshake
from totemd.ipc.libqb.api import QbService
from totemd.ipc.libqb.handshake import ConnectionType
from totemd.ipc.libqb.services import QB_SERVICES
from totemd.ipc.libqb.session import QbSession
from totemd.ipc.native.ports import Credentials
from totemd.limits import CLIENTS_MAX, QB_CLIENTS_MAX
from totemd.node import Node

HANDSHAKE_S: Final = 10.0
"""Timeout for a client's handshake."""
PENDING_HANDSHAKES_MAX: Final = 200
"""Maximum number of connections that have not finished their handshake. Further clients wait in the listen backlog."""
UNAUTHORIZED_HANDSHAKES_MAX: Final = 50
"""Maximum number of unfinished libqb handshakes from users who have no access to the daemon.

The limit keeps their idle connections from locking out authorized clients.
"""
TURN_S: Final = 0.001
"""Time budget for serving clients before yielding to ring traffic. At least one client is always served."""
DESCRIPTORS_EACH: Final = 7
"""File descriptors per libqb client: one socket, plus a header and a data file for each of three ring buffers."""
DESCRIPTORS_OTHERS: Final = CLIENTS_MAX + PENDING_HANDSHAKES_MAX + OPEN_MAX
"""The number of file descriptors that established libqb connections must leave free.

They are needed for clients of totemd's own protocol, unfinished handshakes and zero-copy multicast buffers.
"""
BUFFERS_BYTES: Final = 4 * 2**20
"""Room for the three ring buffers of a usual client."""
RETRY_S: Final = (0.002, 0.05)
"""The (shortest, longest) interval for polling a client's full shared-memory buffer for free space.

Polling is needed because there is no notification when a client reads.
"""


class QbClients:
    """The part of the daemon that serves clients of corosync's C libraries, such as libcpg, over libqb IPC."""

    def __init__(self, node: Node, sockets: QbSockets | None, pump: Callable[[], None], epoll: select.epoll) -> None:
        """Create the server for clients of corosync's libraries (libqb).

        - `sockets`: the listening sockets, or None to disable the server.
        - `pump`: a callback that sends the daemon's output after a request. It must call `self.dispatcher.flush`.
        - `epoll`: watches the clients' sockets. The caller must pass their events to `self.dispatcher.ready`.
        """
        self._node = node
        self._sockets = sockets
        wants_sockets = node.configuration.system.qb_ipc_type == "socket"
        if sockets is not None and not wants_sockets and not semaphores_can_be_posted():
            wants_sockets = True
            node.log(
                "notice",
                "IPC",
                "libqb clients use sockets, because shared memory would lose messages with this host's C library. "
                "For the faster shared memory, use glibc, or musl 1.2.4 or newer",
            )
        self._kind = ConnectionType.SOCKET if wants_sockets else ConnectionType.SHARED_MEMORY
        self._pump = pump
        self._epoll = epoll
        clock = trio.lowlevel.current_clock().current_time
        self.dispatcher = QbDispatcher(node, clock, pump, self._close, self._schedule_retry)
        self._by_session: dict[QbSession, QbConnection] = {}
        self._work = trio.Event()
        self._retrying = False
        """Whether a task is already retrying writes to clients whose buffers were full."""
        self._handshakes = 0
        self._unauthorized_handshakes = 0
        # Creating a client's shared-memory files is slow. Taking clients one by one lets the daemon handle ring traffic
        # in between.
        self._admission_lock = trio.Lock()
        """A lock that lets only one new libqb client be set up at a time."""
        self._connections_max = connections_max(QB_CLIENTS_MAX, each=DESCRIPTORS_EACH, others=DESCRIPTORS_OTHERS)
        self._denials = Denials()

    def facts(self) -> dict[str, object]:
        """Return what keeps clients out, as fields of `totemd.client.records.HostFacts`."""
        if self._sockets is None:
            return {}
        refused = (
            f"{printable(each.program) or 'a client'}, because uid {each.peer.uid} has no access"
            for each in self._denials.persistent(trio.current_time())
            if self._node.access.refusal(each.peer)
        )
        needed_bytes = BUFFERS_BYTES if self._kind is ConnectionType.SHARED_MEMORY else 1
        return {"shared_memory_error": directory_error(needed_bytes), "refused_client": next(refused, "")}

    # Tasks

    async def serve(self) -> None:
        """Accept and serve clients until cancelled."""
        if self._sockets is None:
            return
        try:
            async with trio.open_nursery() as nursery:
                for service in self._node.qb.offered:
                    listener = self._sockets.by_name[service.name]
                    nursery.start_soon(self._accept, nursery, service, listener)
                for name, listener in self._sockets.files:
                    nursery.start_soon(self._accept, nursery, QB_SERVICES[name], listener)
                nursery.start_soon(self._retry)
        finally:
            for session in list(self._by_session):
                session.cut("")
                self._close(session)

    async def _accept(self, nursery: trio.Nursery, service: QbService, listener: socket.socket) -> None:
        # Set this on the listener so that connections inherit it: data sent before it is set has no credentials.
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        while True:
            while self._handshakes >= PENDING_HANDSHAKES_MAX:
                # Clients wait in the backlog until there are fewer.
                await trio.sleep(0.1)
            stream = await accept(listener)
            unauthorized = self._is_unauthorized(stream)
            if unauthorized and self._unauthorized_handshakes >= UNAUTHORIZED_HANDSHAKES_MAX:
                stream.close()
                continue
            self._handshakes += 1
            self._unauthorized_handshakes += unauthorized
            nursery.start_soon(self._handshake, service, stream, unauthorized)

    def _is_unauthorized(self, stream: socket.socket) -> bool:
        try:
            return self._node.access.refusal(peer_credentials(stream)) is not None
        except OSError:
            return True

    async def _handshake(self, service: QbService, stream: socket.socket, unauthorized: bool) -> None:
        admitted = False
        try:
            with trio.move_on_after(HANDSHAKE_S), suppress(OSError, BadRing):
                data, credentials = await receive_request(stream)
                async with self._admission_lock:
                    self._node.set_time(trio.current_time())
                    admitted = self._admit(service, stream, handshake.decode_request(data), credentials)
        finally:
            self._handshakes -= 1
            self._unauthorized_handshakes -= unauthorized
            if not admitted:
                stream.close()

    def _admit(self, service: QbService, stream: socket.socket, message_max: int, credentials: Credentials) -> bool:
        """Accept or reject a new client and send the handshake reply. Return False if the client was rejected."""
        refusal = self._node.qb.refusal(credentials)
        if not refusal and len(self._by_session) >= self._connections_max:
            refusal = errno.EMFILE
        if refusal == errno.EACCES:
            self._denials.note(credentials, process_name(credentials.pid), trio.current_time())
        if refusal:
            stream.send(handshake.refuse(refusal))
            return False
        try:
            connection, reply = self._open(service, stream, message_max, credentials)
        except MachineError as error:
            self._node.log("err", "IPC", f"a client of the {service.name} service was refused: {error}")
            stream.send(handshake.refuse(errno.ENOMEM))
            return False
        self._by_session[connection.session] = connection
        try:
            for descriptor in connection.descriptors:
                self.dispatcher.by_descriptor[descriptor] = connection
                self._epoll.register(descriptor, select.EPOLLIN)
            sent = stream.send(reply) == len(reply)
        except OSError:
            sent = False
        if not sent:
            connection.session.cut("")
        self._pump()
        return True

    def _open(
        self, service: QbService, stream: socket.socket, message_max: int, credentials: Credentials
    ) -> tuple[QbConnection, bytes]:
        """Create a client's connection (shared memory or datagrams, as configured). Return it with the handshake reply,
        which tells the client the paths to open."""
        number, sessions = stream.fileno(), self._node.qb
        name = process_name(credentials.pid)
        if self._kind is ConnectionType.SOCKET:
            datagrams = Datagrams(service.name, credentials, number, message_max)
            session = sessions.open(service, credentials, datagrams, process_name=name)
            paths: tuple[str, ...] = (datagrams.control, datagrams.base, "")
            connection: QbConnection = DatagramConnection(stream, datagrams, session, self._set_event_mask)
        else:
            memory = SharedMemory(service.name, credentials, number, message_max)
            channel = self.dispatcher.open_channel(service, stream, memory, message_max, self._set_event_mask)
            session = sessions.open(service, credentials, channel, process_name=name)
            paths = memory.paths
            connection = MemoryConnection(stream, memory, channel, session)
        return connection, handshake.accept(self._kind, message_max, number, *paths)

    def _schedule_retry(self) -> None:
        """Wake the task that retries writing to clients, because some output is waiting for buffer space."""
        if not self._retrying:
            self._work.set()

    async def _retry(self) -> None:
        """Keep retrying writes to clients whose buffers are full, until their queued output has been written."""
        sessions = self._node.qb
        while True:
            await self._work.wait()
            self._work = trio.Event()
            self._retrying = True
            delay_s = RETRY_S[0]
            while sessions.with_work:
                self._work = trio.Event()
                turn = TimeSlice()
                progressed, goes_on = False, False
                self._node.set_time(trio.current_time())
                for session in list(sessions.with_work):
                    queued_bytes = session.queued_bytes
                    if session.flush():
                        sessions.with_work.pop(session, None)
                    progressed = progressed or session.queued_bytes < queued_bytes
                    goes_on = goes_on or session.goes_on
                    await turn.yield_if_over()
                self._pump()
                if goes_on:
                    await trio.lowlevel.checkpoint()
                else:
                    delay_s = RETRY_S[0] if progressed else min(delay_s * 1.5, RETRY_S[1])
                    with trio.move_on_after(delay_s):
                        await self._work.wait()
            self._retrying = False

    # Helpers

    def _set_event_mask(self, descriptor: int, events: int) -> None:
        self._epoll.modify(descriptor, events)

    def _close(self, session: QbSession) -> None:
        """Close a failed connection and release all its resources."""
        connection = self._by_session.pop(session)
        if session.closing:
            who = session.credentials
            self._node.log(
                "warning",
                "IPC",
                f"a client of {session.service.name} (process {who.pid}, user {who.uid}) was disconnected: "
                f"{session.closing}",
            )
        self.dispatcher.forget(connection)
        for descriptor in connection.descriptors:
            # The descriptor is not registered if the kernel had no memory to watch it.
            with suppress(OSError):
                self._epoll.unregister(descriptor)
        self._node.set_time(trio.current_time())
        self._node.qb.close(session)
        connection.close()


class TimeSlice:
    """A task's time slice, after which it must yield so that the event loop can handle ring traffic."""

    def __init__(self) -> None:
        self._end = trio.current_time() + TURN_S

    @property
    def over(self) -> bool:
        return trio.current_time() >= self._end

    async def yield_if_over(self) -> None:
        """Yield to other tasks if this time slice is over, then start a new slice. Call this after serving each
        client."""
        if self.over:
            await trio.lowlevel.checkpoint()
            self._end = trio.current_time() + TURN_S


async def receive_request(stream: socket.socket) -> tuple[bytes, Credentials]:
    """Return a client's first message and credentials. Raise BadRing or OSError if the handshake is incomplete."""
    data = b""
    credentials: Credentials | None = None
    while len(data) < handshake.REQUEST_SIZE:
        await trio.lowlevel.wait_readable(stream)
        try:
            more, sender = receive_with_credentials(stream, handshake.REQUEST_SIZE - len(data))
        except BlockingIOError:
            continue
        if not more:
            raise BadRing("the client has closed the connection")
        data += more
        credentials = credentials or sender
    if credentials is None:
        raise BadRing("the client's handshake carries no credentials (SCM_CREDENTIALS)")
    return data, credentials


def open_qb_sockets(node: Node, settings: SystemSettings) -> QbSockets | None:
    """Open the sockets that corosync's libraries connect to. If they are disabled or fail, log why and return None."""
    services = node.qb.offered
    if not settings.qb_ipc:
        node.log("info", "IPC", "libqb clients cannot connect: corosync.conf sets system.qb_ipc to 'no'")
        return None
    try:
        check_semaphore_support()
        sockets = QbSockets(service.name for service in services)
    except MachineError as error:
        node.log(
            "warning",
            "IPC",
            f"libqb clients cannot connect: {error}. Clients of totemd's own API are not affected",
        )
        return None
    if path_exists(SOCKET_FILES_MARKER):
        directories = " and ".join(map(str, DIRECTORIES))
        node.log(
            "info",
            "IPC",
            f"also listening for libqb clients on socket files in {directories}, because "
            f"{SOCKET_FILES_MARKER} tells libqb not to use abstract sockets. If totemd runs under systemd, "
            "make sure that its unit sets PrivateTmp=no and ReadWritePaths=/run",
        )
        for problem in sockets.make_files(DIRECTORIES):
            node.log("warning", "IPC", f"libqb clients that use socket files cannot connect: {problem}")
    removed = sweep(frozenset(QB_SERVICES))
    if removed:
        node.log(
            "info", "IPC", f"cleaned up /dev/shm: removed {removed} stale libqb client directories of earlier daemons"
        )
    return sockets
