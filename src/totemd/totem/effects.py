"""The IO requests (send, store, log) that the ring protocol emits, and that its caller must perform strictly in order.

Safety depends on the order: a ring number must be on disk before a packet that uses it is sent (protocol/, chapter
"Membership").
"""

from typing import TypeAlias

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
    """A request to write ring sequence number `seq` to disk.

    Later IO requests must wait for the write, unless `ahead` is set.

    The `emit` callback may defer the write by returning True. In that case, call `Ring.effects_performed` after
    performing the write and the requests queued behind it.
    """

    seq: int
    ahead: bool = False


@record
class LastWill:
    """A request to set the crash notice: the packet that a helper process sends to all nodes if this daemon dies.

    It replaces the previous notice. Empty `data` means send nothing. `repeat` allows sending it more than once.
    """

    data: bytes
    repeat: bool


@record
class ProbeHosts:
    """A request to probe the hosts of these nodes by ICMP, independently of their daemons.

    Replies are reported to `Ring.machine_answered`. If `data` holds a packet, also send it to the ring's UDP port, to
    learn whether a daemon is listening there.
    """

    nodes: tuple[NodeId, ...]
    data: bytes = b""


@record
class Log:
    """A log line. `level` is the name of a syslog priority."""

    level: str
    subsystem: str
    text: str


RingEffect: TypeAlias = Broadcast | Unicast | PersistRingSeq | LastWill | ProbeHosts | Log
