"""Tells floating addresses from the host's own, and renews or removes them without the runner. It imports little.

The marker file IP.address exists from before an address is added until it is gone. It contains the subnet's prefix
length and the address's routing table (0 for none). If it is empty or damaged, it covers the address with any
prefix length.
"""

import errno
import socket
import struct
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from totemd.ha.host_files import RUN
from totemd.host import netlink
from totemd.host.clock import SLOWEST_RATE, clock
from totemd.host.netlink import Assignment
from totemd.host.paths import find_paths

EXPIRY_DELAY_S: Final = 1.0
"""The longest delay between the end of an address's lifetime and its removal by the kernel."""
RESET_S: Final = 0.1
"""The longest time for which the reset of connections may delay a removal."""

_CONNECTED: Final = 1 << 1 | 1 << 4 | 1 << 8
"""The TCP states in which a peer may wait for data: ESTABLISHED, FIN_WAIT1 and CLOSE_WAIT."""
_IPV4_MAPPED: Final = bytes(10) + b"\xff\xff"
_ATTEMPTS: Final = 3
_ANY_SCOPE: Final = 255
_ABSENT: Final = (0, errno.ENOENT, errno.ESRCH, errno.EOPNOTSUPP, errno.EAFNOSUPPORT)


class Marker(NamedTuple):
    prefix: int = 0
    table: int = 0

    def covers(self, found: Assignment) -> bool:
        """Return whether a runner made this assignment of the marked address, rather than the administrator."""
        return _is_floating(found) or not self.prefix


def _is_floating(found: Assignment) -> bool:
    return found.prefix == 8 * len(found.packed) and bool(found.flags & netlink.IFA_F_NOPREFIXROUTE)


def marker_path(ip: str) -> Path:
    return RUN / f"{ip}.address"


def read_marker(ip: str) -> Marker | None:
    try:
        prefix, table = marker_path(ip).read_bytes().split()
        return Marker(int(prefix), int(table))
    except FileNotFoundError:
        return None
    except ValueError:
        return Marker()


def marked() -> list[str]:
    """Return the floating addresses that may be on this host."""
    return [path.stem for path in find_paths(RUN, "*.address")]


def lifetime_s(deadline: float, now: float) -> int:
    """Return the lifetime with which the kernel removes an address by `deadline`. One second is its minimum."""
    return int(max(1, (deadline - now - EXPIRY_DELAY_S) * SLOWEST_RATE))


def renewal(link: int, packed: bytes, seconds: int) -> bytes:
    """Return the netlink request that adds a floating address or sets its lifetime."""
    flags, preferred_s = netlink.IFA_F_NOPREFIXROUTE, seconds
    if len(packed) == 16:
        flags, preferred_s = flags | netlink.IFA_F_NODAD, 0
    times = struct.pack("=II8x", preferred_s, seconds)
    body = netlink.address_body(link, packed, 8 * len(packed))
    body += netlink.pack({netlink.IFA_CACHEINFO: times, netlink.IFA_FLAGS: netlink.U32.pack(flags)})
    return netlink.request(netlink.RTM_NEWADDR, body, netlink.NLM_F_CREATE | netlink.NLM_F_REPLACE)


def _read_markers(ips: Iterable[str]) -> tuple[dict[bytes, Marker], dict[bytes, str]]:
    """Return the marker and the text of those of `ips` that have a marker."""
    markers, names = {}, {}
    for ip in ips:
        with suppress(OSError, ValueError):
            packed = socket.inet_pton(socket.AF_INET6 if ":" in ip else socket.AF_INET, ip)
            if marker := read_marker(ip):
                markers[packed], names[packed] = marker, ip
    return markers, names


def prolong_floating(deadlines: Mapping[str, float]) -> None:
    """Renew the addresses that a dead runner has added, each up to its deadline. Raises OSError."""
    markers, names = _read_markers(deadlines)
    if not markers:
        return
    found = [one for one in netlink.assignments() if one.packed in markers and _is_floating(one)]
    now = clock()
    netlink.change([renewal(one.link, one.packed, lifetime_s(deadlines[names[one.packed]], now)) for one in found])
    # A renewal also brings back an address that another process has just removed at its deadline.
    withdraw({packed: marker for packed, marker in markers.items() if clock() >= deadlines[names[packed]]})


def remove_floating(ips: Iterable[str], *, resets: bool = False) -> None:
    """Remove those of `ips` that a runner has added, with their routes. After a failure, the marker stays."""
    markers, names = _read_markers(ips)
    with suppress(OSError):
        for packed in withdraw(markers, resets=resets):
            marker_path(names[packed]).unlink(missing_ok=True)


def withdraw(markers: dict[bytes, Marker], *, resets: bool = False) -> list[bytes]:
    """Take addresses and their routes out of the kernel, but keep the markers. Return those that are gone."""
    if not markers:
        return []
    for attempt in range(_ATTEMPTS + 1):
        left = [one for one in netlink.assignments() if one.packed in markers and markers[one.packed].covers(one)]
        if not left or attempt == _ATTEMPTS:
            break
        if resets and not attempt:
            # The kernel sends no reset from an IPv4 address that it no longer has.
            with suppress(OSError, MemoryError):
                _reset_connections({found.packed for found in left})
        for found in left:
            with suppress(OSError):
                _delete(found)
    gone = markers.keys() - {found.packed for found in left}
    return [packed for packed in gone if _delete_routing(packed, markers[packed])]


def _reset_connections(addresses: set[bytes]) -> None:
    """Abort the TCP connections of local addresses, as `ss --kill` does. It needs CONFIG_INET_DIAG_DESTROY."""
    began, requests = clock(), []
    for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
        head = struct.pack("=BB2xI", family, socket.IPPROTO_TCP, _CONNECTED)
        with suppress(OSError):
            for body in netlink.dump(netlink.SOCK_DIAG_BY_FAMILY, head + bytes(48), protocol=netlink.SOCK_DIAG):
                if clock() > began + RESET_S / 2:
                    break
                # struct inet_diag_sockid: two ports, then the local address.
                ident = body[4:52]
                if ident[4 : 4 + size].removeprefix(_IPV4_MAPPED) in addresses:
                    requests.append(netlink.request(netlink.SOCK_DESTROY, head + ident))
    with netlink.open_socket(netlink.SOCK_DIAG) as opened:
        while requests and clock() < began + RESET_S:
            netlink.change([requests.pop()], opened)


def _delete(found: Assignment) -> None:
    deletion = [netlink.request(netlink.RTM_DELADDR, netlink.address_body(found.link, found.packed, found.prefix))]
    if len(found.packed) == 16 or found.prefix == 32 or not _has_secondaries(found):
        netlink.change(deletion)
        return
    # The address is its subnet's primary, and would take the other addresses with it.
    setting = Path(f"/proc/sys/net/ipv4/conf/{socket.if_indextoname(found.link)}/promote_secondaries")
    before = setting.read_bytes()
    setting.write_bytes(b"1")
    try:
        netlink.change(deletion)
    finally:
        setting.write_bytes(before)


def _has_secondaries(found: Assignment) -> bool:
    place = found.link, found.prefix, subnet(found.packed, found.prefix)
    peers = [one for one in netlink.assignments() if (one.link, one.prefix, subnet(one.packed, one.prefix)) == place]
    return len(peers) > 1 and peers[0].packed == found.packed


def subnet(packed: bytes, prefix: int) -> bytes:
    host_bits = 8 * len(packed) - prefix
    return (int.from_bytes(packed) >> host_bits << host_bits).to_bytes(len(packed))


def _delete_routing(packed: bytes, marker: Marker) -> bool:
    if not marker.table:
        return True
    family, table = netlink.family(packed), netlink.pack({netlink.RTA_TABLE: netlink.U32.pack(marker.table)})
    # Each of these requests deletes one of the two rules that refer to the table.
    rule = netlink.request(netlink.RTM_DELRULE, netlink.ROUTE.pack(family, 0, 0, 0, 0, 0, 0, 0) + table)
    route = netlink.ROUTE.pack(family, marker.prefix, 0, 0, 0, 0, _ANY_SCOPE, 0) + table
    route += netlink.pack({netlink.RTA_DST: subnet(packed, marker.prefix)})
    return all(error in _ABSENT for error in netlink.change([rule, rule, netlink.request(netlink.RTM_DELROUTE, route)]))
