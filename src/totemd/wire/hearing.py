"""Encoding of reachability data: which members a node receives packets from (protocol/, "Partial connectivity").

The list is appended to merge detect packets. Older totemd versions also append a table to joins, which is skipped.
"""

from collections.abc import Collection
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId

ROLL: Final = 2
"""Flag that marks the node list in a merge detect packet as the members from which the sender receives packets.

Lists without this flag come from older totemd versions, and are ignored.
"""

COUNT_MAX: Final = 255


def table_size(nodes: int) -> int:
    """Return the size in bytes of the reachability table that older totemd versions append to a join with `nodes`
    nodes.
    """
    return 1 + nodes * (2 + (nodes + 7) // 8)


def heard_size(data: bytes) -> int:
    """Return the size in bytes of the encoded list of reachable nodes at the start of `data`."""
    return 2 + 4 * data[1] if len(data) > 1 else len(data)


def encode_heard(flags: int, nodes: Collection[NodeId]) -> bytes:
    """Encode the list of nodes from which this node receives packets. Only the 255 lowest ids are included."""
    some = sorted(nodes)[:COUNT_MAX]
    return Struct(f"<BB{len(some)}I").pack(flags, len(some), *some)


def decode_heard(data: bytes) -> tuple[int, tuple[NodeId, ...]]:
    """Decode a node list appended to a merge detect into its flags and node ids. Raise BadPacket if it is
    incomplete."""
    if len(data) < 2 or len(data) != heard_size(data):
        raise BadPacket(
            "heard nodes truncated",
            text=f"invalid merge detect message: its list of reachable nodes has {len(data)} bytes, "
            "which does not match the list's node count",
        )
    flags, _, *nodes = Struct(f"<BB{data[1]}I").unpack(data)
    return flags, tuple(nodes)
