"""The datagram channel for libqb clients, which replaces shared memory if `system.qb_ipc_type` is "socket".

Clients need no setting, because libqb uses whichever channel the daemon chooses. Each message is one datagram, so its
size is limited by net.core.wmem_max.

The sockets have abstract names, to which any local user can send. The daemon therefore drops datagrams that do not come
from the client's user.
"""

import errno
import fcntl
import os
import select
import socket
import termios
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import Final

from totemd.daemon.clients.qb_connection import FLOW, QbConnection, Watch
from totemd.daemon.clients.qb_memory import BASE_NAME, CONTROL_FLOW, ClientDirectory, SharedFile
from totemd.daemon.clients.qb_sockets import abstract_address, receive_with_credentials
from totemd.errors import BadRing, MachineError
from totemd.ipc.libqb.session import RUN, QbSession
from totemd.ipc.native.ports import Credentials

CONTROL_SIZE: Final = 24

# Any local user can send to the socket. Without a limit, a flood would block the daemon.
FOREIGN_PER_TURN: Final = 16
"""How many datagrams from other users are discarded from a client's socket before the daemon does other work."""


class Datagrams:
    """The datagram channel to one libqb client: two sockets and a flow-control file."""

    def __init__(self, service: str, credentials: Credentials, descriptor: int, message_max: int) -> None:
        """Create a libqb client's datagram sockets and flow-control file.

        Raise MachineError if space or permissions are lacking.
        """
        self.message_max = message_max
        self._owner = credentials
        self._opened = ExitStack()
        try:
            directory = self._opened.enter_context(ClientDirectory(credentials, descriptor))
            name = f"{BASE_NAME}-control-{service}"
            control = directory.make(name)
            os.ftruncate(control, CONTROL_SIZE)
            self._control = SharedFile(control)
            self.control = str(directory.path / name)
            self.base = str(directory.path / f"{BASE_NAME}-{service}")
            self.requests = self._bind("request")
            self.requests.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
            self._events = self._bind("event-tx")
            directory.grant_access()
        except OSError as error:
            self.close()
            raise MachineError(
                f"cannot create the datagram sockets for a libqb client: {error.strerror or error}"
            ) from None
        self._unconnected = {self.requests: f"{self.base}-response", self._events: f"{self.base}-event"}

    def _bind(self, name: str) -> socket.socket:
        sock = self._opened.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        sock.setblocking(False)
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            sock.setsockopt(socket.SOL_SOCKET, option, self.message_max)
        sock.bind(abstract_address(f"{self.base}-{name}"))
        return sock

    def put_response(self, message: bytes) -> bool:
        return self._send(self.requests, message)

    def put_event(self, message: bytes) -> bool:
        return self._send(self._events, message)

    def put_events(self, messages: list[bytes]) -> int:
        for count, message in enumerate(messages):
            if not self._send(self._events, message):
                return count
        return len(messages)

    def has_unread_events(self) -> bool:
        # A Unix datagram counts against its sender until it is read.
        return any(fcntl.ioctl(self._events, termios.TIOCOUTQ, bytes(4)))

    def _send(self, sock: socket.socket, message: bytes) -> bool:
        try:
            if sock in self._unconnected:
                sock.connect(abstract_address(self._unconnected[sock]))
                del self._unconnected[sock]
            sock.send(message)
        except OSError as error:
            if error.errno in (errno.EAGAIN, errno.ENOBUFS) or sock in self._unconnected:
                # The client reads slowly, or has not created its own sockets yet.
                return False
            if error.errno == errno.EMSGSIZE:
                raise BadRing(
                    f"a message of {len(message)} bytes does not fit in a datagram; raise the sysctl net.core.wmem_max"
                ) from None
            raise BadRing("") from None
        return True

    def set_flow(self, word: int) -> None:
        self._control.write(CONTROL_FLOW, FLOW.pack(word))

    def receive(self) -> bytes | None:
        """Return the next request, or None if there is none now. Raise BadRing if the client is gone."""
        for _ in range(FOREIGN_PER_TURN):
            try:
                message, sender = receive_with_credentials(self.requests, self.message_max)
            except BlockingIOError:
                return None
            except OSError:
                raise BadRing("") from None
            if sender is not None and sender.uid == self._owner.uid:
                return message
        return None

    def close(self) -> None:
        """Close the client's datagram sockets, and remove the files that were created for the connection."""
        self._opened.close()


class DatagramConnection(QbConnection):
    """A connection to a libqb client that uses datagram sockets instead of shared memory.

    The client also keeps a stream socket open, which the daemon watches only to detect a disconnect.
    """

    def __init__(self, stream: socket.socket, datagrams: Datagrams, session: QbSession, watch: Watch) -> None:
        super().__init__(stream, session)
        self._datagrams = datagrams
        self._watch = watch
        self._descriptor = datagrams.requests.fileno()

    @property
    def descriptors(self) -> tuple[int, ...]:
        return self.stream.fileno(), self._descriptor

    def handle(self, descriptor: int, events: int, now: float) -> None:
        if descriptor == self._descriptor:
            # Stop watching the socket until it has been drained, which may not happen immediately.
            self._watch(descriptor, 0)
            self.announced = 1
            return
        try:
            if self.stream.recv(4096):
                return
        except BlockingIOError:
            return
        except OSError:
            pass
        self.session.cut("")

    def take(self, count: int) -> Sequence[bytes]:
        message = self._datagrams.receive()
        if message is None:
            self._watch(self._descriptor, select.EPOLLIN)
            return ()
        return (message,)

    def put_back(self, requests: Sequence[bytes]) -> None:
        """Do nothing: a datagram client's requests are read and handled one by one, so none ever has to be requeued."""

    def release_requests(self) -> None:
        """Do nothing. Reading a datagram has already freed its space."""

    def close(self) -> None:
        # Lift flow control first: a throttled client would never notice that the daemon is gone.
        with suppress(BadRing):
            self._datagrams.set_flow(RUN)
        super().close()
        self._datagrams.close()
