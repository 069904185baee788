"""Fast path that delivers received process group (cpg) messages without parsing their headers.

When a client sends equal-sized messages, the datagrams differ only in two sequence numbers and the payload. So the node
parses one datagram, caches it as a template, and only compares later datagrams with that template. Matching messages
are still delivered in order to the group's clients, also when one datagram carries several messages. Datagrams that do
not match are parsed normally.

When the node has no other work, the daemon's event loop may deliver matching datagrams itself. The loop gets the
template from `next_template`, and calls `record_delivered` afterwards.
"""

from collections.abc import Callable
from typing import Final

from totemd.groups.layer import Groups
from totemd.ids import NodeId, RingId
from totemd.limits import MCAST_HEADER_SIZE, PROCESSOR_COUNT_MAX
from totemd.node.context import NodeContext
from totemd.node.keys import Traffic
from totemd.node.links.envelope import Sender
from totemd.node.links.gate import Gate
from totemd.services.base import ServiceId
from totemd.services.cpg import Cpg
from totemd.services.cpg.run import McastHead
from totemd.totem.ordering.fast_messages import fast_path_capacity, take_next
from totemd.totem.ring import Ring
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

_HEADER: Final = group_header(SERVICE_GROUP)
_CPG: Final = int(ServiceId.CPG)
_MCAST: Final = int(CpgFunction.MCAST)
_LENGTHS_AT: Final = MCAST_HEADER_SIZE + GROUP_PACKET_HEADER_SIZE
"""Byte offset of the array of message lengths in a multicast datagram."""
_COUNT_AT: Final = _LENGTHS_AT - 2
"""Byte offset of the message count in a multicast datagram."""
_MESSAGES_AT: Final = _LENGTHS_AT + PIECE_OVERHEAD
"""Byte offset at which the message starts in a multicast datagram that carries a single message."""


class DatagramTemplate:
    """A sample datagram from one sender, holding a single message, with its headers already parsed.

    Later datagrams with the same header bytes reuse the result instead of being parsed.
    """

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
        """The header bytes before the sequence numbers. A matching datagram has the same bytes there."""
        self.between = datagram[MCAST_NUMBERS_END:data_at]
        """The header bytes between the sequence numbers and the payload. A matching datagram has the same bytes
        there.
        """
        self.data_at = data_at
        self.body_at = data_at - MCAST_OVERHEAD
        self.source = source
        self.sender = sender
        self.ring = ring
        self.head = head
        # A nodelist change replaces the packet filter's function. If that is no longer this one, the template is stale.
        self.node_of = node_of
        """The lookup from source address to node id that was in use when this template was made."""

    def is_like(self, datagram: bytes) -> bool:
        """Return whether the first cpg message in `datagram` has the size and headers stored in this template.

        Sequence numbers are not compared.
        """
        count = int.from_bytes(datagram[_COUNT_AT:_LENGTHS_AT], "little")
        return (
            datagram[:MCAST_NUMBERS_BEGIN] == self.before
            and datagram[MCAST_NUMBERS_END:_COUNT_AT] == self.datagram[MCAST_NUMBERS_END:_COUNT_AT]
            and datagram[_LENGTHS_AT:_MESSAGES_AT] == self.datagram[_LENGTHS_AT:_MESSAGES_AT]
            and datagram.startswith(self.datagram[_MESSAGES_AT : self.data_at], _LENGTHS_AT + PIECE_OVERHEAD * count)
        )

    def messages_in(self, datagram: bytes) -> int:
        """Return how many messages `datagram` carries, assuming that each has the same headers and size as this
        template's.
        """
        return 1 + (len(datagram) - self.size) // (self.size - _LENGTHS_AT)

    def data_of(self, datagram: bytes) -> list[bytes]:
        """Return the client payloads in `datagram`, assuming that each message has the same headers and size as this
        template's.
        """
        each, size = self.size - _MESSAGES_AT, self.head.size
        begin = _LENGTHS_AT + PIECE_OVERHEAD * self.messages_in(datagram)
        return [datagram[end - size : end] for end in range(begin + each, len(datagram) + 1, each)]


class ReceiveFastPath:
    """The receive fast path: caches a datagram per sender, and delivers later ones with the same headers without
    parsing them."""

    def __init__(
        self, context: NodeContext, gate: Gate, ring: Ring, groups: Groups, cpg: Cpg, traffic: Traffic
    ) -> None:
        self._context = context
        self._gate = gate
        self._ring = ring
        self._groups = groups
        self._cpg = cpg
        self._traffic = traffic
        self._templates: dict[Sender, DatagramTemplate] = {}
        """One already parsed datagram per sender. Later datagrams with the same headers are delivered without
        parsing.
        """
        self._last_length = b""
        self._last: DatagramTemplate | None = None
        """The template that was used most recently, or None."""

    def take(self, datagram: bytes, source: Sender, now: float) -> bool:
        """Deliver a received datagram without parsing it, and return True.

        This works only if it is next in sequence, and its headers match those cached from an earlier datagram of the
        same sender. Otherwise change nothing and return False.
        """
        known = self._templates.get(source)
        if (
            known is None
            or len(datagram) != known.size
            or datagram[MCAST_NUMBERS_END : known.data_at] != known.between
            or datagram[:MCAST_NUMBERS_BEGIN] != known.before
        ):
            return False
        sender = known.sender
        groups, core = self._groups, self._ring.core
        if (
            self._gate.node_of is not known.node_of
            or core.membership.ring is not known.ring
            or sender in groups.reassembly.current
            or not take_next(core, sender, datagram, now)
        ):
            return False
        self._last = known
        self._count(1, now, 1)
        self._cpg.receive_known(sender, known.head, datagram[known.body_at :])
        return True

    def next_template(self) -> DatagramTemplate | None:
        """Return the cached headers that the next datagram is expected to have; None if the fast path is unavailable.

        The caller may deliver datagrams with these headers directly to local clients. After doing so, the caller must
        call `record_delivered` before giving the node any other input.
        """
        known = self._last
        if (
            known is None
            or not self._is_valid(known)
            or known.sender in self._groups.reassembly.current
            or self._context.stale_joins
            or not fast_path_capacity(self._ring.core)
        ):
            return None
        return known

    def _is_valid(self, known: DatagramTemplate) -> bool:
        """Return whether the cached template `known` is still usable. A new ring or nodelist makes it stale."""
        return self._gate.node_of is known.node_of and self._ring.core.membership.ring is known.ring

    def record_delivered(self, known: DatagramTemplate, datagrams: list[bytes], now: float) -> None:
        """Update the ring state and the counters after the caller has delivered datagrams directly to local clients.

        The datagrams must be next in sequence, and must have the cached headers given in `known`. The caller may
        deliver at most `fast_path_capacity` datagrams.
        """
        core = self._ring.core
        for datagram in datagrams:
            if not take_next(core, known.sender, datagram, now):
                raise AssertionError(
                    f"internal error: a message from node {known.sender} was delivered to clients directly "
                    "(fast path), but it is not next in the ring's sequence"
                )
        self._count(len(datagrams), now, sum([known.messages_in(datagram) for datagram in datagrams]))

    def _count(self, packets: int, now: float, messages: int) -> None:
        self._context.now = now
        self._groups.stats.packets_delivered += packets
        self._groups.stats.messages_delivered += messages
        self._traffic.received(_CPG, _MCAST, messages)

    def is_expected(self, datagram: bytes, source: Sender) -> bool:
        """Return whether a datagram's sender and headers match the most recently used entry of the header cache."""
        known = self._last
        return known is not None and known.source == source and known.is_like(datagram)

    def learn(self, datagram: bytes, source: Sender) -> None:
        """Cache the headers of a received datagram, so that later datagrams with the same headers need no parsing."""
        # Only unfragmented process group messages qualify, and only once the same size has occurred twice in a row.
        known = self._templates.get(source)
        if known is not None and known.is_like(datagram) and self._is_valid(known):
            self._last = known
            return
        length, self._last_length = self._last_length, datagram[_LENGTHS_AT:_MESSAGES_AT]
        if length != self._last_length:
            return
        core, node_of = self._ring.core, self._gate.node_of
        sender, bodies = node_of(source), whole_bodies(datagram[MCAST_HEADER_SIZE:], _HEADER)
        if sender is None or bodies is None:
            return
        head = self._cpg.head_of(sender, bodies[0])
        if head is None:
            return
        if len(self._templates) >= PROCESSOR_COUNT_MAX:
            self._templates.clear()
        if len(bodies) > 1:
            datagram = datagram[:MCAST_HEADER_SIZE] + encode_group_packet(0, 0, [_HEADER + bodies[0]])
        self._templates[source] = DatagramTemplate(
            datagram, len(datagram) - head.size, source, sender, core.membership.ring, head, node_of
        )
