"""The ring's datagrams in and out, in bounded batches and without waiting.

Per wake-up a token is read, and then the multicasts, if it has to wait for them (`node.arrival.Reading`). The loop's
epoll has both sockets, so that it costs one wait per token, not one per socket or packet. Multicasts of one visit of
the token leave together.
"""

import select
import socket
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeAlias

from totemd.config.model import Configuration, TransportKind
from totemd.daemon.last_will import Words
from totemd.daemon.net.receiver import drain
from totemd.daemon.net.segments import SEGMENTS_MAX
from totemd.daemon.net.sender import Outlet, send_over
from totemd.daemon.net.sockets import RingSockets
from totemd.ids import NodeId
from totemd.limits import DATAGRAM_SIZE_MAX
from totemd.node.links.arrival import Reading
from totemd.node.links.envelope import Datagram, OneLink

if TYPE_CHECKING:
    from totemd.daemon.net.extra_links import FurtherLinks
    from totemd.node.links.networks import Networks

BATCH_MAX: Final = 600
"""Datagrams read per wake-up, but for the rest of one call: clients and timers get their turn under any flood."""


TOKENS_MAX: Final = BATCH_MAX
"""Of a stranger, that are read in search of one that opens, before anybody else gets a turn."""

TokenWay: TypeAlias = tuple[int, int, str, str, int]
"""Descriptors of the sockets that the token comes to and leaves by, the address it comes from, and where it goes."""


class Transport:
    """Sends and receives for one node; may be reopened after its interface was away."""

    def __init__(
        self, configuration: Configuration, cannot_send: Callable[[str, str], None], epoll: select.epoll
    ) -> None:
        """`cannot_send` is told of each datagram that the machine refuses to send: to which address, and why. `epoll`
        becomes readable when a datagram is waiting. MachineError if the sockets cannot be opened."""
        self._cannot_send = cannot_send
        self._envelope: OneLink | None = None
        self._reading = Reading()
        self.receive_errors: Counter[str] = Counter()
        self.send_errors: Counter[str] = Counter()
        self._sockets = RingSockets(configuration.transport, may_be_away=configuration.uses_several_networks)
        self._epoll = epoll
        self.unsent: list[bytes] = []
        """Multicasts that `flush` sends."""
        self.token_descriptor = self.data_descriptor = -1
        """Of the sockets that datagrams come from (by udpu all come to the second); changed by `reopen`."""
        self._networks: Networks | None = None
        self._several: Networks | None = None
        """The same, while there is more than one network."""
        self._further: FurtherLinks | None = None
        self.further_descriptor = -1
        """Readable when something came over another network than the first."""
        self.gone = b""
        """A token that somebody else has sent already: the next unicast, if it is the same."""
        self._register()
        self.configure(configuration)

    def use_envelope(self, envelope: OneLink, clock: Callable[[], float], networks: "Networks | None" = None) -> None:
        """Open what is read and wrap what is sent by `envelope`, before anything is read or sent: at once, and last of
        all, so that datagrams leave in the order of their counters. `clock` is the one of the node's inputs. Without
        this, datagrams are the ring's packets. `networks` knows over which of them datagrams go."""
        self._envelope = envelope
        self._clock = clock
        self._networks = networks
        self._take_networks()

    def configure(self, configuration: Configuration) -> None:
        """Take the (new) nodelist."""
        settings = configuration.transport
        self._settings, self._configuration = settings, configuration
        self._targets: dict[NodeId, tuple[str, int]] = {
            node.nodeid: (node.address, settings.port) for node in configuration.nodes
        }
        self._others = [target for nodeid, target in self._targets.items() if nodeid != configuration.local.nodeid]
        self._take_networks()

    def _take_networks(self) -> None:
        """See whether there are others than the first."""
        networks = self._networks
        self._several = networks if networks is not None and networks.several else None
        if self._several is not None and self._further is None:
            from totemd.daemon.net.extra_links import FurtherLinks

            self._further = FurtherLinks(self._lost_on, self._cannot_open)
            self.further_descriptor = self._further.descriptor
            self._epoll.register(self.further_descriptor, select.EPOLLIN)
        if self._further is not None:
            self._further.configure(self._configuration)
        if self._sockets.away:
            self._cannot_open(0, f"this machine does not have the address {self._settings.local_address} yet")

    def statistics(self) -> dict[str, object]:
        """Datagrams that the machine would not send or give us, by what it said."""
        return {"send_errors": dict(self.send_errors), "receive_errors": dict(self.receive_errors)}

    def _register(self) -> None:
        self._token_receiver: socket.socket | None = None
        self._data_receiver = self._sockets.token_receiver
        if self._sockets.multicast_receiver is not None:
            self._token_receiver, self._data_receiver = self._data_receiver, self._sockets.multicast_receiver
        self._outlet = Outlet(self._sockets.sender, self._lost)
        self.token_descriptor = -1 if self._token_receiver is None else self._token_receiver.fileno()
        self.data_descriptor = self._data_receiver.fileno()
        for descriptor in (self.token_descriptor, self.data_descriptor):
            if descriptor >= 0:
                self._epoll.register(descriptor, select.EPOLLIN)

    def wake_for_messages(self, wake: bool) -> bool:
        """Whether the epoll becomes readable by multicasts. False: it always does, for tokens come the same way."""
        if self.token_descriptor < 0:
            return False
        self._epoll.modify(self.data_descriptor, select.EPOLLIN if wake else 0)
        return True

    def link_changed(self) -> None:
        """What the kernel has refused to send together it may take now."""
        self._outlet.link_changed()
        if self._further is not None:
            self._further.look(self._configuration)

    @property
    def has_moved(self) -> bool:
        """Whether this node's address is on another interface, so that it is time to `reopen`."""
        return self._sockets.have_moved

    def reopen(self) -> None:
        """Open the sockets afresh (a group membership is gone with its interface). MachineError if that fails: nothing
        is sent or received then until another try succeeds."""
        # Closed first, for the address is ours alone; the epoll forgets them by itself.
        self._sockets.close()
        # A client may get these numbers before another try succeeds.
        self.token_descriptor = self.data_descriptor = -1
        self._sockets = RingSockets(self._settings, may_be_away=self._configuration.uses_several_networks)
        self._register()

    def close(self) -> None:
        """Close everything."""
        self._sockets.close()
        if self._further is not None:
            self._further.close()

    @property
    def is_bare(self) -> bool:
        """Whether nothing but a socket is between this node and the others' messages."""
        return self._envelope is None and self._further is None

    def way_of_token(self, sender: NodeId, target: NodeId) -> TokenWay | None:
        """How the token comes from one node, and goes to another; None: not by sockets of its own."""
        source, to = self._targets.get(sender), self._targets.get(target)
        if self.token_descriptor < 0 or source is None or to is None:
            return None
        return self.token_descriptor, self._sockets.sender.fileno(), source[0], *to

    def receive_token(self) -> Datagram | None:
        """What waits on the socket for tokens alone, if there is one that opens."""
        if self._envelope is None:
            return self._read_token()
        for _ in range(TOKENS_MAX):
            datagram = self._read_token()
            if datagram is None:
                return None
            opened = self._envelope.open(*datagram, self._clock())
            if opened is not None:
                return opened
        return None

    def _read_token(self) -> tuple[bytes, str] | None:
        if self._token_receiver is None:
            return None
        try:
            data, source = self._token_receiver.recvfrom(DATAGRAM_SIZE_MAX)
        except BlockingIOError:
            return None
        except OSError as error:
            self.receive_errors[error.strerror or "error"] += 1
            return None
        return data, source[0].partition("%")[0]

    def receive(
        self,
        has_all_up_to: Callable[[int], bool],
        token: Datagram | None = None,
        *,
        tokens: bool = True,
        data: bool = True,
    ) -> tuple[list[Datagram], bool]:
        """What is waiting, after a `token` read already, and whether that was all of it. `has_all_up_to` is the
        node's; `tokens` and `data` are False where the caller knows that nothing was waiting on that socket."""
        if token is None and tokens:
            # One token is all that a healthy ring has; should there be more, the next turn comes at once.
            token = self.receive_token()
        if self._reading.is_token_enough(token, has_all_up_to, messages_wait=data):
            assert token is not None
            return [token], False
        if token is None:
            return self.receive_messages(BATCH_MAX)
        datagrams, exhausted = self.receive_messages(BATCH_MAX - 1)
        return [token, *datagrams], exhausted

    def receive_messages(self, limit: int) -> tuple[list[Datagram], bool]:
        """What is waiting but for tokens, up to `limit` or some more, and whether that was all of it."""
        closed: list[tuple[bytes, str]] = []
        exhausted = self._drain(closed, limit)
        envelope = self._envelope
        if envelope is None:
            return [*closed], exhausted
        now = self._clock()
        datagrams = []
        for data, source in closed:
            opened = envelope.open(data, source, now)
            if opened is not None:
                datagrams.append(opened)
        return datagrams, exhausted

    def _drain(self, into: list[tuple[bytes, str]], limit: int) -> bool:
        """Read messages until there are none, or `limit` or some more have been read. Whether there are none."""
        exhausted = drain(self._data_receiver, into, limit, self.receive_errors)
        if self._further is not None:
            others, all_read = self._further.receive(self.receive_errors)
            into += others
            exhausted &= all_read
        return exhausted

    def broadcast(self, data: bytes, *, more: bool = False) -> None:
        """To every other node. `more`: another one may follow at once, and this one may wait for it until `flush` or a
        unicast."""
        if self._several is not None:
            self._several.sends(data, None, self._clock())
        if self._envelope is not None:
            data = self._envelope.wrap(data, None)
        self.unsent.append(data)
        if not more or len(self.unsent) >= SEGMENTS_MAX:
            self.flush()

    def flush(self) -> None:
        """Send the multicasts that wait."""
        datagrams = self.unsent
        if not datagrams:
            return
        self.unsent = []
        if self._several is not None:
            send_over(self._several.ways_to_all, datagrams, self._outlet_of)
            return
        for target in self._everybody():
            self._outlet.send_many(datagrams, target)

    def unicast(self, nodeid: NodeId, data: bytes) -> None:
        """To one node."""
        if data == self.gone:
            self.gone = b""
            return
        if self._several is not None:
            self._several.sends(data, nodeid, self._clock())
        if self._envelope is not None:
            data = self._envelope.wrap(data, nodeid)
        if self.unsent:
            self.flush()
        if self._several is not None:
            send_over(self._several.ways(nodeid), [data], self._outlet_of)
            return
        target = self._targets.get(nodeid)
        if target is not None:
            self._outlet.send(data, target)

    def _outlet_of(self, number: int) -> Outlet | None:
        """None: this machine does not have its address on that network now."""
        if not number:
            return None if self._sockets.away else self._outlet
        return None if self._further is None else self._further.outlets.get(number)

    def send_as_it_is(self, address: str | None, data: bytes, link: int = 0) -> None:
        """To the node at that address, or to every other node, whatever else is sent or waits."""
        if link:
            self._send_over(link, address, data)
        elif self._sockets.away:
            return
        elif address is not None:
            self._outlet.send(data, (address, self._settings.port))
        else:
            for target in self._everybody():
                self._outlet.send(data, target)

    def _send_over(self, number: int, address: str | None, data: bytes) -> None:
        outlet = self._outlet_of(number)
        if outlet is None or self._several is None:
            return
        port = next((link.port for link in self._settings.links if link.number == number), 0)
        targets = [(address, port)] if address is not None else self._several.targets(number)
        for target in targets:
            outlet.send(data, target)

    def last_words(self, data: bytes) -> list[Words]:
        """How `data` goes to every other node when this one has ended."""
        if not data:
            return []
        if self._envelope is not None:
            data = self._envelope.wrap_will(data)
        words = [Words(self._sockets.sender, self._everybody(), [data])]
        if self._several is not None and self._further is not None:
            words += [
                Words(outlet.socket, self._several.targets(number), [data])
                for number, outlet in self._further.outlets.items()
            ]
        return words

    def wrap(self, nodeid: NodeId, data: bytes) -> bytes:
        """The datagram with this packet for a node, to be sent by another socket."""
        return data if self._envelope is None else self._envelope.wrap(data, nodeid)

    def _everybody(self) -> list[tuple[str, int]]:
        return [self._sockets.multicast_target] if self._settings.kind is TransportKind.UDP else self._others

    def _lost(self, target: tuple[str, int], reason: str, count: int) -> None:
        self.send_errors[reason] += count
        self._cannot_send(target[0], reason)

    def _lost_on(self, number: int, address: str, reason: str, count: int) -> None:
        self.send_errors[reason] += count
        if self._several is not None:
            self._several.cannot_send(number, address, reason)

    def _cannot_open(self, number: int, reason: str) -> None:
        if self._several is not None:
            self._several.cannot_open(number, reason)
