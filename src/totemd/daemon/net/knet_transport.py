"""The knet transport: one non-blocking socket per link, read in batches.

It has the same interface as the udp/udpu transport.
"""

import select
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from totemd.config.model import Configuration
from totemd.daemon.last_will import CrashNotice
from totemd.daemon.net.receiver import drain
from totemd.daemon.net.segments import SEGMENTS_MAX, coalesce
from totemd.daemon.net.sender import SendSocket, Target, send_over
from totemd.daemon.net.sockets import open_problem, open_socket
from totemd.daemon.net.transport import BATCH_MAX
from totemd.errors import MachineError
from totemd.host.addresses import interface_of, socket_address
from totemd.ids import NodeId
from totemd.node.links.envelope import Datagram
from totemd.node.links.knet_links import KnetLinks

_IP_FREEBIND: Final = 15
_IPV6_FREEBIND: Final = 78
_MTU_DISCOVER: Final = {
    socket.AF_INET: (socket.IPPROTO_IP, 10),
    socket.AF_INET6: (socket.IPPROTO_IPV6, 23),
}
# knet discovers each link's MTU itself, which works only if oversized packets are not fragmented.
_PMTUDISC_PROBE: Final = 3
"""The value of the IP_MTU_DISCOVER socket option that disables fragmentation (ip(7))."""


class KnetTransport:
    """Sends and receives this node's datagrams on the sockets of its knet links."""

    def __init__(self, configuration: Configuration, epoll: select.epoll) -> None:
        """Open the sockets, or raise MachineError. `epoll` becomes readable when a datagram is waiting."""
        self._links: KnetLinks | None = None
        self._configuration = configuration
        self.receive_errors: Counter[str] = Counter()
        self.send_errors: Counter[str] = Counter()
        self.unsent: list[bytes] = []
        self.token_descriptor, self.has_token_socket = -1, False
        self._outlets: dict[int, SendSocket] = {}
        self._numbers: dict[int, int] = {}
        """Link numbers by socket descriptor."""
        self._epoll = epoll
        try:
            for number in self._missing():
                self._open_link(number)
        except MachineError:
            self.close()
            raise

    def use_links(self, links: KnetLinks, clock: Callable[[], float]) -> None:
        """Connect these sockets to `links`, the knet protocol layer that decrypts and routes their datagrams.

        `clock` is a function that returns the current time.
        """
        self._links = links
        self._clock = clock
        self.link_changed()

    def configure(self, configuration: Configuration) -> None:
        """Open, close or rebind the knet sockets to match the links of a new configuration."""
        self._configuration = configuration
        self.link_changed()

    def _outdated(self) -> list[int]:
        """Return the numbers of the links whose sockets no longer match the configured address, port or interface."""
        addresses, outdated = self._addresses(), []
        for number, outlet in self._outlets.items():
            # If the query fails, assume that nothing has changed.
            with suppress(OSError):
                if number not in addresses or outlet.socket.getsockname() != socket_address(*addresses[number]):
                    outdated.append(number)
        return outdated

    @property
    def has_moved(self) -> bool:
        """Whether any link's socket must be reopened, as when its link-local address has moved to another interface."""
        return bool(self._outdated())

    def _addresses(self) -> dict[int, tuple[str, int]]:
        """Return this node's address and port on each link."""
        knet, addresses = self._configuration.transport.knet, self._configuration.local.bind_addresses
        assert knet is not None
        return {link.number: (addresses[link.number], link.port) for link in knet.links}

    def _missing(self) -> list[int]:
        """Return the numbers of the configured links that have no open socket."""
        return [number for number in self._addresses() if number not in self._outlets]

    def _open_link(self, number: int) -> None:
        address, port = self._addresses()[number]
        try:
            opened = open_socket(address, port, self._configuration.transport.dscp, prepare=_prepare)
        except OSError as error:
            raise MachineError(f"cannot open link {number} on {address} port {port}: {open_problem(error)}") from error
        coalesce(opened)
        self._outlets[number] = SendSocket(opened, self._lost(number))
        self._numbers[opened.fileno()] = number
        self._epoll.register(opened.fileno(), select.EPOLLIN)

    def _close_link(self, number: int) -> None:
        opened = self._outlets.pop(number).socket
        del self._numbers[opened.fileno()]
        if not self._epoll.closed:
            # Closing is not enough, because the crash notifier holds a duplicate of the socket.
            self._epoll.unregister(opened.fileno())
        opened.close()

    def _lost(self, number: int) -> Callable[[Target, str, int], None]:
        def lost(target: Target, reason: str, count: int) -> None:
            self.send_errors[reason] += count
            if self._links is not None:
                self._links.cannot_send(number, target[0], reason, count)

        return lost

    def statistics(self) -> dict[str, object]:
        """Return the counts of send and receive errors, by error message."""
        return {"send_errors": dict(self.send_errors), "receive_errors": dict(self.receive_errors)}

    def link_changed(self) -> None:
        """React to a change of the host's network interfaces: reopen outdated or missing sockets, and reread the
        MTUs.
        """
        for number in self._outdated():
            self._close_link(number)
        for number in self._missing():
            try:
                self._open_link(number)
            except MachineError as error:
                if self._links is not None:
                    self._links.cannot_open(number, str(error))
        for number, outlet in self._outlets.items():
            outlet.link_changed()
            with suppress(OSError):
                interface = interface_of(self._addresses()[number][0])
                if interface is not None and self._links is not None:
                    self._links.interface_carries(number, interface.mtu_bytes, self._clock())

    def reopen(self) -> None:
        """Rebind the sockets of the links whose address, port or interface has changed."""
        # A socket stays bound while its address is temporarily missing, so that case needs no rebind.
        self.link_changed()

    def close(self) -> None:
        for number in list(self._outlets):
            self._close_link(number)

    def wake_for_messages(self, wake: bool) -> None:
        """Set whether incoming datagrams wake the event loop."""
        for descriptor in self._numbers:
            self._epoll.modify(descriptor, select.EPOLLIN if wake else 0)

    def carries_messages(self, descriptor: int) -> bool:
        """Return whether ring messages arrive on the socket `descriptor`. On knet, this is true for every link."""
        return descriptor in self._numbers

    def receive(
        self, has_all_up_to: Callable[[int], bool], *, tokens: bool = True, data: bool = True
    ) -> tuple[list[Datagram], bool]:
        """Read a batch of datagrams from each knet link. Return (the datagrams, whether all sockets are now empty).

        The arguments are ignored. They exist only to match the interface of the udp/udpu transport.
        """
        links = self._links
        assert links is not None
        datagrams: list[Datagram] = []
        exhausted = True
        for number, outlet in self._outlets.items():
            raw: list[tuple[bytes, str]] = []
            if not drain(outlet.socket, raw, BATCH_MAX, self.receive_errors):
                exhausted = False
            now = self._clock()
            for wrapped, source in raw:
                opened = links.open(wrapped, source, number, now)
                if opened is not None:
                    datagrams.append(opened)
        return datagrams, exhausted

    def broadcast(self, data: bytes, *, more: bool = False) -> None:
        """Send a packet to all other nodes.

        If `more` is true, the packet may be buffered for batching until the next `flush` or unicast.
        """
        assert self._links is not None
        # Keep these statements separate: `wrap` may send knet control packets, which flushes and replaces `unsent`.
        datagrams = self._links.wrap(data, None, self._clock())
        self.unsent += datagrams
        if not more or len(self.unsent) >= SEGMENTS_MAX:
            self.flush()

    def flush(self) -> None:
        """Send the buffered multicasts."""
        datagrams = self.unsent
        if not datagrams:
            return
        self.unsent = []
        assert self._links is not None
        knet = self._links.knet
        send_over([link for peer in knet.others() for link in knet.ways(peer.nodeid)], datagrams, self._outlets.get)

    def unicast(self, nodeid: NodeId, data: bytes) -> None:
        """Send the packet `data` to node `nodeid`, after sending any buffered multicasts."""
        assert self._links is not None
        datagrams = self._links.wrap(data, nodeid, self._clock())
        if self.unsent:
            self.flush()
        send_over(self._links.knet.ways(nodeid), datagrams, self._outlets.get)

    def send_raw(self, address: str | None, data: bytes, number: int = 0) -> None:
        """Send raw bytes to an address on link `number`, bypassing the send buffer."""
        assert self._links is not None
        assert address is not None
        outlet = self._outlets.get(number)
        if outlet is not None:
            outlet.send(data, (address, self._links.port_of(number)))

    def wrap(self, nodeid: NodeId, data: bytes) -> bytes:
        """Encode a short packet for `nodeid` as one knet datagram, without sending it."""
        assert self._links is not None
        return self._links.wrap(data, nodeid, self._clock())[0]

    def crash_notices(self, data: bytes, copies: tuple[NodeId, ...] = ()) -> list[CrashNotice]:
        """Encode the crash announcement `data` in advance, and return a ready-to-send copy for each knet link.

        If this daemon crashes, a helper process sends them to the other nodes. knet needs no extra `copies`.
        """
        if not data:
            return []
        assert self._links is not None
        knet = self._links.knet
        return [
            CrashNotice(outlet.socket, [link.target for link in knet.links(number)], knet.wrap_will(data, number))
            for number, outlet in self._outlets.items()
        ]


def _prepare(opened: socket.socket) -> None:
    """Disable IP fragmentation on a knet socket, and let it bind to an address that the host does not have yet."""
    if opened.family == socket.AF_INET6:
        opened.setsockopt(socket.IPPROTO_IPV6, _IPV6_FREEBIND, 1)
    else:
        opened.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
    level, option = _MTU_DISCOVER[opened.family]
    opened.setsockopt(level, option, _PMTUDISC_PROBE)
