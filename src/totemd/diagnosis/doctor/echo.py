"""A ping (ICMP echo) test of whether small and full-size packets reach another host and come back.

It needs root on this host, and no software on the other host.
"""

import os
import select
import socket
import time
from collections.abc import Iterable
from contextlib import suppress
from struct import Struct
from typing import Final

from totemd.host.addresses import socket_address
from totemd.record import record

TRIES: Final = 5
PERIOD_S: Final = 0.3
"""The time to wait for ICMP echo replies after each batch of requests."""

_HEADER: Final = Struct(">BBHHH")
_REQUEST: Final = {False: 8, True: 128}
_ANSWER: Final = {False: 0, True: 129}
"""The type number of an echo reply in ICMP (RFC 792) and ICMPv6 (RFC 4443), keyed by whether IPv6 is used."""
_KEY_BYTES: Final = 16


@record
class Echo:
    """The result of pinging one host: whether small pings were answered, and whether full-size pings were."""

    small: bool
    full: bool


def echo(local: str, addresses: Iterable[str], full_bytes: int) -> dict[str, Echo]:
    """Ping each of `addresses` with a small payload and with `full_bytes` bytes, and return the results by address.

    The pings are sent from the address `local`, and all addresses must have its IP version. Hosts that never reply are
    omitted. The result is empty if this user may not open a raw socket.
    """
    ipv6 = ":" in local
    waiting = {os.urandom(_KEY_BYTES): (address, size) for address in addresses for size in (_KEY_BYTES, full_bytes)}
    answered: dict[str, set[int]] = {}
    try:
        sock = _open(ipv6=ipv6)
    except OSError:
        return {}
    with sock:
        sock.setblocking(False)
        sock.bind(socket_address(local, 0))
        for _ in range(TRIES):
            for key, (address, size) in waiting.items():
                with suppress(OSError):
                    sock.sendto(_request(key, size, ipv6=ipv6), (address, 0))
            end = time.monotonic() + PERIOD_S
            # Read queued replies even if we were scheduled late, but bound the loop: other traffic may never stop.
            while waiting and time.monotonic() < end + PERIOD_S:
                if not select.select([sock], (), (), max(0.0, end - time.monotonic()))[0]:
                    break
                found = waiting.pop(_answer(sock, ipv6=ipv6), None)
                if found is not None:
                    answered.setdefault(found[0], set()).add(found[1])
    return {address: Echo(_KEY_BYTES in sizes, full_bytes in sizes) for address, sizes in answered.items()}


def _open(*, ipv6: bool) -> socket.socket:
    family, protocol = (socket.AF_INET6, socket.IPPROTO_ICMPV6) if ipv6 else (socket.AF_INET, socket.IPPROTO_ICMP)
    return socket.socket(family, socket.SOCK_RAW, protocol)


def _request(key: bytes, size: int, *, ipv6: bool) -> bytes:
    data = key.ljust(size, b"\0")
    if ipv6:
        # The kernel computes the ICMPv6 checksum, which also covers the addresses.
        return _HEADER.pack(_REQUEST[ipv6], 0, 0, 0, 0) + data
    return _HEADER.pack(_REQUEST[ipv6], 0, _checksum(_HEADER.pack(_REQUEST[ipv6], 0, 0, 0, 0) + data), 0, 0) + data


def _checksum(data: bytes) -> int:
    """Return the Internet checksum (RFC 1071)."""
    total = int.from_bytes(data.ljust(len(data) + len(data) % 2, b"\0"), "big") % 0xFFFF
    return ~total & 0xFFFF


def _answer(sock: socket.socket, *, ipv6: bool) -> bytes:
    """Read one ping reply from `sock`, and return the random bytes in it that identify the request.

    `ipv6` says whether the socket uses ICMPv6. Return empty bytes if the read fails or the packet is not an ICMP echo
    reply.
    """
    try:
        data = sock.recv(65536)
    except OSError:
        return b""
    if not ipv6 and data:
        # An IPv4 raw socket delivers the IP header too.
        data = data[(data[0] & 15) * 4 :]
    if len(data) < _HEADER.size + _KEY_BYTES or data[0] != _ANSWER[ipv6]:
        return b""
    return data[_HEADER.size : _HEADER.size + _KEY_BYTES]
