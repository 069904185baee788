"""Checks whether other nodes' hosts are up, even if their daemons are not running.

A probe is a datagram to an unused UDP port, which a live kernel answers with ICMP "port unreachable". Such a reply
counts only as evidence that the host is up, so a forged reply cannot get a live node declared failed.

Probes are sent from a separate UDP port, the "side port". Daemons also ping each other on their side ports when the
ring's port does not work.
"""

import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from errno import ECONNREFUSED
from struct import Struct
from typing import Final

import trio

from totemd.config.addresses import needs_zone
from totemd.config.model import NodeEntry, TransportSettings
from totemd.config.transport import PORT_MAX
from totemd.daemon.net.sockets import enable_freebind
from totemd.host.addresses import LOOPBACK_INDEX, interface_index, socket_address
from totemd.ids import NodeId

# With the default ring port, the probed port is within 5404 to 5412, which firewalld's "high-availability" service
# allows.
UNUSED_PORT_OFFSET: Final = 7
"""The offset from the ring's UDP port to the unused port that is probed to check whether a host is up."""

IP_RECVERR: Final = 11
IPV6_RECVERR: Final = 25
MSG_ERRQUEUE: Final = 0x2000
_ERROR: Final = Struct("=IBBBBII")
"""The layout of struct sock_extended_err, in which the kernel reports an ICMP error. Its first field is the errno."""
_CONTROL_SIZE: Final = 512
_PROHIBITED: Final = frozenset({(2, 3, 9), (2, 3, 10), (2, 3, 13), (3, 1, 1)})
"""The (origin, type, code) of "administratively prohibited" in ICMP and ICMPv6."""
_DATAGRAM_SIZE_MAX: Final = 512
_TCP_TIMEOUT_S: Final = 2.0


def endpoints_of(node: NodeEntry, settings: TransportSettings, local: NodeEntry | None = None) -> list[tuple[str, int]]:
    """Return the addresses and ports of a node's daemon; on knet, one per link."""
    # An IPv6 link-local address is unique only within its network, so it is scoped to this host's interface for the
    # link.
    if settings.knet is None:
        places = [(node.address, settings.port, settings.local_address)]
    else:
        ports = {link.number: link.port for link in settings.knet.links}
        own = {} if local is None else local.bind_addresses
        # One socket sends all probes, so only addresses of its family are usable.
        links = node.links or ((settings.knet.links[0].number, node.address),)
        places = [
            (address, ports[number], own.get(number, settings.local_address))
            for number, address in links
            if (":" in address) == settings.ipv6
        ]
    return [(_with_ipv6_zone(address, own_address), port) for address, port, own_address in places]


def _with_ipv6_zone(address: str, own_address: str) -> str:
    if not needs_zone(address):
        return address
    index = LOOPBACK_INDEX
    with suppress(OSError):
        index = interface_index(own_address)
    return f"{address}%{index}"


class HostProber:
    """A prober that checks over UDP whether other nodes' hosts are up, even if their daemons are not running."""

    def __init__(self, settings: TransportSettings, answered: Callable[[NodeId, bool], None]) -> None:
        """Open the UDP socket for probing whether other hosts are up, or raise OSError.

        `answered(nodeid, has_daemon)` is called for each host that replies. `has_daemon` is false if the reply shows
        that the ring's port is closed.
        """
        above = settings.port + UNUSED_PORT_OFFSET
        self._unused_port = above if above <= PORT_MAX else settings.port - UNUSED_PORT_OFFSET
        self._answered = answered
        self.on_prohibited: Callable[[NodeId], None] = lambda nodeid: None
        self.on_datagram: Callable[[bytes, str], None] = lambda data, source: None
        self._ring_ports: set[int] = set()
        self._nodes: dict[str, NodeId] = {}
        family = socket.AF_INET6 if settings.ipv6 else socket.AF_INET
        self._socket = socket.socket(family, socket.SOCK_DGRAM)
        try:
            self._socket.setblocking(False)
            level, option = (socket.IPPROTO_IPV6, IPV6_RECVERR) if settings.ipv6 else (socket.IPPROTO_IP, IP_RECVERR)
            self._socket.setsockopt(level, option, 1)
            if settings.knet is None:
                # With several links, the first link's address may appear later.
                enable_freebind(self._socket)
                self._socket.bind(socket_address(settings.local_address, 0))
            else:
                # Each probe leaves from the address of its own link.
                self._socket.bind(("", 0))
            self.port: int = self._socket.getsockname()[1]
        except OSError:
            self._socket.close()
            raise

    def close(self) -> None:
        self._socket.close()

    def ask(self, places: Mapping[NodeId, Sequence[tuple[str, int]]], packets: Mapping[NodeId, bytes]) -> None:
        """Test whether other nodes' hosts are up, by provoking an ICMP "port unreachable" from an unused UDP port.

        `places` maps each node id to the (address, port) pairs of the node's daemon.

        To test a node's daemon too, give a packet for that node in `packets`. The packet is sent to the daemon's port.
        An ICMP error from that port means that the daemon is not running.
        """
        self._nodes |= {address: nodeid for nodeid, found in places.items() for address, _ in found}
        for nodeid, found in places.items():
            for address, port in found:
                self._ring_ports.add(port)
                # If the host's rate limit allows only one reply, a closed daemon's port must get it.
                if nodeid in packets:
                    self.send(packets[nodeid], (address, port))
                self.send(b"", (address, self._unused_port))

    def send(self, data: bytes, target: tuple[str, int]) -> None:
        """Send a datagram from the UDP socket that is used to check whether other hosts are up. Errors are ignored."""
        address, _, zone = target[0].partition("%")
        for _attempt in range(2):
            # An error may be the ICMP reply to an earlier probe, which `watch` reads. So send once more.
            with suppress(OSError):
                self._socket.sendto(data, (address, target[1], 0, int(zone)) if zone else target)
                return

    async def answers_tcp(self, address: str) -> bool:
        """Return whether a host is up, by connecting to an unused TCP port. A refused connection also counts as up.

        This works when ICMP does not: kernels rate-limit ICMP errors, and the ring's packets to a stopped daemon use up
        that allowance. TCP resets have no such limit.
        """
        host, _, zone = address.partition("%")
        target = (host, self._unused_port, 0, int(zone)) if zone else (host, self._unused_port)
        with trio.move_on_after(_TCP_TIMEOUT_S), suppress(OSError), trio.socket.socket(self._socket.family) as probe:
            with suppress(ConnectionRefusedError):
                await probe.connect(target)
            return True
        return False

    async def watch(self) -> None:
        """Read the ICMP replies to host probes until cancelled, and report each to the `answered` callback."""
        while True:
            await trio.lowlevel.wait_readable(self._socket)
            with suppress(BlockingIOError):
                while True:
                    self._read()
            try:
                data, source = self._socket.recvfrom(_DATAGRAM_SIZE_MAX)
            except OSError:
                continue
            self.on_datagram(data, source[0].partition("%")[0])

    def _read(self) -> None:
        _, control, _, source = self._socket.recvmsg(1, _CONTROL_SIZE, MSG_ERRQUEUE)
        nodeid = self._nodes.get(f"{source[0]}%{source[3]}" if needs_zone(source[0]) else source[0])
        for _, kind, data in control:
            if nodeid is None or kind not in (IP_RECVERR, IPV6_RECVERR) or len(data) < _ERROR.size:
                continue
            error, is_ring_port = _ERROR.unpack_from(data), source[1] in self._ring_ports
            if error[1:4] in _PROHIBITED and is_ring_port:
                self.on_prohibited(nodeid)
            elif error[0] == ECONNREFUSED and (is_ring_port or source[1] == self._unused_port):
                self._answered(nodeid, source[1] == self._unused_port)
