"""The marks that tell a unicast from a multicast, and the request for copies (protocol/, "Partial connectivity").

Both use the header's `target_nodeid`, which corosync ignores on udp.
"""

from enum import IntEnum
from struct import Struct
from typing import Final

from totemd.ids import NO_RING, NodeId
from totemd.record import record
from totemd.wire.packets import HoldCancel, PacketType, encode_hold_cancel

_MARK: Final = Struct("<I")
_MARK_AT: Final = 9

COPY: Final = 0x0D12C001
"""Marks the unicast copy of a packet that was also multicast."""
UNICAST_ONLY: Final = 0x0D12C002
"""Marks a packet that is usually multicast, but was not this time."""
_REQUEST: Final = 0x0D12C010
_RECIPROCAL: Final = 4

MARKED_TYPES: Final = frozenset(
    {PacketType.JOIN, PacketType.MERGE_DETECT, PacketType.HOLD_CANCEL, PacketType.HEARTBEAT, PacketType.BEAT}
)
"""The types of the broadcasts other than messages."""


class Wanted(IntEnum):
    """The broadcasts of which a node wants copies."""

    NOTHING = 0
    CONTROL = 1
    """A few joins, heartbeats or merge detects, to tell lost multicast from a silent sender."""
    EVERYTHING = 2
    BROKEN = 3
    """Everything, and multicast has been lost for long enough to warn."""


@record
class CopyRequest:
    """A node's request for unicast copies of the receiver's broadcasts."""

    wanted: Wanted
    reciprocal: bool
    """Whether the sender already sends copies to the receiver, which therefore need not ask."""


def marked(packet: bytes, mark: int) -> bytes:
    """Return an encoded packet with `mark` in its header."""
    return packet[:_MARK_AT] + _MARK.pack(mark) + packet[_MARK_AT + _MARK.size :]


def mark_of(packet: bytes) -> int:
    """Return the mark of a valid packet. Other values than this module's mean that it was multicast."""
    return int(_MARK.unpack_from(packet, _MARK_AT)[0])


def encode_request(sender: NodeId, request: CopyRequest) -> bytes:
    """Encode a request as a hold cancel for no ring, which a node without this extension ignores silently."""
    mark = _REQUEST | request.wanted | (_RECIPROCAL if request.reciprocal else 0)
    return marked(encode_hold_cancel(HoldCancel(sender, NO_RING)), mark)


def decode_request(hold_cancel: bytes) -> CopyRequest | None:
    """Return the request in a valid hold cancel packet, or None if it is an ordinary one."""
    bits = mark_of(hold_cancel) ^ _REQUEST
    return CopyRequest(Wanted(bits & ~_RECIPROCAL), bool(bits & _RECIPROCAL)) if bits < 2 * _RECIPROCAL else None
