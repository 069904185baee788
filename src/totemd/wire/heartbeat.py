"""Encoding of the failure detector's heartbeats and link test packets, without the common packet header (protocol/,
chapter "Failure detection").
"""

from enum import IntEnum
from functools import lru_cache
from itertools import repeat
from struct import Struct
from typing import Final, NamedTuple

from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.record import record

# Flags of a heartbeat
ASKS: Final = 1
"""Heartbeat flag: the sender asks the receivers to send heartbeats too."""
URGENT: Final = 2
"""Heartbeat flag that asks for an immediate reply, because the sender is about to lose quorum.

The sender may count each member's vote only for a limited time, which that member's reply extends.
"""
OPERATIONAL: Final = 4
"""Heartbeat flag: the sender is in an installed ring, and is not forming a new one."""
STALLED: Final = 8
"""Heartbeat flag: the sender's ring has stopped making progress."""
SHORTENS: Final = 16
"""Heartbeat flag: a member's planned pause (`totemctl node pause`) has ended early.

A node may count a peer's vote only for a limited time (a lease), which was extended to cover the pause. The sender
promises to stop using its extended leases within one normal lease duration.
"""
RENOUNCES: Final = 32
"""Heartbeat flag: the sender was removed from the nodelist, and no longer counts the receivers' votes towards quorum.

The receivers can therefore use their votes in a ring without the sender at once.
"""
LATE: Final = 64
"""Heartbeat flag: the sender is short of CPU time, and asks the receivers to back off with it."""
SPARING: Final = 128
"""Heartbeat flag: the sender is short of CPU time and has no quorum to keep, so its heartbeats are rare."""

# Flags of a report about a peer
PROBING: Final = 1
"""`PeerReport` flag: the sender is sending test packets to this peer, and asks it to do the same in return."""
PROBED: Final = 2
"""`PeerReport` flag: this peer's test packets, both small and MTU-sized, are reaching the sender."""
OBJECTS: Final = 4
"""`PeerReport` flag: the sender itself objects to letting this peer back into the ring.

The other members of the sender's ring read this flag.
"""
WAITING: Final = 8
"""`PeerReport` flag: this peer was dropped from the ring for network faults, and its back-off delay is still
running.
"""
GONE: Final = 16
"""Flag in a heartbeat's report on a peer: the sender has been notified that the peer shut down or crashed."""
HOST_ANSWERS: Final = 32
"""Flag in a heartbeat's report on a peer: the peer's daemon does not respond, but its host answers pings."""
REFUSES: Final = 64
"""`PeerReport` flag that tells a quarantined peer that it may not rejoin the sender's ring yet.

The objection may come from the sender or from any other member of that ring.
"""


class Condition(IntEnum):
    """A node's assessment of its network path from a peer, such as good, lossy or slow, as sent in heartbeats."""

    UNKNOWN = 0
    """The path is not being measured."""
    GOOD = 1
    SILENT = 2
    """No packets from the peer arrive at the reporting node."""
    DEAF = 3
    """The peer seems unable to hear the reporting node, although packets arrive in the other direction."""
    NO_UNICAST = 4
    NO_LARGE = 5
    LOSSY = 6
    SLOW = 7


class PeerReport(NamedTuple):
    """The part of a heartbeat that describes how well the sender receives packets from one peer."""

    # A named tuple for speed: a 32-node cluster decodes 30 000 of these per heartbeat interval.

    nodeid: NodeId
    echo: int
    """The number of the newest heartbeat received from the peer, or 0."""
    held_ms: int
    """Milliseconds between receiving the peer's newest heartbeat and sending this report."""
    grant_ms: int
    """For how many milliseconds the sender of this report lets the peer count its vote towards quorum; 0 grants
    nothing.

    The time runs from when the peer sent the heartbeat that this report acknowledges (field `echo`).
    """
    probes: int
    """The number of the last `Probe` sent to the peer. It lets the peer notice that probes were lost."""
    round_trip_ms: int
    loss_percent: int
    condition: int
    flags: int


@record
class Heartbeat:
    """A packet that shows that the sender is alive, and reports the quality of its link from each peer.

    Nodes send heartbeats while the token is stalled. They also send them to test the network of an excluded node before
    it rejoins.

    Unlike corosync, totemd counts a member's vote only for a limited time (the quorum lease). A heartbeat can renew
    that lease.
    """

    sender: NodeId
    flags: int
    ring: RingId
    """The last ring that the sender has installed."""
    number: int
    reports: tuple[PeerReport, ...]
    inbound_kbit: int = 0
    """The speed at which the sender receives, in kbit/s; 0 unless it has measured a slow link."""


@record
class Probe:
    """A unicast packet that tests the network path to a peer.

    Probes alternate between small and full size, so that MTU problems are detected.
    """

    sender: NodeId
    number: int
    padding: int


_HEAD: Final = Struct("<IQIH")
_REPORT: Final = Struct("<IIHIHHBBB")
_PROBE: Final = Struct("<H")
_SPEED: Final = Struct("<H")

HEAD_SIZE: Final = _HEAD.size
REPORT_SIZE: Final = _REPORT.size
SPEED_SIZE: Final = _SPEED.size
PROBE_SIZE: Final = _PROBE.size


def pack_heartbeat(heartbeat: Heartbeat) -> bytes:
    """Encode the body of a heartbeat, which follows the packet header."""
    head = _HEAD.pack(heartbeat.ring.rep, heartbeat.ring.seq, heartbeat.number, len(heartbeat.reports))
    tail = _SPEED.pack(heartbeat.inbound_kbit) if heartbeat.inbound_kbit else b""
    return head + b"".join([_REPORT.pack(*report) for report in heartbeat.reports]) + tail


def unpack_heartbeat(sender: NodeId, flags: int, body: bytes) -> Heartbeat:
    """Decode the body of a heartbeat. Raise BadPacket if it is malformed."""
    if len(body) < _HEAD.size:
        raise BadPacket(
            "heartbeat truncated", f"the heartbeat's body has {len(body)} bytes, expected at least {_HEAD.size}"
        )
    rep, seq, number, count = _HEAD.unpack_from(body)
    end = _HEAD.size + count * _REPORT.size
    if count > PROCESSOR_COUNT_MAX or len(body) < end:
        raise BadPacket(
            "heartbeat truncated", f"the heartbeat's body of {len(body)} bytes declares too many link reports ({count})"
        )
    reports = map(tuple.__new__, repeat(PeerReport), _REPORT.iter_unpack(body[_HEAD.size : end]))
    inbound_kbit = _SPEED.unpack_from(body, end)[0] if len(body) >= end + _SPEED.size else 0
    return Heartbeat(sender, flags, RingId(rep, seq), number, tuple(reports), inbound_kbit)


def pack_probe(probe: Probe) -> bytes:
    """Encode the body of a link test packet. The padding is incompressible, so that knet sends it at full size."""
    return _PROBE.pack(probe.number) + incompressible(probe.padding)


def unpack_probe(sender: NodeId, body: bytes) -> Probe:
    """Decode the body of a link test packet. Raise BadPacket if it is truncated."""
    if len(body) < _PROBE.size:
        raise BadPacket(
            "probe truncated", f"a link test packet has a body of {len(body)} bytes, expected at least {_PROBE.size}"
        )
    return Probe(sender, _PROBE.unpack_from(body)[0], len(body) - _PROBE.size)


@lru_cache(maxsize=4)
def incompressible(size: int) -> bytes:
    """Return `size` pseudo-random bytes, as padding that cannot be compressed."""
    # hashlib is avoided because importing it loads OpenSSL.
    state, padding = 1, bytearray()
    for _ in range(size):
        state = (state * 1664525 + 1013904223) & 0xFFFFFFFF
        padding.append(state >> 24)
    return bytes(padding)
