"""Reachability data that is appended to merge detects and joins (protocol/, chapter "Partial connectivity").

A merge detect may list the members whose packets the sender receives. Older versions also append a reachability table
to their joins, which is skipped.
"""

from collections.abc import Collection
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId

ROLL: Final = 2
"""Flag of a node list appended to a merge detect: it lists the members whose packets the sender receives. Older
versions send other lists without this flag."""

COUNT_MAX: Final = 255


def table_size(nodes: int) -> int:
    """Return the size in bytes of the reachability table in a join that lists `nodes` nodes."""
    return 1 + nodes * (2 + (nodes + 7) // 8)


def heard_size(data: bytes) -> int:
    """Return the size of the node list at the start of `data`, which follows a merge detect's announcement."""
    return 2 + 4 * data[1] if len(data) > 1 else len(data)


def encode_heard(flags: int, nodes: Collection[NodeId]) -> bytes:
    """Encode a list of at most COUNT_MAX nodes."""
    some = sorted(nodes)[:COUNT_MAX]
    return Struct(f"<BB{len(some)}I").pack(flags, len(some), *some)


def decode_heard(data: bytes) -> tuple[int, tuple[NodeId, ...]]:
    """Decode a node list appended to a merge detect into its flags and node ids. Raise BadPacket if it is
    incomplete."""
    if len(data) < 2 or len(data) != heard_size(data):
        raise BadPacket("heard nodes truncated", f"{len(data)} bytes")
    flags, _, *nodes = Struct(f"<BB{data[1]}I").unpack(data)
    return flags, tuple(nodes)
