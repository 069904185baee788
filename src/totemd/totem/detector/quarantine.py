"""The record of excluded nodes, and when each may return (protocol/, chapter "Quarantine")."""

from enum import Enum
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.detector.blame import Cut, Measurement
from totemd.totem.detector.timing import Timing
from totemd.wire.heartbeat import Condition

# The wait is shorter if the failure timeout is below 1 s.
FIRST_WAIT_S: Final = 5.0
"""Initial time that a quarantined node waits before it may try to rejoin the ring."""
WAIT_MAX_S: Final = 300.0
"""Maximum time that a quarantined node must wait before it may try to rejoin. The wait doubles with each eviction."""
# Each remembered eviction lengthens the node's next quarantine.
FORGIVEN_AFTER_S: Final = 300.0
"""Time that a node must stay in the ring for one of its past evictions to be forgotten."""
PROBATION_HEARTBEATS: Final = 10
"""Number of heartbeat intervals for which a node's links must be healthy before it rejoins after its first eviction."""
LONG_PROBATION_S: Final = 12.0
"""Time for which a flapping or repeatedly evicted node's links must stay healthy before it may rejoin.

It is long enough that a link that flaps often will fail again during the test.
"""
# Even an idle node sends a merge detect every 2 s, so this must be longer than that.
PRESENT_S: Final = 5.0
"""Time for which a quarantined node counts as running after its last packet."""


class Reason(Enum):
    """The kind of network fault for which a node is quarantined. The enum values are part of the client API."""

    SILENT = "silent"
    FLAPPING = "flapping"
    LOSS = "loss"
    DELAY = "delay"
    MTU = "mtu"
    UNICAST = "unicast"
    CUT = "cut"


class Case:
    """The quarantine record of one excluded node."""

    def __init__(self, reason: Reason, now: float) -> None:
        self.reason = reason
        self.evidence: dict[Cut, Measurement] = {}
        """The latest measurements of the quarantined node's faulty links, which justify keeping it out of the ring."""
        self.since = now
        self.strikes = 0
        self.not_before = now
        self.heard_at = -inf
        """When any member of this ring last received a packet from the quarantined node."""
        self.clean_since = inf
        """Since when the quarantined node's links have tested as healthy; inf if they are faulty or not under test."""
        self.passed_until = -inf
        """The time until which the quarantined node's successful link test remains valid for rejoining the ring."""
        self.admitted = False
        """Whether the quarantined node has been allowed to take part in forming the next ring."""

    @property
    def cuts(self) -> set[Cut]:
        """The dead network paths that caused the node's quarantine, as (sender, receiver); empty if it had another
        cause.
        """
        broken = {cut for cut, path in self.evidence.items() if path.condition is Condition.SILENT}
        return broken if self.reason is Reason.CUT else set()

    def is_present(self, now: float) -> bool:
        """Return whether any member has recently received a packet from the quarantined node."""
        return now - self.heard_at <= PRESENT_S

    def repeat_probation(self) -> None:
        """Restart the link test of a quarantined node that was allowed to rejoin but did not end up in the new ring."""
        self.admitted, self.clean_since, self.passed_until = False, inf, -inf

    def probation_s(self, timing: Timing) -> float:
        """Return how long the quarantined node's links must be free of faults before it may rejoin."""
        first_s = PROBATION_HEARTBEATS * timing.interval_s
        if self.strikes > 1 or (self.strikes and self.reason is Reason.FLAPPING):
            return max(first_s, LONG_PROBATION_S * min(1.0, timing.timeout_s))
        return first_s


class Quarantine:
    """The nodes that are kept out of the ring for faulty links, and the eviction counts of those that have rejoined."""

    def __init__(self) -> None:
        self.cases: dict[NodeId, Case] = {}
        self._records: dict[NodeId, tuple[int, float]] = {}
        """For each node that has returned from quarantine, the number of evictions blamed on it and the time of its
        return."""

    def exclude(self, nodeid: NodeId, reason: Reason, now: float) -> Case:
        """Keep a node out of the ring until its links have been tested and found healthy. Return its record."""
        case = Case(reason, now)
        if nodeid in self.cases:
            case.strikes = self.cases[nodeid].strikes
        elif nodeid in self._records:
            strikes, returned_at = self._records.pop(nodeid)
            case.strikes = max(0, strikes - int((now - returned_at) / FORGIVEN_AFTER_S))
        self.cases[nodeid] = case
        return case

    def strike(self, nodeid: NodeId, now: float, timing: Timing) -> None:
        """Count an eviction against a quarantined node, and set how long it must wait before it may try to rejoin."""
        # A node that simply stopped responding need not wait the first time: the cause may be a reboot or an unplugged
        # cable.
        case = self.cases[nodeid]
        case.strikes += 1
        if case.strikes > 1 or case.reason is not Reason.SILENT:
            wait_s = FIRST_WAIT_S * min(1.0, timing.timeout_s) * (1 << min(case.strikes - 1, 16))
            case.not_before = now + min(wait_s, WAIT_MAX_S)

    def close(self, nodeid: NodeId, now: float) -> None:
        """End a node's quarantine. Its eviction count is kept, so that a repeat eviction leads to a longer wait."""
        case = self.cases.pop(nodeid, None)
        if case is not None and case.strikes:
            self._records[nodeid] = case.strikes, now

    def forgive(self, nodeid: NodeId, now: float) -> None:
        """End the quarantine of a node that turns out to have crashed, and do not count the eviction as a link
        fault.
        """
        case = self.cases[nodeid]
        case.strikes = max(0, case.strikes - 1)
        self.close(nodeid, now)

    def readmit(self, nodeid: NodeId, now: float) -> None:
        """End a node's quarantine wait and forget its earlier evictions. Its links must still pass a short test before
        it rejoins."""
        self._records.pop(nodeid, None)
        if nodeid in self.cases:
            self.cases[nodeid].strikes = 0
            self.cases[nodeid].not_before = now
