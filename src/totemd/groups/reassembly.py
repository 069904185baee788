"""Reassembles messages from received fragments, like corosync's totempg (protocol/, chapter "Groups").

A sender's packets arrive in order, so one buffer per sender is normally enough. But a membership change can interrupt a
message, and the sender then sends its service synchronization messages before the remaining fragments. Those messages
therefore get a second set of buffers, which is in use while `transitional` is true.

A node that has just joined may have missed the start of a message. It drops the rest of that message. It still delivers
any whole messages that follow in the same packet, because the other members deliver them too.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from totemd.ids import NodeId
from totemd.limits import PROCESSOR_COUNT_MAX, REASSEMBLY_SIZE_MAX
from totemd.wire.groups import PART_OVERHEAD, continued_as, decode_group_packet

SHORT_BYTES: Final = 512
"""The size in bytes below which a received message fragment is merged with the next one during reassembly.

Keeping many tiny fragments as separate objects would waste memory.
"""


@dataclass(slots=True)
class ReassemblyStats:
    """Counters of the fragments and messages dropped while reassembling fragmented multicasts, by reason."""

    unknown_tails: int = 0
    """The number of fragments dropped because this node did not receive the start of their message."""
    unfinished: int = 0
    """The number of partly received messages that were dropped because their next fragment was missing."""
    too_long: int = 0
    """Messages dropped because they exceeded the size limit."""
    too_many_senders: int = 0
    """The number of fragmented messages dropped because too many senders already had a message in reassembly."""


class _Unfinished:
    """A message whose fragments are still arriving. `number` is the fragment number expected in the next packet."""

    __slots__ = ("number", "pieces", "size")

    def __init__(self, number: int, piece: bytes) -> None:
        self.number = number
        self.pieces = [piece]
        """The fragments received so far. They are joined only when the message is complete, to avoid repeated
        copying.
        """
        self.size = len(piece)

    def add(self, piece: bytes) -> None:
        if len(self.pieces[-1]) < SHORT_BYTES:
            self.pieces[-1] += piece
        else:
            self.pieces.append(piece)
        self.size += len(piece)


type _Set = dict[NodeId, _Unfinished]


class Reassembly:
    """The buffers in which each sender's fragmented messages are reassembled."""

    # There are two sets of buffers, because synchronization messages can interrupt a fragmented message. The
    # transitional set is used at startup and during service synchronization, and the regular set otherwise.

    def __init__(self) -> None:
        self.stats = ReassemblyStats()
        self._regular: _Set = {}
        self._transitional: _Set = {}
        self.current = self._transitional
        """The reassembly buffers now in use: each sender's partly received message. Callers must not modify them."""

    @property
    def transitional(self) -> bool:
        """Whether incoming fragments go to the separate buffers used while services synchronize after a ring change.

        The regular buffers meanwhile keep the partly received messages that the change interrupted.
        """
        return self.current is self._transitional

    def switch(self, *, transitional: bool) -> None:
        """Select the reassembly buffers to use: those for service synchronization (`transitional`) or the regular ones.

        Partly received messages in the other set are kept until it is selected again.
        """
        self.current = self._transitional if transitional else self._regular

    def forget(self, nodes: Iterable[NodeId]) -> None:
        """Drop the partly received messages of nodes that have left the ring."""
        # A node that returns resends its message from the first fragment.
        for node in nodes:
            self._regular.pop(node, None)
            self._transitional.pop(node, None)

    @property
    def unfinished_bytes(self) -> int:
        """The total size of all partial messages."""
        return sum(one.size for part in (self._regular, self._transitional) for one in part.values())

    def take_middle(self, sender: NodeId, payload: bytes) -> bool:
        """Try the fast path for a packet from the middle of a long, fragmented message.

        If `payload` holds only the next middle fragment expected from `sender`, store the fragment and return True.
        Otherwise change nothing and return False. The caller must then pass the packet to `receive`.
        """
        waiting = self.current.get(sender)
        if waiting is None:
            return False
        fragmented = continued_as(payload, waiting.number)
        if not fragmented or waiting.size + len(payload) - PART_OVERHEAD > REASSEMBLY_SIZE_MAX:
            return False
        waiting.add(payload[PART_OVERHEAD:])
        waiting.number = fragmented
        return True

    def receive(self, sender: NodeId, payload: bytes) -> list[bytes]:
        """Return the messages that this packet completes, in order.

        Raise BadPacket, without changing anything, if the packet is malformed.
        """
        packet = decode_group_packet(payload)
        current = self.current
        fragmented, continuation, pieces = packet.fragmented, packet.continuation, packet.pieces
        if not (fragmented or continuation or current):
            return pieces
        waiting = current.pop(sender, None)
        if waiting is not None and waiting.number != continuation:
            self.stats.unfinished += 1
            waiting = None
        if continuation:
            if waiting is None:
                self.stats.unknown_tails += 1
                del pieces[0]
            elif waiting.size + len(pieces[0]) > REASSEMBLY_SIZE_MAX:
                self.stats.too_long += 1
                del pieces[0]
            elif fragmented and len(pieces) == 1:
                waiting.add(pieces[0])
                waiting.number = fragmented
                current[sender] = waiting
                return []
            else:
                waiting.add(pieces[0])
                pieces[0] = b"".join(waiting.pieces)
        if fragmented and pieces:
            self._begin(current, sender, _Unfinished(fragmented, pieces.pop()))
        return pieces

    def _begin(self, current: _Set, sender: NodeId, message: _Unfinished) -> None:
        if len(current) >= PROCESSOR_COUNT_MAX:
            self.stats.too_many_senders += 1
        else:
            current[sender] = message
