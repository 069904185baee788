"""The way of a lone message, made short: what was found out about one holds for the next one like it.

The datagrams of a program that sends messages of one size are the same to the byte, but for two numbers and the data.
So a datagram that turned out to be one plain message for a process group is remembered. The next one is compared with
it, instead of being taken apart by each layer; what is left is what changes with each message: the ring's order, and
who hears the group now. Whatever differs goes the whole way.

Who drives the node may do the same for a row of them by itself, as long as nothing else happens: `next_known` says what
the next one is like, and `were_taken` has the node know of them. Where the sender or the ring is busy a datagram has
several such messages.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from totemd.ids import NodeId, RingId
from totemd.limits import MCAST_HEADER_SIZE, PROCESSOR_COUNT_MAX
from totemd.node.links.envelope import Sender
from totemd.services.base import ServiceId
from totemd.services.cpg.run import McastHead
from totemd.totem.ordering.plain_messages import room_in_a_row, take_next
from totemd.wire.cpg import MCAST_OVERHEAD, CpgFunction
from totemd.wire.groups import (
    GROUP_PACKET_HEADER_SIZE,
    PIECE_OVERHEAD,
    SERVICE_GROUP,
    encode_group_packet,
    group_header,
    whole_bodies,
)
from totemd.wire.packets import MCAST_NUMBERS_BEGIN, MCAST_NUMBERS_END

if TYPE_CHECKING:
    from totemd.node.node import Node

_HEADER: Final = group_header(SERVICE_GROUP)
_CPG: Final = int(ServiceId.CPG)
_MCAST: Final = int(CpgFunction.MCAST)
_LENGTHS_AT: Final = MCAST_HEADER_SIZE + GROUP_PACKET_HEADER_SIZE
_COUNT_AT: Final = _LENGTHS_AT - 2
_MESSAGES_AT: Final = _LENGTHS_AT + PIECE_OVERHEAD
"""Where a datagram says how many messages it has, how long they are, and where the message begins if it is one."""


class Known:
    """A datagram with one message, and what it turned out to be."""

    __slots__ = (
        "before",
        "between",
        "body_at",
        "data_at",
        "datagram",
        "head",
        "node_of",
        "ring",
        "sender",
        "size",
        "source",
    )

    def __init__(
        self,
        datagram: bytes,
        data_at: int,
        source: Sender,
        sender: NodeId,
        ring: RingId,
        head: McastHead,
        node_of: Callable[[Sender], NodeId | None],
    ) -> None:
        self.datagram = datagram
        self.size = len(datagram)
        self.before = datagram[:MCAST_NUMBERS_BEGIN]
        self.between = datagram[MCAST_NUMBERS_END:data_at]
        """What precedes the numbers, and what stands between them and the program's data."""
        self.data_at = data_at
        self.body_at = data_at - MCAST_OVERHEAD
        self.source = source
        self.sender = sender
        self.ring = ring
        self.head = head
        self.node_of = node_of
        """By which the source was found to be the sender."""

    def is_like(self, datagram: bytes) -> bool:
        """Whether a datagram begins with such a message, whatever comes behind it."""
        count = int.from_bytes(datagram[_COUNT_AT:_LENGTHS_AT], "little")
        return (
            datagram[:MCAST_NUMBERS_BEGIN] == self.before
            and datagram[MCAST_NUMBERS_END:_COUNT_AT] == self.datagram[MCAST_NUMBERS_END:_COUNT_AT]
            and datagram[_LENGTHS_AT:_MESSAGES_AT] == self.datagram[_LENGTHS_AT:_MESSAGES_AT]
            and datagram.startswith(self.datagram[_MESSAGES_AT : self.data_at], _LENGTHS_AT + PIECE_OVERHEAD * count)
        )

    def messages_in(self, datagram: bytes) -> int:
        """How many messages a datagram has that has nothing but such ones."""
        return 1 + (len(datagram) - self.size) // (self.size - _LENGTHS_AT)

    def data_of(self, datagram: bytes) -> list[bytes]:
        """The data of each of them."""
        each, size = self.size - _MESSAGES_AT, self.head.size
        begin = _LENGTHS_AT + PIECE_OVERHEAD * self.messages_in(datagram)
        return [datagram[end - size : end] for end in range(begin + each, len(datagram) + 1, each)]


class Alike:
    """One per node."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self._known: dict[Sender, Known] = {}
        """By where it came from."""
        self._last_length = b""
        self._last: Known | None = None
        """What the last datagram was like, if that is known."""

    def take(self, datagram: bytes, source: Sender, now: float) -> bool:
        """Take a datagram that came alone, if it is like the last one from there, and the next in order; False, and
        nothing has changed, if not."""
        known = self._known.get(source)
        if (
            known is None
            or len(datagram) != known.size
            or datagram[MCAST_NUMBERS_END : known.data_at] != known.between
            or datagram[:MCAST_NUMBERS_BEGIN] != known.before
        ):
            return False
        node, sender = self._node, known.sender
        groups, core = node.groups, node.ring.core
        if (
            node.gate.node_of is not known.node_of
            or core.membership.ring is not known.ring
            or sender in groups.reassembly.current
            or not take_next(core, sender, datagram, now)
        ):
            return False
        self._last = known
        self._count(1, now, 1)
        node.cpg.receive_known(sender, known.head, datagram[known.body_at :])
        return True

    def next_known(self) -> Known | None:
        """What the next datagram is like, if all there is to do with it is to give its data to those who hear its
        group, and to tell `were_taken` before the node has any other input. None: unknown, or it needs more."""
        known, node = self._last, self._node
        if (
            known is None
            or not self._holds(known)
            or known.sender in node.groups.reassembly.current
            or node.stale_joins
            or not room_in_a_row(node.ring.core)
        ):
            return None
        return known

    def _holds(self, known: Known) -> bool:
        """Whether it is of the present ring, and still known to come from there."""
        node = self._node
        return node.gate.node_of is known.node_of and node.ring.core.membership.ring is known.ring

    def were_taken(self, known: Known, datagrams: list[bytes], now: float) -> None:
        """These came since `next_known`, next in order, with nothing but messages like `known`; at most as many as
        `room_in_a_row`. Those who hear the group have got them."""
        core = self._node.ring.core
        for datagram in datagrams:
            if not take_next(core, known.sender, datagram, now):
                raise AssertionError("a message was delivered that is not the next")
        self._count(len(datagrams), now, sum([known.messages_in(datagram) for datagram in datagrams]))

    def _count(self, packets: int, now: float, messages: int) -> None:
        node = self._node
        node.now = now
        node.groups.stats.packets_delivered += packets
        node.groups.stats.messages_delivered += messages
        node.traffic.received(_CPG, _MCAST, messages)

    def is_expected(self, datagram: bytes, source: Sender) -> bool:
        """Whether a datagram that was taken in the usual way is like what `next_known` expects."""
        known = self._last
        return known is not None and known.source == source and known.is_like(datagram)

    def learn(self, datagram: bytes, source: Sender) -> None:
        """A datagram was taken as a plain message. Sizes that come once are not worth it."""
        known = self._known.get(source)
        if known is not None and known.is_like(datagram) and self._holds(known):
            self._last = known
            return
        length, self._last_length = self._last_length, datagram[_LENGTHS_AT:_MESSAGES_AT]
        if length != self._last_length:
            return
        node = self._node
        core, node_of = node.ring.core, node.gate.node_of
        sender, bodies = node_of(source), whole_bodies(datagram[MCAST_HEADER_SIZE:], _HEADER)
        if sender is None or bodies is None:
            return
        head = node.cpg.head_of(sender, bodies[0])
        if head is None:
            return
        if len(self._known) >= PROCESSOR_COUNT_MAX:
            self._known.clear()
        if len(bodies) > 1:
            datagram = datagram[:MCAST_HEADER_SIZE] + encode_group_packet(0, 0, [_HEADER + bodies[0]])
        self._known[source] = Known(
            datagram, len(datagram) - head.size, source, sender, core.membership.ring, head, node_of
        )
