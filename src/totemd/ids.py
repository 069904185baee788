"""Identifiers that every layer shares: node ids and ring ids (protocol/, chapter "Packets"), and a few fixed names."""

from typing import Final, TypeAlias

from totemd.record import record

NodeId: TypeAlias = int
"""A node's 32-bit id. 0 means no node (or the quorum device in votequorum)."""

WEB_USER: Final = "totemd-web"
"""The user that runs this node's web UI."""

# Must not change: released versions of totemd-files look for it, and refuse to use /private if they find it.
HASH_ONLY_SUFFIX: Final = " alone"
"""The suffix that marks a ring as authenticated but not encrypted in status output, as in "sha256 alone"."""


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
