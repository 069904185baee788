"""Batch delivery of cpg messages, the fast path for small messages.

A batch (called a run) consists of the messages in one packet that go from one node to one group. Local clients get the
whole batch at once.
"""

from collections.abc import Callable

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.services.cpg.events import CpgDelivered
from totemd.wire.cpg import MCAST_OVERHEAD, is_mcast, read_mcast_head


class McastHead:
    """The decoded header of a cpg client's multicast message."""

    __slots__ = ("group", "pid", "size")

    def __init__(self, group: bytes, pid: int, size: int) -> None:
        self.group = group
        self.pid = pid
        self.size = size
        """The payload size in bytes."""


def read_head(message: bytes) -> McastHead | None:
    """Decode the header of a cpg message. Return None unless it is a valid, unfragmented client multicast."""
    if not is_mcast(message):
        return None
    try:
        group, pid, size = read_mcast_head(message)
    except BadPacket:
        return None
    return McastHead(group, pid, size) if len(message) == MCAST_OVERHEAD + size else None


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
type TakeRun = Callable[[CpgRun], None]
"""The type of `push_run`, an optional method with which a cpg listener takes a whole batch ("run") of messages.

The method must not call back into the cpg service.
"""
