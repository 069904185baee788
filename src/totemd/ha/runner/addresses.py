"""Adds and removes the floating IP addresses of highly available services, and announces them on the LAN.

The kernel removes an address when its lifetime expires, so totemd-services keeps renewing the lifetime.
"""

import errno
import socket
import struct
from contextlib import suppress
from functools import cache
from ipaddress import ip_address, ip_interface
from math import inf
from pathlib import Path
from typing import Final

from totemd.ha.host_files import RUN
from totemd.host.addresses import FOREVER, add_address, interface_addresses, remove_address

EXPIRY_DELAY_S: Final = 1.0
"""The longest delay between the expiry of an IP address's lifetime and its removal by the kernel."""
ANNOUNCE_AFTER_S: Final = (0.0, 0.2, 0.6, 2.0, 5.0)

_INTERFACES: Final = Path("/sys/class/net")
_ETH_P_ARP: Final = 0x0806
_ARP_REQUEST: Final = struct.pack("!HHBBH", 1, 0x0800, 6, 4, 1)
_NEIGHBOUR_ADVERTISEMENT: Final = 136
_ROUTER: Final = 0x80
_OVERRIDE: Final = 0x20
_TARGET_MAC_OPTION: Final = bytes([2, 1])


def lifetime_s(left_s: float) -> int:
    """Return the lifetime to set on an IP address so that the kernel removes it within `left_s` seconds.

    The result is at least one second, which is the kernel's minimum.
    """
    return FOREVER if left_s == inf else int(max(1, left_s - EXPIRY_DELAY_S))


class FloatingAddress:
    """Manages one floating IP address of a highly available service on this host. Failures raise OSError."""

    def __init__(self, text: str, interface: str) -> None:
        address = ip_interface(text)
        self.ip, self._prefix = address.ip, address.network.prefixlen
        self._wanted_interface = interface
        self._marker = RUN / f"{self.ip}.address"
        self._index = 0
        """The index of the network interface to which this process has added the address, or 0 if none."""
        self._needs_route = False
        self._renewed_at, self._lifetime_s = -inf, 0
        self._announcements: list[float] = []

    def _assignments(self) -> list[tuple[int, bytes, int]]:
        return [found for found in interface_addresses() if found[1] == self.ip.packed]

    def remains(self) -> str:
        """Return "IP is still assigned" if this floating address was added and is still on the host, else ""."""
        return f"{self.ip} is still assigned" if self._marker.exists() and self._assignments() else ""

    def problem(self) -> str:
        """Return why this host cannot use the floating IP address, such as a missing interface; "" if it can."""
        try:
            name = socket.if_indextoname(self._index or self._choose_interface()[0])
            is_down = (_INTERFACES / name / "operstate").read_text().strip().endswith("down")
        except OSError as error:
            return str(error)
        return f"network interface {name} is down" if is_down else ""

    def _choose_interface(self) -> tuple[int, bool]:
        """Choose the network interface for the floating IP address.

        Return the interface's index, and whether a route to the address's subnet must be added.
        """
        subnets = {}
        for index, packed, prefix in interface_addresses():
            own = ip_address(packed)
            if self.ip in ip_interface(f"{own}/{prefix}").network and not (RUN / f"{own}.address").exists():
                if own == self.ip:
                    raise OSError(f"{self.ip} is one of the host's own addresses, so it cannot be a floating address")
                subnets[index] = prefix
        if self._wanted_interface:
            try:
                index = socket.if_nametoindex(self._wanted_interface)
            except OSError:
                raise OSError(f"there is no network interface {self._wanted_interface}") from None
            return index, index not in subnets
        if not subnets:
            raise OSError(f"no network interface is in the subnet of {self.ip}: name one with --interface")
        return max(subnets, key=subnets.__getitem__), False

    def add(self, deadline: float, now: float) -> None:
        """Add the floating IP address to an interface, and announce the address on the LAN.

        The kernel removes the address by `deadline` unless `maintain` renews it.
        """
        self._index, self._needs_route = self._choose_interface()
        self._marker.touch()
        self._renewed_at = -inf
        self.announce(now)
        self.maintain(deadline, now)

    def announce(self, now: float) -> None:
        """Schedule gratuitous ARP packets or IPv6 neighbour advertisements for the address. `maintain` sends them."""
        self._announcements = [now + delay_s for delay_s in ANNOUNCE_AFTER_S]

    def maintain(self, deadline: float, now: float) -> None:
        """Renew the floating IP address, and send any gratuitous ARP or neighbour advertisement that is due.

        The new lifetime makes the kernel remove the address by `deadline`. This does nothing unless the address has
        been added.
        """
        if not self._index:
            return
        wanted_s, age_s = lifetime_s(deadline - now), now - self._renewed_at
        # Each renewal wakes every process that monitors addresses, so renew no more often than needed.
        too_long = self._lifetime_s - age_s > max(wanted_s, deadline - now - EXPIRY_DELAY_S)
        if too_long or age_s >= min(self._lifetime_s / 3, 1) or wanted_s == FOREVER != self._lifetime_s:
            try:
                add_address(self._index, self.ip.packed, self._prefix, wanted_s, route=self._needs_route)
            except OSError as error:
                raise OSError(f"cannot add {self.ip}: {error.strerror or error}") from None
            self._renewed_at, self._lifetime_s = now, wanted_s
        if self._announcements and now >= self._announcements[0]:
            del self._announcements[0]
            with suppress(OSError):
                self._send_announcement()

    def remove(self) -> None:
        """Remove the floating IP address from this host, but only if totemd-services added it."""
        self._index = 0
        for assignment in self._assignments() if self._marker.exists() else ():
            try:
                remove_address(*assignment)
            except OSError as error:
                if error.errno != errno.EADDRNOTAVAIL:
                    raise
        self._marker.unlink(missing_ok=True)

    def _send_announcement(self) -> None:
        """Send a gratuitous ARP request (RFC 5227) or an unsolicited neighbour advertisement (RFC 4861)."""
        name, ip = socket.if_indextoname(self._index), self.ip.packed
        mac = bytes.fromhex((_INTERFACES / name / "address").read_text().replace(":", ""))
        if len(mac) != 6:
            return
        if self.ip.version == 4:
            _packet_socket().sendto(_ARP_REQUEST + mac + ip + bytes(6) + ip, (name, _ETH_P_ARP, 0, 0, b"\xff" * 6))
            return
        # Without the router flag, neighbours would drop their default routes through this address.
        forwards = int(Path(f"/proc/sys/net/ipv6/conf/{name}/forwarding").read_text())
        header = struct.pack("!B3xB3x", _NEIGHBOUR_ADVERTISEMENT, _OVERRIDE | (_ROUTER if forwards else 0))
        with socket.socket(socket.AF_INET6, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMPV6) as icmp:
            icmp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
            icmp.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
            icmp.sendto(header + ip + _TARGET_MAC_OPTION + mac, ("ff02::1", 0, 0, self._index))


@cache
def _packet_socket() -> socket.socket:
    """Return the socket for sending ARP packets. It stays open, because closing one blocks for many milliseconds."""
    return socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
