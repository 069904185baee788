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
"""Receivers are to send heartbeats too."""
URGENT: Final = 2
"""The sender's lease is about to expire: receivers are to answer at once."""
OPERATIONAL: Final = 4
"""The sender is not forming a ring."""
STALLED: Final = 8
"""The sender's ring makes no progress."""
SHORTENS: Final = 16
"""The sender counts on no earlier grant for longer than a lease from now: an announced pause was cut short."""
RENOUNCES: Final = 32
"""The sender counts on no grant of this ring any more: it was taken out of the nodelist."""

# Flags of a report about a peer
PROBING: Final = 1
"""The sender sends probes to the peer, and wants probes from it."""
PROBED: Final = 2
"""Small and full-size probes from the peer arrive."""
OBJECTS: Final = 4
"""The sender will not form a ring with the peer now. The sender's fellow members read this."""
WAITING: Final = 8
"""The peer's quarantine wait is not over."""
GONE: Final = 16
"""The peer's leave or last will has arrived."""
HOST_ANSWERS: Final = 32
"""The peer's daemon is silent while its host answers."""
REFUSES: Final = 64
"""The sender or another member of its ring objects. The peer reads this."""


class Condition(IntEnum):
    """The state of the path from a peer to the reporting node."""

    UNKNOWN = 0
    """It is not being measured."""
    GOOD = 1
    SILENT = 2
    """Nothing arrives."""
    DEAF = 3
    """Packets arrive, but the peer does not answer: the fault is in the other direction."""
    NO_UNICAST = 4
    NO_LARGE = 5
    LOSSY = 6
    SLOW = 7


class PeerReport(NamedTuple):
    """What the sender of a heartbeat says about one peer. A tuple, because 32 nodes decode 30 000 of them a round."""

    nodeid: NodeId
    echo: int
    """The number of the peer's newest heartbeat that has arrived; 0: none."""
    held_ms: int
    """How long ago that heartbeat arrived."""
    grant_ms: int
    """The lease that the peer is granted, counted from when it sent that heartbeat; 0: none."""
    probes: int
    """The number of the last probe that was sent to the peer."""
    round_trip_ms: int
    loss_percent: int
    condition: int
    flags: int


@record
class Heartbeat:
    """Sent while a ring makes no progress or a node is on probation: renews leases and reports on links."""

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
    """Return what follows the header."""
    head = _HEAD.pack(heartbeat.ring.rep, heartbeat.ring.seq, heartbeat.number, len(heartbeat.reports))
    return head + b"".join([_REPORT.pack(*report) for report in heartbeat.reports])


def unpack_heartbeat(sender: NodeId, flags: int, body: bytes) -> Heartbeat:
    """Decode what follows the header. Raises BadPacket."""
    if len(body) < _HEAD.size:
        raise BadPacket("heartbeat truncated", f"{len(body)} bytes after the header")
    rep, seq, number, count = _HEAD.unpack_from(body)
    end = _HEAD.size + count * _REPORT.size
    if count > PROCESSOR_COUNT_MAX or len(body) < end:
        raise BadPacket("heartbeat truncated", f"{count} reports in {len(body)} bytes")
    reports = map(tuple.__new__, repeat(PeerReport), _REPORT.iter_unpack(body[_HEAD.size : end]))
    return Heartbeat(sender, flags, RingId(rep, seq), number, tuple(reports))


def pack_probe(probe: Probe) -> bytes:
    """Return what follows the header. The padding does not compress, so that knet sends it at its full size."""
    return _PROBE.pack(probe.number) + _incompressible(probe.padding)


def unpack_probe(sender: NodeId, body: bytes) -> Probe:
    """Decode what follows the header. Raises BadPacket."""
    if len(body) < _PROBE.size:
        raise BadPacket("probe truncated", f"{len(body)} bytes after the header")
    return Probe(sender, _PROBE.unpack_from(body)[0], len(body) - _PROBE.size)


@lru_cache(maxsize=4)
def _incompressible(size: int) -> bytes:
    """Return the output of a linear congruential generator. hashlib would load OpenSSL into every daemon."""
    state, padding = 1, bytearray()
    for _ in range(size):
        state = (state * 1664525 + 1013904223) & 0xFFFFFFFF
        padding.append(state >> 24)
    return bytes(padding)
