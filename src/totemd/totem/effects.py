"""The effects that the ring asks its driver to perform, strictly in order.

Safety depends on the order: if a ring number is not on disk yet, `PersistRingSeq` precedes the packet that uses the
number (protocol/, chapter "Membership").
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
    """A request to replace the ring sequence number on disk with `seq`.

    With `ahead`, the write may happen in the background; otherwise it must complete before any later effect is
    performed. If `emit` cannot complete the write immediately, it returns True, and the driver calls
    `effects_performed` when this effect and all later ones are done.
    """

    seq: int
    ahead: bool = False


@record
class LastWill:
    """The packet to send to all other nodes when this daemon's process exits.

    It replaces any earlier last will. Empty `data` means send nothing. `repeat` allows sending it more than once.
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
