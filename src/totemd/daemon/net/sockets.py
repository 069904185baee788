"""The ring's multicast and unicast UDP sockets, laid out as in corosync (protocol/, chapter "Packets").

With P as the configured mcastport:

- udp:  multicasts arrive at (group, P), tokens at (own address, P); everything leaves from (own address, P - 1).
- udpu: everything arrives at and leaves from (own address, P); a multicast is one datagram for each other node.
"""

import errno
import socket
import struct
from collections.abc import Callable
from contextlib import suppress

from totemd.config.addresses import needs_zone
from totemd.config.model import TransportKind, TransportSettings
from totemd.daemon.net.segments import coalesce
from totemd.errors import MachineError
from totemd.host.addresses import interface_index, may_bind, socket_address

BUFFER_SIZE = 4 * 1024 * 1024
"""The socket buffer size requested for each direction, in bytes. It must hold a burst from every member."""

IP_MULTICAST_ALL = getattr(socket, "IP_MULTICAST_ALL", 49)
IPV6_MULTICAST_ALL = 29
SO_RCVBUFFORCE = getattr(socket, "SO_RCVBUFFORCE", 33)
SO_SNDBUFFORCE = getattr(socket, "SO_SNDBUFFORCE", 32)
IP_FREEBIND = 15
IPV6_FREEBIND = 78
TOKEN_PRIORITY = 6
"""The SO_PRIORITY of outgoing packets, so that tokens do not queue behind other traffic (socket(7))."""


class RingSockets:
    """The UDP sockets on which this node sends and receives ring traffic over one link, with transport udp or udpu."""

    def __init__(
        self, settings: TransportSettings, *, may_be_away: bool = False, receiver: socket.socket | None = None
    ) -> None:
        """Open and bind the ring's UDP sockets, or raise MachineError.

        With `may_be_away`, binding succeeds even if the host does not have the node's address yet. The sockets then
        carry no traffic, and must be reopened once the address exists.

        `receiver` is an optional existing socket to reuse for incoming unicasts. It must already be bound to the node's
        address and the link's port.
        """
        self.settings = settings
        self.away = False
        """Whether the host lacked this node's address when the sockets were opened."""
        self.multicast_receiver: socket.socket | None = None
        self._interface = _interface_at(settings.local_address)
        self._opened: list[socket.socket] = [] if receiver is None else [receiver]
        try:
            self.away = may_be_away and not may_bind(settings.local_address)
            self.token_receiver = receiver or self._socket(settings.local_address, settings.port)
            self._open(settings)
        except OSError as error:
            self.close()
            raise MachineError(
                f"cannot open the ring's sockets on {settings.local_address} port {settings.port} "
                f"({settings.kind.value}): {open_problem(error)}"
            ) from error

    def _open(self, settings: TransportSettings) -> None:
        if settings.kind is TransportKind.UDPU:
            self.sender = self.token_receiver
            coalesce(self.token_receiver)
            return
        self.sender = self._socket(settings.local_address, settings.port - 1)
        # All nodes on this host share the group address; the other addresses belong to this node alone.
        group = settings.mcast_address or "255.255.255.255"
        if settings.broadcast:
            group = "255.255.255.255"
        self.multicast_target = (group, settings.port)
        if self.away:
            # Without the address, there is no interface on which to join the group.
            return
        if settings.broadcast:
            self.sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            self.multicast_receiver = self._socket(group, settings.port, shared=True)
        elif settings.ipv6:
            self._multicast_ipv6(settings, group)
        else:
            self._multicast_ipv4(settings, group)
        if self.multicast_receiver is not None:
            coalesce(self.multicast_receiver)

    @property
    def receivers(self) -> list[socket.socket]:
        """The sockets that receive datagrams."""
        return [receiver for receiver in (self.token_receiver, self.multicast_receiver) if receiver is not None]

    @property
    def have_moved(self) -> bool:
        """Whether the sockets must be reopened because this node's address has appeared or changed interface."""
        # Multicast and link-local sockets stay tied to the interface on which they were opened.
        if self.away:
            with suppress(OSError):
                return may_bind(self.settings.local_address)
            return False
        interface = _interface_at(self.settings.local_address)
        tied = self.multicast_receiver is not None or needs_zone(self.settings.local_address)
        return tied and interface not in (None, self._interface)

    def _multicast_ipv4(self, settings: TransportSettings, group: str) -> None:
        own = socket.inet_aton(settings.local_address)
        receiver = self.multicast_receiver = self._socket(group, settings.port, shared=True)
        receiver.setsockopt(socket.IPPROTO_IP, IP_MULTICAST_ALL, 0)
        receiver.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(group) + own)
        self.sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, own)
        self.sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, settings.ttl)
        # The ring feeds its own packets back to itself. (On lo the kernel loops regardless, for the other nodes.)
        self.sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 0)

    def _multicast_ipv6(self, settings: TransportSettings, group: str) -> None:
        index = interface_index(settings.local_address)
        receiver = self.multicast_receiver = self._socket(group, settings.port, scope=index, shared=True)
        with suppress(OSError):
            receiver.setsockopt(socket.IPPROTO_IPV6, IPV6_MULTICAST_ALL, 0)
        membership = socket.inet_pton(socket.AF_INET6, group) + struct.pack("@I", index)
        receiver.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, membership)
        self.sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, index)
        self.sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, settings.ttl)
        self.sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)

    def _socket(self, address: str, port: int, scope: int = 0, *, shared: bool = False) -> socket.socket:
        prepare = enable_freebind if self.away else None
        opened = open_socket(address, port, self.settings.dscp, scope=scope, shared=shared, prepare=prepare)
        self._opened.append(opened)
        return opened

    @property
    def is_open(self) -> bool:
        return bool(self._opened)

    def detach_receiver(self) -> socket.socket:
        """Hand the socket that receives unicasts over to the caller, so that `close` leaves it open."""
        self._opened.remove(self.token_receiver)
        return self.token_receiver

    def close(self) -> None:
        """Close all sockets. This is idempotent."""
        for sock in self._opened:
            sock.close()
        self._opened = []


def _interface_at(address: str) -> int | None:
    """Return the index of the interface to which `address` is assigned, or None.

    Some usable addresses, such as 127.0.0.2, are not assigned to any interface.
    """
    try:
        return interface_index(address)
    except OSError:
        return None


def open_socket(
    address: str,
    port: int,
    dscp: int,
    *,
    scope: int = 0,
    shared: bool = False,
    prepare: Callable[[socket.socket], None] | None = None,
) -> socket.socket:
    """Return a non-blocking UDP socket for ring traffic, bound to `address` and `port`. Raise OSError on failure.

    `scope` is the IPv6 scope id. `shared` sets SO_REUSEADDR, so that other sockets can bind the same multicast address.
    `prepare` is called with the socket before it is bound.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    sock = socket.socket(family, socket.SOCK_DGRAM)
    try:
        sock.setblocking(False)
        # With SO_REUSEADDR on a unicast address, a second daemon could silently steal this node's tokens.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, int(shared))
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_TCLASS, dscp << 2)
        else:
            # This changes SO_PRIORITY, too.
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TOS, dscp << 2)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, TOKEN_PRIORITY)
        enlarge(sock, socket.SO_RCVBUF, SO_RCVBUFFORCE)
        enlarge(sock, socket.SO_SNDBUF, SO_SNDBUFFORCE)
        if prepare is not None:
            prepare(sock)
        sock.bind((address, port, 0, scope) if scope else socket_address(address, port))
    except OSError:
        sock.close()
        raise
    return sock


def open_problem(error: OSError) -> str:
    """Describe why a socket could not be opened, with the likely cause."""
    reason = error.strerror or str(error)
    return {
        errno.EADDRINUSE: f"{reason}; is another daemon (corosync?) using the port?",
        errno.EADDRNOTAVAIL: f"{reason}; is the address assigned to an interface that is up?",
        errno.EACCES: f"{reason}; ports below 1024 need CAP_NET_BIND_SERVICE: choose a higher mcastport",
    }.get(error.errno or 0, reason)


def enable_freebind(sock: socket.socket) -> None:
    """Allow binding to an address that the host does not have yet."""
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, IPV6_FREEBIND, 1)
    else:
        sock.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)


def enlarge(sock: socket.socket, option: int, force: int) -> None:
    """Set a socket's send or receive buffer to BUFFER_SIZE.

    `option` is SO_SNDBUF or SO_RCVBUF, and `force` is the matching SO_*BUFFORCE option. Without CAP_NET_ADMIN, the size
    is capped at the system limit.
    """
    try:
        sock.setsockopt(socket.SOL_SOCKET, force, BUFFER_SIZE)
    except OSError:
        sock.setsockopt(socket.SOL_SOCKET, option, BUFFER_SIZE)
