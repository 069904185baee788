"""Announces and probes addresses on Ethernet, by ARP (RFC 5227) and IPv6 neighbour discovery (RFC 4861)."""

import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.ha.runner.interfaces import Link
from totemd.host import netlink

PACKETS_MAX: Final = 500
"""The most packets that are read from a socket at once."""

_ETH_P_ARP: Final = 0x0806
_ARP_FOR_IPV4: Final = struct.pack("!HBB", 0x0800, 6, 4)
_ARP_REQUEST: Final = b"\0\1" + _ARP_FOR_IPV4 + b"\0\1"
_ARP_SIZE: Final = 28
# Ordinary requests are frequent on a large LAN, so only replies and announcements (sender = target) wake us.
_ARP_CLAIMS: Final = (
    (netlink.BPF_LOAD_16, 0, 0, 6),
    (netlink.BPF_IF_EQUAL, 4, 0, 2),
    (netlink.BPF_LOAD_32, 0, 0, 14),
    (netlink.BPF_TO_X, 0, 0, 0),
    (netlink.BPF_LOAD_32, 0, 0, 24),
    (netlink.BPF_IF_EQUAL_X, 0, 1, 0),
    netlink.BPF_ACCEPT,
    netlink.BPF_DROP,
)

_IPV6_PKTINFO: Final = 50
_SOLICITATION: Final = 135
_ADVERTISEMENT: Final = 136
_ADVERTISEMENT_SIZE: Final = 24
_ROUTER: Final = 0x80
_OVERRIDE: Final = 0x20
_SOURCE_MAC_OPTION: Final = bytes([1, 1])
_TARGET_MAC_OPTION: Final = bytes([2, 1])
_SOLICITED_NODES: Final = socket.inet_pton(socket.AF_INET6, "ff02::1:ff00:0")[:13]
_ON_LINK_HOPS: Final = 255
_ADVERTISEMENTS: Final = (
    (netlink.BPF_LOAD_8, 0, 0, 0),
    (netlink.BPF_IF_EQUAL, 0, 1, _ADVERTISEMENT),
    netlink.BPF_ACCEPT,
    netlink.BPF_DROP,
)


class Arp:
    """IPv4, on all interfaces. Failures raise OSError."""

    def __init__(self) -> None:
        kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
        self.socket = socket.socket(socket.AF_PACKET, kind, socket.htons(_ETH_P_ARP))
        netlink.attach_filter(self.socket, _ARP_CLAIMS)

    def announce(self, link: Link, packed: bytes) -> None:
        self._request(link, packed, packed)

    def probe(self, link: Link, packed: bytes) -> None:
        # Without a sender address, the request changes no ARP cache, and other probing nodes see no claim in it.
        self._request(link, bytes(4), packed)

    def _request(self, link: Link, sender: bytes, target: bytes) -> None:
        everyone = link.name, _ETH_P_ARP, 0, 0, b"\xff" * 6
        self.socket.sendto(_ARP_REQUEST + link.mac + sender + bytes(6) + target, everyone)

    def claims(self) -> Iterator[tuple[int, bytes, bytes]]:
        """Yield the interface index, the address and the MAC address of each claim that has arrived."""
        with suppress(OSError):
            for _ in range(PACKETS_MAX):
                packet, (name, _, kind, *_) = self.socket.recvfrom(_ARP_SIZE)
                # Frames of a VLAN that this host is not in arrive as PACKET_OTHERHOST.
                if len(packet) == _ARP_SIZE and packet[2:6] == _ARP_FOR_IPV4 and kind != socket.PACKET_OTHERHOST:
                    yield socket.if_nametoindex(name), packet[14:18], packet[8:14]


class Discovery:
    """The same as `Arp`, for IPv6."""

    def __init__(self) -> None:
        self.socket = socket.socket(socket.AF_INET6, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMPV6)
        netlink.attach_filter(self.socket, _ADVERTISEMENTS)
        self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, _ON_LINK_HOPS)
        self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
        self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVHOPLIMIT, 1)

    def announce(self, link: Link, packed: bytes) -> None:
        # Without the router flag, neighbours would drop their default routes through this address.
        forwards = int(Path(f"/proc/sys/net/ipv6/conf/{link.name}/forwarding").read_text())
        header = struct.pack("!B3xB3x", _ADVERTISEMENT, _OVERRIDE | (_ROUTER if forwards else 0))
        # The link-local address, which is the default source, is unusable for a while after the interface comes up.
        source = socket.IPPROTO_IPV6, _IPV6_PKTINFO, packed + netlink.U32.pack(link.index)
        self.socket.sendmsg([header, packed, _TARGET_MAC_OPTION, link.mac], [source], 0, ("ff02::1", 0, 0, link.index))

    def probe(self, link: Link, packed: bytes) -> None:
        # An ordinary solicitation: the answer to duplicate address detection would redirect all neighbours.
        group = socket.inet_ntop(socket.AF_INET6, _SOLICITED_NODES + packed[13:])
        packet = struct.pack("!B7x", _SOLICITATION) + packed + _SOURCE_MAC_OPTION + link.mac
        self.socket.sendto(packet, (group, 0, 0, link.index))

    def claims(self) -> Iterator[tuple[int, bytes, bytes]]:
        with suppress(OSError):
            for _ in range(PACKETS_MAX):
                packet, ancillary, _, _ = self.socket.recvmsg(256, 128)
                facts = {kind: netlink.U32.unpack(value[-4:])[0] for _, kind, value in ancillary}
                options = packet[_ADVERTISEMENT_SIZE:]
                while len(options) >= 8 and options[1] and not options.startswith(_TARGET_MAC_OPTION):
                    options = options[8 * options[1] :]
                if len(options) >= 8 and options[1] and facts.get(socket.IPV6_HOPLIMIT) == _ON_LINK_HOPS:
                    yield facts[_IPV6_PKTINFO], packet[8:_ADVERTISEMENT_SIZE], options[2:8]
