"""The host's own addresses, read through rtnetlink(7).

They are queried at startup and whenever the kernel reports a change. One query takes about 30 us.
"""

import errno
import fcntl
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from totemd.config.addresses import needs_zone, without_zone
from totemd.config.model import TransportSettings
from totemd.errors import MachineError
from totemd.host import netlink
from totemd.host.address_monitor import IFF_UP as IFF_UP
from totemd.host.address_monitor import LOOPBACK_INDEX as LOOPBACK_INDEX
from totemd.host.address_monitor import AddressMonitor as AddressMonitor
from totemd.record import record

NDA_DST: Final = 1
NDA_LLADDR: Final = 2
_NEIGHBOUR: Final = struct.Struct("=B3xiH2x")
_NUD_INCOMPLETE_OR_FAILED: Final = 0x01 | 0x20

SIOCGIFFLAGS: Final = 0x8913
SIOCGIFMTU: Final = 0x8921
SIOCGIFHWADDR: Final = 0x8927
_IFREQ_FLAGS: Final = struct.Struct("16sH22x")
"""The layout of struct ifreq for reading an interface's flags (netdevice(7))."""
_IFREQ_HARDWARE: Final = struct.Struct("16s2x6s16x")
_IFREQ_MTU: Final = struct.Struct("16si20x")
"""The layout of struct ifreq for reading an interface's MTU (netdevice(7))."""

type SocketAddress = tuple[str, int] | tuple[str, int, int, int]


@record
class Interface:
    """A network interface's name, flags and MTU."""

    name: str
    flags: int
    mtu_bytes: int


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


def own_hardware_address(address: str) -> str:
    """Return the MAC address of the interface that has the numeric `address`; empty if it is unknown or has none."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
            request = _IFREQ_HARDWARE.pack(socket.if_indextoname(interface_index(address)).encode(), b"")
            found: bytes = _IFREQ_HARDWARE.unpack(fcntl.ioctl(probe, SIOCGIFHWADDR, request))[1]
    except OSError:
        return ""
    return found.hex(":") if any(found) else ""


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
    for found in netlink.assignments():
        yield found.link, found.packed, found.prefix


def neighbours() -> Iterator[tuple[str, int, str]]:
    """Yield the kernel's neighbour table (ARP and NDP) as (IP address, interface index, MAC address). Raises OSError.

    The MAC address is empty if the neighbour has not answered.
    """
    for body in netlink.dump(netlink.RTM_GETNEIGH, _NEIGHBOUR.size):
        family, index, state = _NEIGHBOUR.unpack_from(body)
        attributes = netlink.attributes(body[_NEIGHBOUR.size :])
        hardware = attributes.get(NDA_LLADDR, b"")
        if family in (socket.AF_INET, socket.AF_INET6) and (hardware or state & _NUD_INCOMPLETE_OR_FAILED):
            with suppress(ValueError):
                yield socket.inet_ntop(family, attributes.get(NDA_DST, b"")), index, hardware.hex(":")


def hardware_addresses() -> dict[str, str]:
    """Return the neighbours' MAC addresses by IP address. Raises OSError."""
    return {address: hardware for address, _, hardware in neighbours() if hardware}
