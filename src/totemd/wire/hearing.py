"""Who hears whom: what a node appends to joins and merge detects (protocol/, chapter "Partial connectivity").

The table of a join has a row for each node of its proc list, ascending. A row is a few bytes, which nodes hand on as
they are: nobody looks into them while all goes well.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.record import record

CHOSEN: Final = 1
"""The sender has chosen who is left out, by this table."""
CAREFUL: Final = 2
"""A token was lost: no ring is to be proposed before each node is known to hear the one before it."""
TOLD: Final = 4
"""The table is of the sender's ring and the receiver, and says why the two do not fit together."""
WAITS: Final = 8
"""A member that the sender has given up may not know of it yet: no ring is to be proposed."""

CALLS: Final = 1
"""After a merge detect: the other members are to show themselves as well, for somebody may hear them again."""
ROLL: Final = 2
"""After a merge detect: the nodes are the members that the sender hears, not nodes of other rings."""

COUNT_MAX: Final = 255
"""Greater numbers are written so."""


@record
class Row:
    """What is known of one node."""

    said: int
    """Join timeouts in which it has said a join since it began to gather; 0: nothing is known of it."""
    votes: int
    heard: frozenset[NodeId]
    """Whose joins it has heard since."""


def row_size(nodes: int) -> int:
    """Bytes of a row in a table of so many."""
    return 2 + (nodes + 7) // 8


def table_size(nodes: int) -> int:
    """Bytes of the table of so many nodes."""
    return 1 + nodes * row_size(nodes)


def encode_row(row: Row, nodes: Sequence[NodeId]) -> bytes:
    """A row of the table of `nodes`, which ascend."""
    bits = sum(1 << place for place, nodeid in enumerate(nodes) if nodeid in row.heard)
    head = bytes((min(row.said, COUNT_MAX), min(row.votes, COUNT_MAX)))
    return head + bits.to_bytes((len(nodes) + 7) // 8, "little")


def decode_row(data: bytes, nodes: Sequence[NodeId]) -> Row:
    """What `encode_row` has made."""
    bits = int.from_bytes(data[2:], "little")
    return Row(data[0], data[1], frozenset(nodeid for place, nodeid in enumerate(nodes) if bits >> place & 1))


def encode_table(flags: int, rows: Mapping[NodeId, bytes], nodes: Iterable[NodeId]) -> bytes:
    """A table; nodes without a row are unknown."""
    nodes = sorted(nodes)
    unknown = bytes(row_size(len(nodes)))
    return bytes((flags,)) + b"".join([rows.get(nodeid, unknown) for nodeid in nodes])


def decode_table(data: bytes, nodes: Iterable[NodeId]) -> dict[NodeId, bytes]:
    """The known rows of a table. BadPacket: it is not one of these nodes."""
    nodes = sorted(nodes)
    size = row_size(len(nodes))
    if len(data) != table_size(len(nodes)):
        raise BadPacket("hearing of another length", f"{len(data)} bytes for {len(nodes)} nodes")
    return {
        nodeid: data[at : at + size] for nodeid, at in zip(nodes, range(1, len(data), size), strict=True) if data[at]
    }


def heard_size(data: bytes) -> int:
    """How many bytes of `data`, which follows a merge detect's announcement, say whom its sender hears."""
    return 2 + 4 * data[1] if len(data) > 1 else len(data)


def encode_heard(flags: int, nodes: Collection[NodeId]) -> bytes:
    """Nodes of other rings that are heard; not more than COUNT_MAX of them."""
    some = sorted(nodes)[:COUNT_MAX]
    return Struct(f"<BB{len(some)}I").pack(flags, len(some), *some)


def decode_heard(data: bytes) -> tuple[int, tuple[NodeId, ...]]:
    """Flags and nodes. BadPacket: they are not complete."""
    if len(data) < 2 or len(data) != heard_size(data):
        raise BadPacket("heard nodes truncated", f"{len(data)} bytes")
    flags, _, *nodes = Struct(f"<BB{data[1]}I").unpack(data)
    return flags, tuple(nodes)
