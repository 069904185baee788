"""Non-blocking sending and receiving of the ring's datagrams over udp or udpu, in batches of limited size.

One epoll wait covers both the token socket and the multicast socket. The multicasts that this node sends while it holds
the token go out in one batch.
"""

import select
import socket
from collections import Counter
from collections.abc import Callable
from typing import Final

from totemd.config.model import Configuration, TransportKind
from totemd.config.transport import link_port
from totemd.daemon.last_will import CrashNotice
from totemd.daemon.net.receiver import drain
from totemd.daemon.net.segments import SEGMENTS_MAX
from totemd.daemon.net.sender import SendSocket, send_over
from totemd.daemon.net.sockets import RingSockets
from totemd.errors import MachineError
from totemd.ids import NodeId
from totemd.node.links.arrival import ReadOrder
from totemd.node.links.envelope import Datagram
lazy from totemd.daemon.net.extra_links import ExtraLinks
lazy from totemd.node.links.encryption import EncryptedEnvelope
lazy from totemd.node.links.networks import Networks

BATCH_MAX: Final = 600
"""Approximate maximum of datagrams read per wake-up, so that clients and timers get their turn under any flood."""
TOKENS_MAX: Final = BATCH_MAX // 2
"""How many of these datagrams may come from the token socket."""


class Transport:
    """The udp or udpu sockets of one node. They can be reopened after the interface was down."""

    def __init__(
        self, configuration: Configuration, cannot_send: Callable[[str, str], None], epoll: select.epoll
    ) -> None:
        """Open the sockets, or raise MachineError. `epoll` becomes readable when a datagram is waiting.

        `cannot_send(address, reason)` is called for each datagram that the kernel refuses to send.
        """
        self._cannot_send = cannot_send
        self._envelope: EncryptedEnvelope | None = None
        self._reading = ReadOrder()
        self.receive_errors: Counter[str] = Counter()
        self.send_errors: Counter[str] = Counter()
        self._sockets = RingSockets(configuration.transport, may_be_away=configuration.uses_several_networks)
        self._epoll = epoll
        self.unsent: list[bytes] = []
        """Buffered multicasts, which `flush` sends."""
        self.token_descriptor = self.data_descriptor = -1
        """The file descriptor of the socket that receives only tokens.

        It changes when the sockets are reopened. It is -1 with udpu, where tokens and messages share a socket.
        """
        self._networks: Networks | None = None
        self._multilink: Networks | None = None
        """Chooses which of the redundant networks carry each packet. None if there is only one network."""
        self._extra_links: ExtraLinks | None = None
        self.further_descriptor = -1
        """One descriptor to poll for input on all the additional (redundant) links; -1 until those are opened."""
        self._register()
        self.configure(configuration)

    def use_envelope(
        self, envelope: EncryptedEnvelope, clock: Callable[[], float], networks: Networks | None = None
    ) -> None:
        """Encrypt and decrypt all datagrams with `envelope`. Call this before sending or receiving anything.

        `clock` returns the node's current time. With redundant links, `networks` chooses which ones carry each packet.
        """
        # The transport encrypts as the last step before sending, so that datagrams leave in the order of their nonces.
        self._envelope = envelope
        self._clock = clock
        self._networks = networks
        self._configure_links()

    def configure(self, configuration: Configuration) -> None:
        """Update the destination addresses and the open links from a new configuration."""
        settings = configuration.transport
        self._settings, self._configuration = settings, configuration
        self._targets: dict[NodeId, tuple[str, int]] = {
            node.nodeid: (node.address, settings.port) for node in configuration.nodes
        }
        self._others = [target for nodeid, target in self._targets.items() if nodeid != configuration.local.nodeid]
        if self._has_new_address:
            try:
                self._switch_address()
            except MachineError as error:
                # The old sockets stay in use until `reopen` succeeds.
                self._cannot_send("the other nodes from this node's new address", str(error))
        self._configure_links()

    @property
    def _has_new_address(self) -> bool:
        return self._sockets.settings.local_address != self._settings.local_address

    def _switch_address(self) -> None:
        """Reopen the sockets of link 0 at this node's new address. Raise MachineError on failure."""
        self.flush()
        standby, old = self._open_extra_links().standby, self._sockets
        self._sockets = standby.open_link(self._settings, may_be_away=True)
        for descriptor in (self.token_descriptor, self.data_descriptor):
            if descriptor >= 0:
                self._epoll.unregister(descriptor)
        standby.close_link(old)
        self._register()

    def listen_for(self, configurations: list[Configuration]) -> None:
        """Also listen at this node's addresses in other versions of corosync.conf (`configurations`).

        During an address change, peers may send to either the old or the new address.
        """
        own, port = self._configuration.local.bind_addresses, self._settings.port
        in_use = {(address, link_port(port, number)) for number, address in own.items()}
        wanted = {
            (address, link_port(port, number))
            for configuration in configurations
            for number, address in configuration.local.bind_addresses.items()
            if number in own
        }
        if not wanted <= in_use:
            self._open_extra_links().standby.listen_at(wanted, in_use, self._settings.dscp)
        elif self._extra_links is not None:
            self._extra_links.standby.close()

    def _open_extra_links(self) -> ExtraLinks:
        if self._extra_links is None:
            from totemd.daemon.net.extra_links import ExtraLinks

            self._extra_links = ExtraLinks(self._lost_on, self._cannot_open)
            self.further_descriptor = self._extra_links.descriptor
            self._epoll.register(self.further_descriptor, select.EPOLLIN)
        return self._extra_links

    def _configure_links(self) -> None:
        """Open or close the additional links to match the configuration."""
        networks = self._networks
        self._multilink = networks if networks is not None and networks.several else None
        if self._multilink is not None or self._extra_links is not None:
            self._open_extra_links().configure(self._configuration)
        if self._sockets.away:
            self._cannot_open(0, f"this host does not have the address {self._settings.local_address} yet")

    def statistics(self) -> dict[str, object]:
        """Return the counts of send and receive errors, by error message."""
        return {"send_errors": dict(self.send_errors), "receive_errors": dict(self.receive_errors)}

    def _register(self) -> None:
        self._token_receiver: socket.socket | None = None
        self._data_receiver = self._sockets.token_receiver
        if self._sockets.multicast_receiver is not None:
            self._token_receiver, self._data_receiver = self._data_receiver, self._sockets.multicast_receiver
        self._outlet = SendSocket(self._sockets.sender, self._lost)
        self.token_descriptor = -1 if self._token_receiver is None else self._token_receiver.fileno()
        self.data_descriptor = self._data_receiver.fileno()
        for descriptor in (self.token_descriptor, self.data_descriptor):
            if descriptor >= 0:
                self._epoll.register(descriptor, select.EPOLLIN)

    def wake_for_messages(self, wake: bool) -> None:
        """Set whether the sockets that receive ring messages wake the event loop.

        The daemon turns wake-ups off in order to read messages in batches. If the transport has no separate socket for
        tokens, the setting applies to tokens too.
        """
        for descriptor in (self.data_descriptor, self.further_descriptor):
            if descriptor >= 0:
                self._epoll.modify(descriptor, select.EPOLLIN if wake else 0)

    @property
    def has_token_socket(self) -> bool:
        """Whether all tokens arrive on a dedicated socket, separate from the ring's messages."""
        return self.token_descriptor >= 0 and self._multilink is None

    def link_changed(self) -> None:
        """React to a change of the host's network interfaces.

        UDP segmentation offload is tried again, and the sockets of redundant networks are reopened as needed.
        """
        self._outlet.link_changed()
        if self._extra_links is not None:
            self._extra_links.reopen_changed(self._configuration)

    @property
    def has_moved(self) -> bool:
        """Whether this node's address has moved to another interface, so that `reopen` is needed."""
        return self._has_new_address or self._sockets.have_moved

    def reopen(self) -> None:
        """Close and reopen the ring's sockets, to rejoin the multicast group after an interface change.

        Raises MachineError on failure. Nothing is then sent or received until another attempt succeeds.
        """
        # Close first, because the address is bound exclusively. The epoll drops closed sockets by itself.
        self._sockets.close()
        # A client connection may reuse these descriptor numbers before another attempt succeeds.
        self.token_descriptor = self.data_descriptor = -1
        self._sockets = RingSockets(self._settings, may_be_away=self._configuration.uses_several_networks)
        self._register()

    def close(self) -> None:
        self._sockets.close()
        if self._extra_links is not None:
            self._extra_links.close()

    def carries_messages(self, descriptor: int) -> bool:
        """Return whether `descriptor` becoming readable means that ring messages may be waiting."""
        return descriptor in (self.data_descriptor, self.further_descriptor)

    def receive(
        self, has_all_up_to: Callable[[int], bool], *, tokens: bool = True, data: bool = True
    ) -> tuple[list[Datagram], bool]:
        """Read a batch of datagrams. Return (the datagrams, whether the sockets are known to be empty).

        Unicasts come first. To forward a lone token sooner, reading may stop there, provided
        that this node already has every message up to the token's sequence number. The callback `has_all_up_to(seq)`
        checks that condition.

        Pass `tokens=False` if the token socket is known to be empty, and `data=False` if the message socket is empty.
        """
        # Read the token first, so that the multicasts that arrived before it are read next and can be handled in time.
        unicasts: list[Datagram] = []
        if tokens and self._token_receiver is not None:
            # Other unicasts share this socket. Read one by one, they would keep the token from a daemon that is behind.
            raw: list[tuple[bytes, str]] = []
            drain(self._token_receiver, raw, TOKENS_MAX, self.receive_errors)
            unicasts = self._opened(raw)
        lone = unicasts[0] if len(unicasts) == 1 else None
        if self._reading.is_token_enough(lone, has_all_up_to, messages_wait=data):
            return unicasts, False
        if not unicasts:
            return self.receive_messages(BATCH_MAX)
        datagrams, exhausted = self.receive_messages(BATCH_MAX - len(unicasts))
        return unicasts + datagrams, exhausted

    def receive_messages(self, limit: int) -> tuple[list[Datagram], bool]:
        """Read up to about `limit` ring messages. Return them, and whether the message sockets are now empty."""
        raw: list[tuple[bytes, str]] = []
        exhausted = self._drain(raw, limit)
        return self._opened(raw), exhausted

    def _opened(self, raw: list[tuple[bytes, str]]) -> list[Datagram]:
        """Decrypt datagrams, and leave out those that fail authentication."""
        envelope = self._envelope
        if envelope is None or not raw:
            return [*raw]
        now = self._clock()
        datagrams = []
        for data, source in raw:
            opened = envelope.open(data, source, now)
            if opened is not None:
                datagrams.append(opened)
        return datagrams

    def _drain(self, into: list[tuple[bytes, str]], limit: int) -> bool:
        """Append up to about `limit` waiting datagrams to `into`. Return whether none are left.

        This reads all links, but not the socket that is reserved for tokens.
        """
        exhausted = drain(self._data_receiver, into, limit, self.receive_errors)
        if self._extra_links is not None:
            others, all_read = self._extra_links.receive(self.receive_errors)
            into += others
            exhausted &= all_read
        return exhausted

    def broadcast(self, data: bytes, *, more: bool = False) -> None:
        """Send a packet to all other nodes.

        If `more` is true, the packet may be buffered for batching until the next `flush` or unicast.
        """
        if self._multilink is not None:
            self._multilink.sends(data, None, self._clock())
        if self._envelope is not None:
            data = self._envelope.wrap(data, None)
        self.unsent.append(data)
        if not more or len(self.unsent) >= SEGMENTS_MAX:
            self.flush()

    def flush(self) -> None:
        """Send the buffered multicasts."""
        datagrams = self.unsent
        if not datagrams:
            return
        self.unsent = []
        if self._multilink is not None:
            send_over(self._multilink.ways_to_all, datagrams, self._outlet_of)
            return
        self._outlet.send_to_all(datagrams, self._broadcast_targets())

    def unicast(self, nodeid: NodeId, data: bytes) -> None:
        """Send to one node."""
        if self._multilink is not None:
            self._multilink.sends(data, nodeid, self._clock())
        if self._envelope is not None:
            data = self._envelope.wrap(data, nodeid)
        if self.unsent:
            self.flush()
        if self._multilink is not None:
            send_over(self._multilink.ways(nodeid), [data], self._outlet_of)
            return
        target = self._targets.get(nodeid)
        if target is not None:
            self._outlet.send_many([data], target)

    def _outlet_of(self, number: int) -> SendSocket | None:
        """Return the sending socket of link `number`, or None if the host currently lacks this node's address on that
        link."""
        if not number:
            return None if self._sockets.away else self._outlet
        return None if self._extra_links is None else self._extra_links.outlets.get(number)

    def send_raw(self, address: str | None, data: bytes, link: int = 0) -> None:
        """Send bytes to `address` at once, without encrypting them.

        If `address` is None, send them to all other nodes.
        """
        if link:
            self._send_over(link, address, data)
        elif self._sockets.away:
            return
        elif address is not None:
            self._outlet.send(data, (address, self._settings.port))
        else:
            for target in self._broadcast_targets():
                self._outlet.send(data, target)

    def _send_over(self, number: int, address: str | None, data: bytes) -> None:
        outlet = self._outlet_of(number)
        if outlet is None or self._multilink is None:
            return
        port = next((link.port for link in self._settings.links if link.number == number), 0)
        targets = [(address, port)] if address is not None else self._multilink.targets(number)
        for target in targets:
            outlet.send(data, target)

    def crash_notices(self, data: bytes, copies: tuple[NodeId, ...] = ()) -> list[CrashNotice]:
        """Prepare the packet `data`, which announces a crash of this daemon, for sending on each link.

        Nothing is sent now. A helper process sends the result to the other nodes if the daemon dies. The nodes in
        `copies` get it by unicast as well as by multicast.
        """
        if not data:
            return []
        if self._envelope is not None:
            data = self._envelope.wrap_will(data)
        unicasts = [self._targets[nodeid] for nodeid in copies if nodeid in self._targets]
        parts = [CrashNotice(self._sockets.sender, self._broadcast_targets() + unicasts, [data])]
        if self._multilink is not None and self._extra_links is not None:
            links = [link for nodeid in copies for link in self._multilink.links_to(nodeid)]
            for number, outlet in self._extra_links.outlets.items():
                unicasts = [link.target for link in links if link.number == number]
                parts.append(CrashNotice(outlet.socket, self._multilink.targets(number) + unicasts, [data]))
        return parts

    def wrap(self, nodeid: NodeId, data: bytes) -> bytes:
        """Return `data` encrypted for node `nodeid`, or unchanged if the ring is unencrypted.

        The caller sends the result through a socket of its own.
        """
        return data if self._envelope is None else self._envelope.wrap(data, nodeid)

    def _broadcast_targets(self) -> list[tuple[str, int]]:
        return [self._sockets.multicast_target] if self._settings.kind is TransportKind.UDP else self._others

    def _lost(self, target: tuple[str, int], reason: str, count: int) -> None:
        self.send_errors[reason] += count
        self._cannot_send(target[0], reason)

    def _lost_on(self, number: int, address: str, reason: str, count: int) -> None:
        self.send_errors[reason] += count
        if self._multilink is not None:
            self._multilink.cannot_send(number, address, reason)

    def _cannot_open(self, number: int, reason: str) -> None:
        if self._multilink is not None:
            self._multilink.cannot_open(number, reason)
