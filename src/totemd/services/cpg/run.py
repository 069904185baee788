"""Batch delivery of cpg messages, the fast path for small messages.

A batch (called a run) consists of the messages in one packet that go from one node to one group. Local clients get the
whole batch at once. Decoded headers are cached, because equally sized messages from one process have the same header.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.services.cpg.events import CpgDelivered
from totemd.wire.cpg import MCAST_OVERHEAD, is_mcast, read_mcast_head

HEADS_MAX: Final = 1024
"""Maximum number of cached cpg message headers. Each combination of sending process and message size needs one."""


class McastHead:
    """The decoded header of a cpg client's multicast message."""

    __slots__ = ("encoded", "group", "mapped", "pid", "size")

    def __init__(self, group: bytes, pid: int, size: int) -> None:
        self.group = group
        self.pid = pid
        self.size = size
        """The payload size in bytes."""
        self.encoded = b""
        """The cached encoding of this cpg message header for libcpg clients."""
        self.mapped = b""
        """The cached encoding of this header for clients of totemd's native socket. `encoded` is the one for libcpg."""


class McastHeads:
    """A cache of decoded cpg message headers, keyed by the sending node and the header's bytes."""

    def __init__(self) -> None:
        self._heads: dict[tuple[NodeId, bytes], McastHead] = {}
        self._last: McastHead | None = None
        self._last_sender: NodeId = 0
        self._last_bytes = b""

    def read(self, sender: NodeId, bodies: list[bytes]) -> list[McastHead] | None:
        """Decode the headers of a batch of cpg messages.

        Return None if any message is not a valid, unfragmented client multicast.
        """
        head, head_bytes = self._last, self._last_bytes
        if sender != self._last_sender:
            head = None
        heads = []
        for body in bodies:
            if head is None or not body.startswith(head_bytes):
                head_bytes = body[:MCAST_OVERHEAD]
                head = self._heads.get((sender, head_bytes)) or self._learn(sender, head_bytes)
                if head is None:
                    return None
                self._last, self._last_sender, self._last_bytes = head, sender, head_bytes
            if len(body) - MCAST_OVERHEAD != head.size:
                return None
            heads.append(head)
        return heads

    def _learn(self, sender: NodeId, head_bytes: bytes) -> McastHead | None:
        if not is_mcast(head_bytes):
            return None
        try:
            head = McastHead(*read_mcast_head(head_bytes))
        except BadPacket:
            return None
        if len(self._heads) >= HEADS_MAX:
            self._heads.clear()
        self._heads[sender, head_bytes] = head
        return head


class CpgRun:
    """A batch of consecutive cpg messages from one node to one group, received together."""

    __slots__ = ("_data", "bodies", "encoded", "heads", "nodeid")

    def __init__(self, nodeid: NodeId, heads: list[McastHead], bodies: list[bytes]) -> None:
        """Create a non-empty batch of messages from node `nodeid`.

        `bodies` are the raw cpg messages, headers included. `heads[i]` is the decoded header of `bodies[i]`.
        """
        self.nodeid = nodeid
        self.heads = heads
        self.bodies = bodies
        self.encoded: list[bytes] = []
        """The batch of messages as encoded for libcpg clients, cached so that all of them share it."""
        self._data: list[bytes] = []

    def data(self) -> list[bytes]:
        """Return the payload of each message in the batch. The list is cached, so all callers get the same objects."""
        if not self._data:
            self._data = [body[MCAST_OVERHEAD:] for body in self.bodies]
        return self._data

    def events(self) -> list[CpgDelivered]:
        """Return one delivery event for each cpg message in this batch."""
        return [
            CpgDelivered(head.group, self.nodeid, head.pid, data)
            for head, data in zip(self.heads, self.data(), strict=True)
        ]


# A listener without this method gets the messages one at a time.
TakeRun: TypeAlias = Callable[[CpgRun], None]
"""The type of `push_run`, an optional method with which a cpg listener takes a whole batch ("run") of messages.

The method must not call back into the cpg service.
"""
