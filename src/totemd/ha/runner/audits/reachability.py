"""Finds the host's listening sockets and default routes, and tries a neighbour's ports. All functions block."""

import os
import select
import socket
import struct
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, suppress
from ipaddress import IPv6Address, ip_address
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from totemd.ha.runner.interfaces import Link, next_hops
from totemd.ha.runner.neighbours import Arp, Discovery
from totemd.host import netlink
from totemd.host.clock import clock
from totemd.host.shortage.failures import unless_shortage

CONNECT_S: Final = 1.5
"""Long enough for one retransmission."""
ECHO_S: Final = 0.5
ETHERNET_MTU: Final = 1500
ROUTES_MAX: Final = 2000
"""A host with more routes is a router, which needs no default route."""
GATEWAYS_MAX: Final = 4
DESCRIPTORS_MAX: Final = 256
"""How many descriptors of a process are examined. Servers open their listening sockets early."""

_BATCH_MAX: Final = 128
_INET_DIAG_SKV6ONLY: Final = 11
_TCP_CLOSE: Final = 7
_TCP_LISTEN: Final = 10
_QUERY: Final = struct.Struct("=BB2xI48x")
_SOCKET: Final = struct.Struct("=4x2s2x16s16xI24xI")
_RTN_UNICAST: Final = 1
_IP_MTU: Final = 14
_IPV6_MTU: Final = 24


class Bound(NamedTuple):
    """A listening TCP socket, or an unconnected UDP socket. One that takes both IP versions appears twice."""

    address: str
    port: int
    inode: int
    protocol: int = socket.IPPROTO_TCP
    interface: int = 0
    """The index of the only interface on which it receives, if it is tied to one."""


def bound_sockets(protocol: int) -> Iterator[Bound]:
    """Yield the host's sockets that wait for clients. Raises OSError."""
    state = _TCP_LISTEN if protocol == socket.IPPROTO_TCP else _TCP_CLOSE
    for family in (socket.AF_INET, socket.AF_INET6):
        # /proc/net/tcp would go through all connections too.
        query = _QUERY.pack(family, protocol, 1 << state)
        for body in netlink.dump(netlink.SOCK_DIAG_BY_FAMILY, query, protocol=netlink.SOCK_DIAG):
            port, packed, interface, inode = _SOCKET.unpack_from(body)
            if family == socket.AF_INET:
                addresses = [socket.inet_ntoa(packed[:4])]
            else:
                addresses = [str(IPv6Address(packed).ipv4_mapped or IPv6Address(packed))]
                if netlink.attributes(body[_SOCKET.size :]).get(_INET_DIAG_SKV6ONLY) == b"\0" and not any(packed):
                    addresses.append("0.0.0.0")
            for address in addresses:
                yield Bound(address, int.from_bytes(port, "big"), inode, protocol, interface)


def listeners() -> Iterator[tuple[str, int, int]]:
    """Yield the address, port and inode of each listening TCP socket that is not tied to an interface."""
    # `hazards.listeners` reports a kernel that cannot list them.
    with suppress(OSError):
        for bound in bound_sockets(socket.IPPROTO_TCP):
            if not bound.interface:
                yield bound.address, bound.port, bound.inode


def socket_inodes(pids: Iterable[int], descriptors_max: int | None = DESCRIPTORS_MAX) -> Iterator[int]:
    """Yield the inodes of the sockets that these processes have open."""
    for pid in pids:
        with unless_shortage(), os.scandir(f"/proc/{pid}/fd") as entries:
            for entry in islice(entries, descriptors_max):
                with unless_shortage():
                    if (target := os.readlink(entry.path)).startswith("socket:["):
                        yield int(target[len("socket:[") : -1])


def ephemeral_ports() -> range:
    """Return the ports that the kernel gives to a socket that asks for none."""
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_bytes().split())
    return range(first, last + 1)


def default_routes() -> set[int]:
    """Return the IP versions for which any routing table has a default route."""
    found = set()
    for count, body in enumerate(netlink.dump(netlink.RTM_GETROUTE, netlink.ROUTE.size)):
        if count >= ROUTES_MAX:
            return {4, 6}
        family, prefix, *_, kind = netlink.ROUTE.unpack_from(body)
        if not prefix and kind == _RTN_UNICAST and family in (socket.AF_INET, socket.AF_INET6):
            found.add(4 if family == socket.AF_INET else 6)
    return found


def closed_ports(targets: Sequence[tuple[str, int]]) -> dict[tuple[str, int], str]:
    """Return why connections fail, by address and port.

    The handshake ends with a reset instead of its last packet, so that the server's program sees no connection. Some
    would log it, or ban this host.
    """
    failures: dict[tuple[str, int], str] = {}
    for start in range(0, len(targets), _BATCH_MAX):
        with ExitStack() as stack:
            poll, waiting = select.poll(), {}
            for target in targets[start : start + _BATCH_MAX]:
                probe = stack.enter_context(socket.socket(socket.AF_INET6 if ":" in target[0] else socket.AF_INET))
                probe.setblocking(False)
                probe.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                try:
                    with suppress(BlockingIOError):
                        probe.connect(target)
                except OSError as error:
                    failures[target] = error.strerror or str(error)
                else:
                    poll.register(probe, select.POLLOUT)
                    waiting[probe.fileno()] = probe, target
            until = clock() + CONNECT_S
            while waiting and (events := poll.poll(max(0, until - clock()) * 1000)):
                for descriptor, _ in events:
                    probe, target = waiting.pop(descriptor)
                    if code := probe.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                        failures[target] = os.strerror(code)
                    poll.unregister(descriptor)
                    probe.close()
            failures.update((target, "no answer") for _, target in waiting.values())
    return failures


def gateways(link: Link, packed: bytes) -> list[bytes]:
    """Return some gateways on an interface, of the same IP version as the address `packed`."""
    hops = islice(next_hops(), ROUTES_MAX)
    found = (one for _, index, one in hops if index == link.index and len(one) == len(packed) and one != packed)
    return [*dict.fromkeys(found)][:GATEWAYS_MAX]


def silent_neighbours(targets: Collection[tuple[Link, bytes]]) -> set[tuple[Link, bytes]]:
    """Return the addresses that do not answer ARP or neighbour discovery, which firewalls let pass."""
    silent = {(link.index, packed): link for link, packed in targets}
    with ExitStack() as stack:
        poll, speakers = select.poll(), dict[int, Arp | Discovery]()
        for size in {len(packed) for _, packed in silent}:
            speakers[size] = Arp() if size == 4 else Discovery()
            poll.register(stack.enter_context(speakers[size].socket), select.POLLIN)
        for _ in range(2):
            for (_, packed), link in silent.items():
                with suppress(OSError):
                    speakers[len(packed)].probe(link, packed)
            until = clock() + ECHO_S
            while silent and (left_s := until - clock()) > 0 and poll.poll(left_s * 1000):
                for index, packed, _mac in (claim for one in speakers.values() for claim in one.claims()):
                    silent.pop((index, packed), None)
    return {(link, packed) for (_, packed), link in silent.items()}


def lost_packet_size(ip: str) -> int:
    """Return the size of a full packet if `ip` answers small pings but not those, otherwise 0."""
    if ip_address(ip).version == 4:
        family, protocol, option, header = socket.AF_INET, socket.IPPROTO_ICMP, (socket.IPPROTO_IP, _IP_MTU), 20
    else:
        family, protocol, option, header = socket.AF_INET6, socket.IPPROTO_ICMPV6, (socket.IPPROTO_IPV6, _IPV6_MTU), 40
    with suppress(OSError), socket.socket(family, socket.SOCK_RAW, protocol) as probe:
        probe.connect((ip, 0))
        size = min(probe.getsockopt(*option), ETHERNET_MTU)
        # The second large one tells a size limit from an outage that has just ended.
        if not _echoes(probe, size - header) and _echoes(probe, 16) and not _echoes(probe, size - header):
            return size
    return 0


def _echoes(probe: socket.socket, size: int) -> bool:
    request, reply, start = (8, 0, 20) if probe.family == socket.AF_INET else (128, 129, 0)
    mark = os.urandom(12)
    # With IPv6, the kernel replaces the checksum.
    checksum = -((request << 8) + sum(struct.unpack("!6H", mark))) % 0xFFFF
    until = clock() + ECHO_S
    # Besides the timeout, IPv6 reports a packet that the interface has dropped.
    with suppress(OSError):
        probe.send((struct.pack("!BxH", request, checksum) + mark).ljust(size, b"\0"))
        while (left_s := until - clock()) > 0:
            probe.settimeout(left_s)
            packet = probe.recv(64)[start:]
            if packet[4:16] == mark and packet[0] == reply:
                return True
    return False
