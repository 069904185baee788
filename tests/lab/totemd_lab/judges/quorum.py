"""The judge of quorum: no two sides may be quorate at once. It reads the files of recorder.py.

All times are CLOCK_MONOTONIC seconds at which a client saw the event, so they are comparable between nodes.
"""

import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from itertools import pairwise, permutations

MessageId = tuple[int, int]
"""The sending client's connection (unique in the cluster) and the message's number."""


@dataclass(frozen=True)
class Ring:
    """A regular configuration."""

    seq: int
    representative: int
    members: frozenset[int]


@dataclass
class Trace:
    """Everything that one node's client saw."""

    rings: list[tuple[float, Ring]] = field(default_factory=list)
    quorum: list[tuple[float, Ring | None]] = field(default_factory=list)
    """From each time on, the ring in which the node claims quorum; None: no quorum, or no daemon."""
    offered: dict[MessageId, float] = field(default_factory=dict)
    """The first attempt to send each message."""
    accepted: dict[MessageId, float] = field(default_factory=dict)
    delivered: dict[MessageId, float] = field(default_factory=dict)

    def claims(self, end: float) -> Iterator[tuple[float, float, Ring]]:
        """The intervals in which the node claimed quorum."""
        for (begin, ring), (until, _) in pairwise([*self.quorum, (end, None)]):
            if ring is not None:
                yield begin, until, ring

    def quorum_losses(self, since: float) -> int:
        """How often the node lost quorum."""
        return sum(old is not None and new is None and at >= since for (_, old), (at, new) in pairwise(self.quorum))

    def rings_since(self, since: float) -> set[Ring]:
        """The rings that the node installed."""
        return {ring for at, ring in self.rings if at >= since}


def parse_trace(text: str) -> Trace:
    """Parse a recording. An incomplete last line is ignored."""
    trace = Trace()
    life = 0
    members_of: dict[str, str] = {}
    for line in text.split("\n")[:-1]:
        stamp, *words = line.split()
        at = float(stamp)
        match words:
            case ["L", number, *_]:
                life = int(number)
            case ["A", number, _]:
                trace.offered.setdefault((life, int(number)), at)
            case ["K", number]:
                trace.accepted[life, int(number)] = at
            case ["D", _, _, sender, number, *_]:
                trace.delivered[int(sender), int(number)] = at
            case ["C" | "N", "regular", ring_id, members, *_]:
                members_of[ring_id] = members
                trace.rings.append((at, _ring(ring_id, members)))
            case ["Q", "1", ring_id, members]:
                trace.quorum.append((at, _ring(ring_id, members_of.get(ring_id, members))))
            case ["Q" | "X", *_]:
                trace.quorum.append((at, None))
    return trace


def _ring(ring_id: str, members: str) -> Ring:
    representative, seq = map(int, ring_id.split("."))
    return Ring(seq, representative, frozenset(map(int, members.split(","))))


def overlap_s(traces: Mapping[int, Trace], end: float) -> float:
    """The total time during which a node claimed quorum while another did so in a later ring that excludes it."""
    claims = [(nodeid, *claim) for nodeid, trace in traces.items() for claim in trace.claims(end)]
    intervals = sorted(
        (max(begin, other_begin), min(until, other_until))
        for (nodeid, begin, until, ring), (_, other_begin, other_until, other) in permutations(claims, 2)
        if other_begin < until and begin < other_until and nodeid not in other.members and other.seq >= ring.seq
    )
    total, covered = 0.0, -math.inf
    for begin, until in intervals:
        total += max(0.0, until - max(begin, covered))
        covered = max(covered, until)
    return total
