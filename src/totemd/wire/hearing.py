"""Encodes the list of members from which a node receives packets (protocol/, "Partial connectivity").

The list is appended to merge detect packets. Older totemd versions also append a reachability table to join messages.
This version ignores that table.
"""

from collections.abc import Collection
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId

ROLL: Final = 2
"""Flag in a merge detect packet: the appended node list names the members that the sender receives packets from.

A list without this flag comes from an older totemd release, and is ignored.
"""

COUNT_MAX: Final = 255


def table_size(nodes: int) -> int:
    """Return the size in bytes of the reachability table that older totemd releases append to join packets.

    The table says which nodes receive packets from each other. `nodes` is the number of nodes in it.
    """
    return 1 + nodes * (2 + (nodes + 7) // 8)


def heard_size(data: bytes) -> int:
    """Return how many bytes at the start of `data` belong to a node list written by `encode_heard`."""
    return 2 + 4 * data[1] if len(data) > 1 else len(data)


def encode_heard(flags: int, nodes: Collection[NodeId]) -> bytes:
    """Encode the list of nodes from which this node receives packets. Only the 255 lowest ids are included."""
    some = sorted(nodes)[:COUNT_MAX]
    return Struct(f"<BB{len(some)}I").pack(flags, len(some), *some)


def decode_heard(data: bytes) -> tuple[int, tuple[NodeId, ...]]:
    """Return (flags, node ids) from the list of reachable nodes that totemd appends to a merge detect packet.

    Raise BadPacket if the length of `data` does not match the list's node count.
    """
    if len(data) < 2 or len(data) != heard_size(data):
        raise BadPacket(
            "heard nodes truncated",
            text=f"invalid merge detect message: its list of reachable nodes has {len(data)} bytes, "
            "which does not match the list's node count",
        )
    flags, _, *nodes = Struct(f"<BB{data[1]}I").unpack(data)
    return flags, tuple(nodes)
