"""Encodes the list of members from which a node receives packets (protocol/, "Partial connectivity").

The list is appended to merge detect packets.
"""

from collections.abc import Collection
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId

# Release 0.6 reads this; it goes with the next release.
_FLAGS: Final = 2

COUNT_MAX: Final = 255


def heard_size(data: bytes) -> int:
    """Return how many bytes at the start of `data` belong to a node list written by `encode_heard`."""
    return 2 + 4 * data[1] if len(data) > 1 else len(data)


def encode_heard(nodes: Collection[NodeId]) -> bytes:
    """Encode the list of nodes from which this node receives packets. Only the 255 lowest ids are included."""
    some = sorted(nodes)[:COUNT_MAX]
    return Struct(f"<BB{len(some)}I").pack(_FLAGS, len(some), *some)


def decode_heard(data: bytes) -> tuple[NodeId, ...]:
    """Return the node ids from the list of reachable nodes that totemd appends to a merge detect packet.

    Raise BadPacket if the length of `data` does not match the list's node count.
    """
    if len(data) < 2 or len(data) != heard_size(data):
        raise BadPacket(
            "heard nodes truncated",
            text=f"invalid merge detect message: its list of reachable nodes has {len(data)} bytes, "
            "which does not match the list's node count",
        )
    return Struct(f"<2x{data[1]}I").unpack(data)
