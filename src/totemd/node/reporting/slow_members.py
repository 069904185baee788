"""Finds the members that hold the ring back (protocol/, chapter "Congestion control").

Senders fill the queue before the slowest member up to a target. So the round trips to it stay long, and only those.
"""

from collections import deque
from collections.abc import Mapping
from typing import Final

from totemd.ids import NodeId
from totemd.measures import median_low
from totemd.naming import mention, say
from totemd.node.nodelist.report import RingWarning
from totemd.totem.ordering.congestion import PACKET_BYTES

SLOW_MEMBER: Final = "slow member"

QUEUED_S: Final = 0.015
"""A round trip that exceeds the shortest one by this much has waited in a queue."""
LASTING_S: Final = 5.0
"""A queue that ends sooner belongs to a burst."""
SAMPLES: Final = 3
"""A queue lasts from this many delayed round trips until as many quick ones in a row: it empties between bursts."""
STANDS_OUT: Final = 2
"""The average round trip to a slow member is more than this many times the usual one."""
IN_QUEUE_BYTES_MIN: Final = PACKET_BYTES // 4
"""If the ring has less than this in a queue on average, the queue delays it but does not limit its rate."""


class PathQueue:
    """The queueing delay on the path to one member and back."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, float]] = deque(maxlen=2 * SAMPLES)
        """The time and the delay of the last round trips."""
        self._quick_in_a_row = 0
        self.lasting_s = 0.0
        """The typical delay while a queue lasts; otherwise 0."""

    def note(self, delay_s: float, now: float) -> None:
        self._samples.append((now, delay_s))
        self._quick_in_a_row = self._quick_in_a_row + 1 if delay_s < QUEUED_S else 0
        delayed = {at: seconds for at, seconds in self._samples if seconds >= QUEUED_S}
        if self._quick_in_a_row >= SAMPLES:
            self.lasting_s = 0.0
        elif len(delayed) >= SAMPLES and max(delayed) - min(delayed) >= LASTING_S:
            self.lasting_s = median_low(delayed.values())


def slow_members(
    me: NodeId,
    queues: Mapping[NodeId, PathQueue],
    bytes_per_s: float,
    round_trips_us: Mapping[NodeId, Mapping[NodeId, int]],
) -> list[NodeId]:
    """Return the members before which the ring's traffic of `bytes_per_s` keeps waiting.

    `round_trips_us` has the averages that each member has measured. They tell which end of a path is slow.
    """
    suspects = [nodeid for nodeid, queue in queues.items() if queue.lasting_s * bytes_per_s >= IN_QUEUE_BYTES_MIN]
    if 2 * len(suspects) > len(queues):
        suspects.append(me)
    return [nodeid for nodeid in suspects if _stands_out(nodeid, round_trips_us)]


def _stands_out(nodeid: NodeId, round_trips_us: Mapping[NodeId, Mapping[NodeId, int]]) -> bool:
    """Return whether most other members take much longer to reach this one than the rest."""
    count = 0
    for row in round_trips_us.values():
        measured_us = [trip_us for trip_us in row.values() if trip_us]
        if measured_us and row.get(nodeid, 0) > STANDS_OUT * median_low(measured_us):
            count += 1
    return 2 * count >= len(round_trips_us)


def slow_member_warning(nodeid: NodeId, *, is_needed: bool) -> RingWarning:
    """Return the warning for a slow member. `is_needed` says that the other members would lack quorum."""
    problem = say("{} holds the ring back: its link or its host cannot keep up with the messages", mention(nodeid))
    remedy = "check its link (ethtool, tc -s qdisc) and its load (top), or send less; "
    if is_needed:
        remedy += "do not stop it, because quorum needs its vote"
    else:
        remedy += f"to take it out of the ring, run `totemctl node shutdown {nodeid}` on that node"
    return RingWarning(SLOW_MEMBER, (nodeid,), problem, remedy)
