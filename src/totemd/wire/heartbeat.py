"""The failure detector's packets (protocol/, chapter "Failure detection"); `packets` adds their header."""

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
"""The sender asks receivers to send heartbeats too."""
URGENT: Final = 2
"""Heartbeat flag: the sender's quorum lease is about to expire, so receivers should reply immediately."""
OPERATIONAL: Final = 4
"""Heartbeat flag: the sender is in an installed ring, and is not forming a new one."""
STALLED: Final = 8
"""The sender's ring makes no progress."""
SHORTENS: Final = 16
"""Heartbeat flag: a planned pause has ended early, so the sender cuts its extended quorum leases back to the normal
duration.
"""
RENOUNCES: Final = 32
"""Heartbeat flag: the sender no longer relies on any quorum lease from this ring, because it was removed from the
nodelist."""

# Flags of a report about a peer
PROBING: Final = 1
"""The sender sends probes to the peer, and wants probes from it."""
PROBED: Final = 2
"""Flag in a report on a peer: the sender receives both small and full-size test packets from that peer."""
OBJECTS: Final = 4
"""Flag in a report on a peer: the sender itself wants that peer to stay out of the ring for now. The other members of
the sender's ring read this flag."""
WAITING: Final = 8
"""Flag in a report on a peer: that peer is quarantined, and must still wait before it may try to rejoin."""
GONE: Final = 16
"""Flag in a report on a peer: the sender has received that peer's leave, or the last will sent after its crash."""
HOST_ANSWERS: Final = 32
"""The peer's daemon is silent while its host answers."""
REFUSES: Final = 64
"""Flag in a report on a peer: the sender or another member of its ring wants that peer to stay out. The peer reads this
flag."""


class Condition(IntEnum):
    """The state of the path from a peer to the reporting node."""

    UNKNOWN = 0
    """The path is not being measured."""
    GOOD = 1
    SILENT = 2
    """No packets from the peer arrive at the reporting node."""
    DEAF = 3
    """Packets arrive, but the peer does not answer: the fault is in the other direction."""
    NO_UNICAST = 4
    NO_LARGE = 5
    LOSSY = 6
    SLOW = 7


class PeerReport(NamedTuple):
    """A heartbeat's report on the sender's link from one peer.

    It is a tuple for speed: 32 nodes decode 30 000 reports per round of heartbeats.
    """

    nodeid: NodeId
    echo: int
    """The number of the newest heartbeat received from the peer, or 0."""
    held_ms: int
    """Milliseconds since the sender received the peer's newest heartbeat, whose number is in `echo`."""
    grant_ms: int
    """The duration of the quorum lease granted to the peer, or 0 for none. It counts from when the peer sent the
    heartbeat whose number is in `echo`."""
    probes: int
    """The number of the last probe that was sent to the peer."""
    round_trip_ms: int
    loss_percent: int
    condition: int
    flags: int


@record
class Heartbeat:
    """A packet that renews quorum leases and reports on links. It is sent while a ring is stalled, or while an
    excluded node's links are tested.
    """

    sender: NodeId
    flags: int
    ring: RingId
    """The last ring that the sender has installed."""
    number: int
    reports: tuple[PeerReport, ...]


@record
class Probe:
    """A unicast that tests a path. Those with even numbers are padded to the size of a full packet."""

    sender: NodeId
    number: int
    padding: int


_HEAD: Final = Struct("<IQIH")
_REPORT: Final = Struct("<IIHIHHBBB")
_PROBE: Final = Struct("<H")

HEAD_SIZE: Final = _HEAD.size
REPORT_SIZE: Final = _REPORT.size
PROBE_SIZE: Final = _PROBE.size


def pack_heartbeat(heartbeat: Heartbeat) -> bytes:
    """Encode the body of a heartbeat, which follows the packet header."""
    head = _HEAD.pack(heartbeat.ring.rep, heartbeat.ring.seq, heartbeat.number, len(heartbeat.reports))
    return head + b"".join([_REPORT.pack(*report) for report in heartbeat.reports])


def unpack_heartbeat(sender: NodeId, flags: int, body: bytes) -> Heartbeat:
    """Decode the body of a heartbeat. Raise BadPacket if it is malformed."""
    if len(body) < _HEAD.size:
        raise BadPacket("heartbeat truncated", f"body of {len(body)} bytes, expected at least {_HEAD.size}")
    rep, seq, number, count = _HEAD.unpack_from(body)
    end = _HEAD.size + count * _REPORT.size
    if count > PROCESSOR_COUNT_MAX or len(body) < end:
        raise BadPacket("heartbeat truncated", f"{count} reports in {len(body)} bytes")
    reports = map(tuple.__new__, repeat(PeerReport), _REPORT.iter_unpack(body[_HEAD.size : end]))
    return Heartbeat(sender, flags, RingId(rep, seq), number, tuple(reports))


def pack_probe(probe: Probe) -> bytes:
    """Encode the body of a probe. The padding is incompressible, so that knet sends it at full size."""
    return _PROBE.pack(probe.number) + _incompressible(probe.padding)


def unpack_probe(sender: NodeId, body: bytes) -> Probe:
    """Decode the body of a probe. Raise BadPacket if it is truncated."""
    if len(body) < _PROBE.size:
        raise BadPacket("probe truncated", f"body of {len(body)} bytes, expected at least {_PROBE.size}")
    return Probe(sender, _PROBE.unpack_from(body)[0], len(body) - _PROBE.size)


@lru_cache(maxsize=4)
def _incompressible(size: int) -> bytes:
    """Return the output of a linear congruential generator. hashlib would load OpenSSL into every daemon."""
    state, padding = 1, bytearray()
    for _ in range(size):
        state = (state * 1664525 + 1013904223) & 0xFFFFFFFF
        padding.append(state >> 24)
    return bytes(padding)
