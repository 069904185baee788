"""Reads the host's interfaces, addresses and routes, and decides where a floating address belongs."""

import os
import socket
import struct
from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

import trio

from totemd.ha.runner.address_removal import read_marker, subnet
from totemd.host import netlink
from totemd.host.address_monitor import IFF_UP
from totemd.host.netlink import Assignment
from totemd.record import record

_LINK: Final = struct.Struct("=2xHII4x")
_IFLA_ADDRESS: Final = 1
_IFLA_IFNAME: Final = 3
_IFLA_LINK: Final = 5
_IFLA_MASTER: Final = 10
_IFLA_LINKINFO: Final = 18
_IFLA_LINK_NETNSID: Final = 37
_IFLA_INFO_KIND: Final = 1
_IFF_NOARP: Final = 0x80
_IFF_LOWER_UP: Final = 0x10000
_ARPHRD_ETHER: Final = 1


class Unusable(OSError):
    """This host cannot have the address now."""


class NoCarrier(Unusable):
    """The interface is configured, but has lost its connection."""


class Harmful(Unusable):
    """The address would harm this host, whichever node has it."""


@record
class Link:
    index: int
    name: str
    mac: bytes
    is_up: bool
    has_carrier: bool
    is_ethernet: bool
    """Whether neighbours resolve addresses to 6-byte MAC addresses, so that we can announce and probe."""
    kind: str = ""
    """The type of a virtual interface, such as "bridge"."""
    master: int = 0
    """The bridge or bond of which it is a port."""
    parent: int = 0
    """The interface that it stands on, or the other end of a veth."""
    far_namespace: int | None = None
    """The id of the network namespace of `parent`, unless that is ours."""

    def require_carrier(self) -> None:
        if not (self.is_up and self.has_carrier):
            raise (NoCarrier if self.is_up else Unusable)(f"network interface {self.name} is down")


class Interfaces:
    """The kernel's interfaces and addresses at one moment."""

    def __init__(self) -> None:
        self.links = {link.index: link for link in map(_link, netlink.snapshot(netlink.RTM_GETLINK, _LINK.size))}
        self.macs = {link.mac for link in self.links.values()}
        self.own: list[Assignment] = []
        self.floating: dict[bytes, int] = {}
        """The interface index of each floating address."""
        self.leading: set[bytes] = set()
        """Floating IPv4 addresses that precede the host's own. For a route without a source, the first one is used."""
        self._numbered: set[tuple[int, int]] = set()
        for found in netlink.assignments():
            marker = read_marker(str(ip_address(found.packed)))
            if marker and marker.covers(found):
                self.floating[found.packed] = found.link
                if len(found.packed) == 4 and not self.is_numbered(found.link, found.packed):
                    self.leading.add(found.packed)
            elif found.link in self.links:
                self.own.append(found)
                if not (found.scope or found.flags & netlink.IFA_F_TENTATIVE):
                    self._numbered.add((found.link, len(found.packed)))
        self.leading = {packed for packed in self.leading if self.is_numbered(self.floating[packed], packed)}

    def is_numbered(self, index: int, packed: bytes) -> bool:
        """Return whether the host has a usable global address of the same family on an interface."""
        return (index, len(packed)) in self._numbered

    def is_network_address(self, packed: bytes) -> bool:
        """Return whether an address is the first of one of the host's subnets. With IPv6, routers answer for it."""
        return any(subnet(own.packed, own.prefix) == packed and own.prefix < 8 * len(packed) - 1 for own in self.own)

    def choose(self, packed: bytes, wanted: str) -> tuple[Link, bool]:
        """Return the interface for an address, and whether its subnet is foreign there. Raises Unusable."""
        ip, homes = ip_address(packed), []
        for own in self.own:
            if own.packed == packed:
                raise Harmful(f"{ip} is one of the host's own addresses, so it cannot be a floating address")
            if len(own.packed) != len(packed) or subnet(own.packed, own.prefix) != subnet(packed, own.prefix):
                continue
            if ip.version == 4 and own.prefix < 31 and not (int(ip) + 1) % (1 << 32 - own.prefix):
                raise Harmful(f"{ip} is the broadcast address of {self.links[own.link].name}")
            if not own.flags & netlink.IFA_F_TENTATIVE:
                homes.append(own)
        if wanted:
            try:
                # The kernel also knows an interface's alternative names.
                link = self.links[socket.if_nametoindex(wanted)]
            except OSError, KeyError:
                raise Unusable(f"there is no network interface {wanted}") from None
            return link, all(own.link != link.index for own in homes)
        if not homes:
            raise Unusable(f"no network interface is in the subnet of {ip}: name one with --interface")
        return self.links[max(homes, key=lambda own: own.prefix).link], False

    def require_removable(self, link: Link, packed: bytes) -> None:
        """Raise Unusable if the host would lose routes: the kernel deletes them with an interface's last address."""
        others = [own.packed for own in self.own if own.link == link.index]
        others += [other for other, index in self.floating.items() if index == link.index]
        if len(packed) == 16 or any(len(other) == 4 for other in others):
            return
        if any((family, index) == (socket.AF_INET, link.index) for family, index, _ in next_hops()):
            raise Unusable(
                f"{link.name} has routes but no IPv4 address, so removing {ip_address(packed)} would delete them: "
                f"give {link.name} an address of its own"
            )


def _link(body: bytes) -> Link:
    kind, index, flags = _LINK.unpack_from(body)
    values = netlink.attributes(body[_LINK.size :])
    name, mac = os.fsdecode(values[_IFLA_IFNAME].rstrip(b"\0")), values.get(_IFLA_ADDRESS, b"")
    is_ethernet = kind == _ARPHRD_ETHER and not flags & _IFF_NOARP
    details = netlink.attributes(values.get(_IFLA_LINKINFO, b""))
    far_namespace = None
    if _IFLA_LINK_NETNSID in values:
        (far_namespace,) = netlink.I32.unpack(values[_IFLA_LINK_NETNSID])
    return Link(
        index,
        name,
        mac,
        is_up=bool(flags & IFF_UP),
        has_carrier=bool(flags & _IFF_LOWER_UP),
        is_ethernet=is_ethernet,
        kind=os.fsdecode(details.get(_IFLA_INFO_KIND, b"").rstrip(b"\0")),
        master=netlink.U32.unpack(values.get(_IFLA_MASTER, bytes(4)))[0],
        parent=netlink.U32.unpack(values.get(_IFLA_LINK, bytes(4)))[0],
        far_namespace=far_namespace,
    )


async def gateways() -> set[bytes]:
    """Return the gateways of all routes."""
    found = set()
    for count, (_, _, gateway) in enumerate(next_hops()):
        found.add(gateway)
        # A router's tables take seconds to read.
        if count % 500 == 0:
            await trio.lowlevel.checkpoint()
    return found


def next_hops() -> Iterator[tuple[int, int, bytes]]:
    """Yield the route's family, the interface index and the gateway of each next hop."""
    for body in netlink.dump(netlink.RTM_GETROUTE, netlink.ROUTE.size):
        route = netlink.attributes(body[netlink.ROUTE.size :])
        hops = [(route.get(netlink.RTA_OIF, bytes(4)), route)]
        for _, hop in netlink.records(route.get(netlink.RTA_MULTIPATH, b"")):
            hops.append((hop[:4], netlink.attributes(hop[4:])))
        for index, values in hops:
            gateway = values.get(netlink.RTA_GATEWAY) or values.get(netlink.RTA_VIA, b"")[2:]
            yield body[0], netlink.U32.unpack(index)[0], gateway
