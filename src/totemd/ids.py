"""Identifiers that every layer shares: node ids and ring ids (protocol/, chapter "Packets")."""

from typing import TypeAlias

from totemd.record import record

NodeId: TypeAlias = int
"""A node's 32-bit id. 0 means no node (or the quorum device in votequorum)."""


@record
class RingId:
    """The id of a ring configuration: the representative that proposed it, and its 64-bit sequence number."""

    rep: NodeId
    seq: int

    def __str__(self) -> str:
        """Format the id as corosync 3.1's tools do, with both numbers in hexadecimal."""
        return f"{self.rep:x}.{self.seq:x}"


NO_RING = RingId(0, 0)
"""A ring id that matches no real ring, because sequence numbers start at 1."""
