"""The host's own addresses, read and changed through rtnetlink(7).

They are queried at startup and whenever the kernel reports a change. One query takes about 30 us.
"""

import errno
import fcntl
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, TypeAlias

from totemd.config.addresses import needs_zone, without_zone
from totemd.config.model import TransportSettings
from totemd.errors import MachineError
from totemd.record import record

NLMSG_ERROR: Final = 2
NLMSG_DONE: Final = 3
RTM_NEWADDR: Final = 20
RTM_DELADDR: Final = 21
RTM_GETADDR: Final = 22
RTM_NEWNEIGH: Final = 28
RTM_GETNEIGH: Final = 30
NDA_DST: Final = 1
NDA_LLADDR: Final = 2
NLM_F_REQUEST: Final = 1
NLM_F_ACK: Final = 4
NLM_F_REPLACE: Final = 0x100
NLM_F_DUMP: Final = 0x300
NLM_F_CREATE: Final = 0x400
IFA_ADDRESS: Final = 1
# IFA_ADDRESS is not enough: on point-to-point links it holds the peer's address.
IFA_LOCAL: Final = 2
"""The netlink attribute for an interface's local address."""
IFA_CACHEINFO: Final = 6
IFA_FLAGS: Final = 8
IFA_F_NODAD: Final = 2
IFA_F_NOPREFIXROUTE: Final = 0x200
FOREVER: Final = 0xFFFFFFFF
"""The lifetime value that tells the kernel that an IP address never expires."""

_HEADER: Final = struct.Struct("=IHHII")
_MESSAGE: Final = struct.Struct("=BBBBI")
_NEIGHBOUR_SIZE: Final = 12
_ATTRIBUTE: Final = struct.Struct("=HH")
_ERROR: Final = struct.Struct("=i")
# At least twice the size of the largest datagram that the kernel sends.
_ANSWER_SIZE_MAX: Final = 1 << 16
"""The size in bytes of the receive buffer for one netlink datagram."""

_TIMEOUT_S: Final = 1.0
"""Timeout for the kernel's reply to a netlink address query, which is normally immediate."""

RTMGRP_LINK: Final = 1
RTMGRP_IPV4_IFADDR: Final = 0x10
RTMGRP_IPV6_IFADDR: Final = 0x100

NOTICES_MAX: Final = 1000
"""Maximum number of netlink notifications about interface changes that are read at once. The rest stay queued."""

SIOCGIFFLAGS: Final = 0x8913
SIOCGIFMTU: Final = 0x8921
IFF_UP: Final = 1
_IFREQ_FLAGS: Final = struct.Struct("16sH22x")
"""The layout of struct ifreq for reading an interface's flags (netdevice(7))."""
_IFREQ_MTU: Final = struct.Struct("16si20x")
"""The layout of struct ifreq for reading an interface's MTU (netdevice(7))."""

LOOPBACK_INDEX: Final = 1

SocketAddress: TypeAlias = tuple[str, int] | tuple[str, int, int, int]


@record
class Interface:
    """A network interface's name, flags and MTU."""

    name: str
    flags: int
    mtu_bytes: int


class AddressMonitor:
    """A netlink socket that becomes readable when an interface or address is added, changed or removed."""

    def __init__(self) -> None:
        """Subscribe to netlink notifications of network interface and IP address changes. Raises OSError."""
        kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        self._socket = socket.socket(socket.AF_NETLINK, kind, socket.NETLINK_ROUTE)
        try:
            self._socket.bind((0, RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR))
        except OSError:
            self.close()
            raise

    def fileno(self) -> int:
        return self._socket.fileno()

    def forget(self) -> None:
        """Discard the queued netlink notifications. They serve only as a signal to query the interfaces again."""
        for _ in range(NOTICES_MAX):
            try:
                self._socket.recv(_ANSWER_SIZE_MAX)
            except BlockingIOError:
                return
            except OSError as error:
                # ENOBUFS means that the notification queue overflowed, which also signals a change.
                if error.errno != errno.ENOBUFS:
                    return

    def close(self) -> None:
        self._socket.close()


def machine_addresses() -> list[str]:
    """Return the IP addresses of all this host's interfaces, without IPv6 zone suffixes. Raises MachineError."""
    return [address for address, _ in machine_subnets()]


def machine_subnets() -> list[tuple[str, int]]:
    """Return all numeric addresses of this host's interfaces, each with its prefix length. Raises MachineError."""
    try:
        return [
            (socket.inet_ntop(socket.AF_INET if len(packed) == 4 else socket.AF_INET6, packed), prefix)
            for _, packed, prefix in interface_addresses()
        ]
    except OSError as error:
        raise MachineError(f"cannot list the host's addresses: {error.strerror or error}") from error


def may_bind(address: str) -> bool:
    """Return whether this host has the IP address `address`, by trying to bind a test socket to it."""
    # Only EADDRNOTAVAIL means that the address is missing. Other errors are reported later, when the caller binds its
    # own socket.
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind(socket_address(address, 0))
        except OSError as error:
            return error.errno != errno.EADDRNOTAVAIL
    return True


def socket_address(address: str, port: int) -> SocketAddress:
    """Return the address tuple for binding to a local IP address, which may have an IPv6 zone such as "%eth0"."""
    return (without_zone(address), port, 0, scope_of(address)) if ":" in address else (address, port)


def scope_of(address: str) -> int:
    """Return the IPv6 scope id for binding to a local address: an interface index if it is link-local, otherwise 0."""
    # Use the interface in the "%zone" suffix if it exists, or else the first one that has the address. If none has the
    # address, use loopback, so that binding fails as for any missing address.
    if not needs_zone(address):
        return 0
    return _zone_index(address) or next(iter(interfaces_with(address)), LOOPBACK_INDEX)


def _zone_index(address: str) -> int:
    """Return the index of the interface that an IPv6 zone (such as "eth0") names, or 0 if there is none."""
    zone = address.partition("%")[2]
    interfaces = socket.if_nameindex() if zone else ()
    return next((index for index, name in interfaces if zone in (name, str(index))), 0)


def interfaces_with(address: str) -> list[int]:
    """Return the indexes of the interfaces that have the numeric `address`, in ascending order.

    If the address has a "%zone" suffix that names an existing interface, only that interface is considered. Raises
    OSError if the query fails.
    """
    wanted = socket.inet_pton(socket.AF_INET6 if ":" in address else socket.AF_INET, without_zone(address))
    zone = _zone_index(address)
    return sorted(index for index, packed, _ in interface_addresses() if packed == wanted and zone in (0, index))


def interface_index(address: str) -> int:
    """Return the index of the interface that has the numeric `address`. Raise OSError if there is none."""
    indexes = interfaces_with(address)
    if not indexes:
        raise OSError(errno.EADDRNOTAVAIL, f"no interface has the address {address}")
    return indexes[0]


def interface_of(address: str) -> Interface | None:
    """Return the interface that has the numeric `address` (lo for loopback addresses), or None if there is none.

    Raises OSError if the query fails, for example for lack of file descriptors.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind(socket_address(address, 0))
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL:
                return None
            raise
        try:
            name = socket.if_indextoname(interface_index(address))
        except OSError:
            # Addresses such as 127.0.0.2 are on lo without being listed.
            name = "lo"
        _, flags = _IFREQ_FLAGS.unpack(fcntl.ioctl(probe, SIOCGIFFLAGS, _IFREQ_FLAGS.pack(name.encode(), 0)))
        _, mtu = _IFREQ_MTU.unpack(fcntl.ioctl(probe, SIOCGIFMTU, _IFREQ_MTU.pack(name.encode(), 0)))
    return Interface(name, flags, mtu)


def address_is_up(settings: TransportSettings) -> bool:
    """Return whether this node's ring address is on an interface that is up. Assume so if the kernel query fails."""
    # Finding the address is not enough: an interface keeps its IPv4 addresses while it is down.
    try:
        interface = interface_of(settings.local_address)
    except OSError:
        return True
    return interface is not None and bool(interface.flags & IFF_UP)


def interface_addresses() -> Iterator[tuple[int, bytes, int]]:
    """Yield (interface index, packed address, prefix length) for every IPv4 and IPv6 address. Raises OSError."""
    for body in _dump(RTM_GETADDR, _MESSAGE.size, RTM_NEWADDR):
        _, prefix, _, _, index = _MESSAGE.unpack_from(body)
        address = _own_address(body[_MESSAGE.size :])
        if address is not None:
            yield index, address, prefix


def hardware_addresses() -> dict[str, str]:
    """Return the kernel's neighbour table (ARP and NDP) as MAC addresses by IP address. Raises OSError."""
    found = {}
    for body in _dump(RTM_GETNEIGH, _NEIGHBOUR_SIZE, RTM_NEWNEIGH):
        attributes = _attributes(body[_NEIGHBOUR_SIZE:])
        if body[0] in (socket.AF_INET, socket.AF_INET6) and NDA_DST in attributes and attributes.get(NDA_LLADDR):
            with suppress(ValueError):
                found[socket.inet_ntop(body[0], attributes[NDA_DST])] = attributes[NDA_LLADDR].hex(":")
    return found


def add_address(index: int, packed: bytes, prefix: int, lifetime_s: int, *, route: bool) -> None:
    """Add an IP address to the interface `index`, or renew the address's lifetime. Raises OSError.

    `packed` is the address in binary form, and `prefix` is its prefix length. With `route`, also add a route to the
    subnet. An IPv6 address is usable at once, and is marked as deprecated so that it is not chosen as a source address.
    """
    is_ipv6 = len(packed) == 16
    attributes = {
        IFA_CACHEINFO: struct.pack("=II8x", 0 if is_ipv6 else lifetime_s, lifetime_s),
        IFA_FLAGS: struct.pack("=I", (IFA_F_NODAD if is_ipv6 else 0) | (0 if route else IFA_F_NOPREFIXROUTE)),
    }
    _change(RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, index, packed, prefix, attributes)


def remove_address(index: int, packed: bytes, prefix: int) -> None:
    """Remove an address from an interface. Raises OSError."""
    _change(RTM_DELADDR, 0, index, packed, prefix, {})


def _change(request: int, flags: int, index: int, packed: bytes, prefix: int, attributes: dict[int, bytes]) -> None:
    body = _MESSAGE.pack(socket.AF_INET if len(packed) == 4 else socket.AF_INET6, prefix, 0, 0, index)
    for kind, value in {IFA_LOCAL: packed, IFA_ADDRESS: packed, **attributes}.items():
        body += _ATTRIBUTE.pack(_ATTRIBUTE.size + len(value), kind) + value
    list(_exchange(request, flags | NLM_F_ACK, body))


def _dump(request: int, request_size: int, wanted: int) -> Iterator[bytes]:
    """Request a kernel table for all address families, and yield the bodies of the replies of type `wanted`."""
    return (body for kind, body in _exchange(request, NLM_F_DUMP, bytes(request_size)) if kind == wanted)


def _exchange(request: int, flags: int, payload: bytes) -> Iterator[tuple[int, bytes]]:
    """Send a netlink request to the kernel, and yield the type and body of each reply."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE) as netlink:
        netlink.settimeout(_TIMEOUT_S)
        header = _HEADER.pack(_HEADER.size + len(payload), request, NLM_F_REQUEST | flags, 1, 0)
        netlink.sendto(header + payload, (0, 0))
        while True:
            for kind, body in _messages(netlink.recv(_ANSWER_SIZE_MAX)):
                if kind == NLMSG_DONE:
                    return
                if kind == NLMSG_ERROR:
                    (code,) = _ERROR.unpack_from(body)
                    if not code:
                        return
                    raise OSError(-code, f"the kernel rejected the netlink request ({os.strerror(-code)})")
                yield kind, body


def _messages(answer: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the type and body of each message in one datagram (netlink(7))."""
    while len(answer) >= _HEADER.size:
        length, kind, *_ = _HEADER.unpack_from(answer)
        if not _HEADER.size <= length <= len(answer):
            raise OSError(errno.EBADMSG, "the kernel's netlink reply is truncated")
        yield kind, answer[_HEADER.size : length]
        answer = answer[_aligned(length) :]


def _attributes(attributes: bytes) -> dict[int, bytes]:
    found: dict[int, bytes] = {}
    while len(attributes) >= _ATTRIBUTE.size:
        length, kind = _ATTRIBUTE.unpack_from(attributes)
        if not _ATTRIBUTE.size <= length <= len(attributes):
            break
        found[kind] = attributes[_ATTRIBUTE.size : length]
        attributes = attributes[_aligned(length) :]
    return found


def _own_address(attributes: bytes) -> bytes | None:
    found = _attributes(attributes)
    address = found.get(IFA_LOCAL, found.get(IFA_ADDRESS))
    return address if address is not None and len(address) in (4, 16) else None


def _aligned(length: int) -> int:
    return length + 3 & ~3
