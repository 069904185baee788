"""The IO requests (send, store, log) that the ring protocol emits, and that its caller must perform strictly in order.

Safety depends on the order: a ring number must be on disk before a packet that uses it is sent (protocol/, chapter
"Membership").
"""

from totemd.ids import NodeId
from totemd.record import record


@record
class Broadcast:
    """A request to send `data` to all other nodes: one multicast, or one unicast to each other nodelist entry."""

    data: bytes


@record
class Unicast:
    """A request to send `data` (such as a token) to one other node."""

    nodeid: NodeId
    data: bytes


@record
class PersistRingSeq:
    """A request from the ring protocol to its caller to write ring sequence number `seq` to disk.

    Later requests, such as to send packets, must wait for the write. The exception is a write with `ahead` set, which
    only reserves numbers for future rings.

    A caller that writes asynchronously must:

    1. Return True from the callback that received this request.
    2. Finish the write, and then carry out any requests that had to wait.
    3. Call `Ring.effects_performed`.
    """

    seq: int
    ahead: bool = False


@record
class LastWill:
    """A request to set the packet that a helper process sends to all nodes if this daemon dies.

    `data` replaces any earlier packet, and empty `data` cancels it. With `repeat`, the helper may send the packet more
    than once. The nodes in `copies` get it by unicast too, in case multicast has failed.
    """

    data: bytes
    repeat: bool
    copies: tuple[NodeId, ...] = ()


@record
class ProbeHosts:
    """A request to ping `nodes` by ICMP, which tells a dead host from an unresponsive daemon.

    Report replies to `Ring.machine_answered`. If `data` is not empty, also send it to each node's Totem UDP port, to
    learn whether a daemon is listening.
    """

    nodes: tuple[NodeId, ...]
    data: bytes = b""


@record
class Log:
    """A log line. `level` is the name of a syslog priority."""

    level: str
    subsystem: str
    text: str


type RingEffect = Broadcast | Unicast | PersistRingSeq | LastWill | ProbeHosts | Log
