"""Keeps nodes with network faults out of the ring until their network works again (protocol/, chapter "Quarantine").

Removing such a node from the ring is called eviction. The node is then in quarantine: it may have to wait, and must
pass a network test (probation) before it rejoins. The wait doubles with each eviction, unless the quarantine is
*short* ([QUAR-9]), because software above the ring may reset a host that is absent for long.
"""

from enum import Enum
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.detector.blame import Cut, Measurement
from totemd.totem.detector.link import SAMPLES
from totemd.totem.detector.timing import Timing
from totemd.wire.heartbeat import Condition

# The wait is shorter if the failure timeout is below 1 s.
FIRST_WAIT_S: Final = 5.0
"""Seconds before a node that was removed for network faults may try to rejoin. Each further removal doubles the
wait.
"""
SHORT_MAX_S: Final = 14.0
"""The most that wait and probation take in a short quarantine. The rest of 20 s is for making contact and merging."""
# Each remembered eviction lengthens the node's next quarantine.
FORGIVEN_AFTER_S: Final = 300.0
"""Each time a node has stayed in the ring for this long, one of its earlier removals stops counting against it."""
LONG_PROBATION_S: Final = 12.0
"""Duration of the network test for a node whose connection flaps, or that was removed from the ring repeatedly.

It is long enough for a frequently flapping connection to fail again before the node rejoins.
"""
# Even an idle node sends a merge detect every 2 s, so this must be longer than that.
PRESENT_S: Final = 5.0
"""A node that is kept out of the ring is assumed to be running for this many seconds after its last packet."""


class Reason(Enum):
    """The kind of network fault for which a node is quarantined. The enum values are part of the client API."""

    SILENT = "silent"
    FLAPPING = "flapping"
    LOSS = "loss"
    DELAY = "delay"
    MTU = "mtu"
    UNICAST = "unicast"
    CUT = "cut"
    # These only explain another reason in reports. No rule depends on them.
    SLOW_LINK = "slow_link"
    OVERLOAD = "overload"


_OUTAGES: Final = (Reason.SILENT, Reason.FLAPPING, Reason.CUT)
"""Faults in which a path carries nothing. Unlike partial loss, they cannot slip through a brief probation."""


class Case:
    """The record of one node that is kept out of the ring: the reason, and its progress towards rejoining."""

    def __init__(self, reason: Reason, now: float, *, is_short: bool = False) -> None:
        self.reason = reason
        self.is_short = is_short
        self.returned_at = -inf
        """When the node came back from its previous quarantine."""
        self.evidence: dict[Cut, Measurement] = {}
        """The latest measurements of the faulty network paths that keep this node out of the ring, by (sender,
        receiver).
        """
        self.since = now
        self.strikes = 0
        self.not_before = now
        self.heard_at = -inf
        """The latest time at which any member of this ring received a packet from the quarantined node."""
        self.clean_since = inf
        """The time since which the network to the quarantined node has tested healthy without interruption.

        It is inf while the network is faulty or is not being tested.
        """
        self.passed_until = -inf
        """The time until which the quarantined node counts as fit to rejoin the ring, having passed a network test.

        If it has not been readmitted by then, it must pass again.
        """
        self.admitted = False
        """Whether the node has been cleared to rejoin, and only waits for the next ring to form."""

    @property
    def cuts(self) -> set[Cut]:
        """The broken network paths that caused this quarantine, as (sender, receiver) pairs.

        The set is empty if the quarantine has another cause, such as partial packet loss.
        """
        broken = {cut for cut, path in self.evidence.items() if path.condition is Condition.SILENT}
        return broken if self.reason is Reason.CUT else set()

    def is_present(self, now: float) -> bool:
        """Return whether any member has recently received a packet from the quarantined node."""
        return now - self.heard_at <= PRESENT_S

    def repeat_probation(self) -> None:
        """Require a new network test from a quarantined node that passed the last one but then failed to rejoin."""
        self.admitted, self.clean_since, self.passed_until = False, inf, -inf

    def probation_s(self, timing: Timing) -> float:
        """Return for how many seconds the node's network must work without faults before the node may rejoin the
        ring.
        """
        first_s = timing.probation_s
        long_s = LONG_PROBATION_S * min(1.0, timing.timeout_s)
        if self.is_short:
            is_long = self.strikes > 1 and self.reason not in _OUTAGES
            # After a repair, the link counts as lossy until its old samples have been replaced.
            long_s = min(long_s, SHORT_MAX_S - SAMPLES * timing.interval_s)
        else:
            is_long = self.strikes > 1 or (self.strikes > 0 and self.reason is Reason.FLAPPING)
        return max(first_s, long_s) if is_long else first_s


class Quarantine:
    """Tracks the nodes that are kept out of the ring for network faults, and how often each has been removed."""

    def __init__(self) -> None:
        self.cases: dict[NodeId, Case] = {}
        self._records: dict[NodeId, tuple[int, float]] = {}
        """For each node that has rejoined: how many removals from the ring count against it, and when it rejoined."""
        self._wait_max_s = 0.0

    def limit_waits(self, wait_max_s: float) -> None:
        """Let waits double up to `wait_max_s`; 0 makes quarantines short. This also shortens the running ones."""
        if wait_max_s == self._wait_max_s:
            return
        self._wait_max_s = wait_max_s
        for case in self.cases.values():
            case.is_short = not wait_max_s
            case.not_before = min(case.not_before, case.since + wait_max_s)

    def exclude(self, nodeid: NodeId, reason: Reason, now: float) -> Case:
        """Keep a node out of the ring until it passes a network test. Return the new quarantine record."""
        case = Case(reason, now, is_short=not self._wait_max_s)
        if nodeid in self.cases:
            case.strikes = self.cases[nodeid].strikes
            case.returned_at = self.cases[nodeid].returned_at
            case.not_before = max(now, self.cases[nodeid].not_before)
        elif nodeid in self._records:
            strikes, case.returned_at = self._records.pop(nodeid)
            case.strikes = max(0, strikes - int((now - case.returned_at) / FORGIVEN_AFTER_S))
        self.cases[nodeid] = case
        return case

    def strike(self, nodeid: NodeId, now: float, timing: Timing) -> None:
        """Count a removal from the ring against node `nodeid`.

        This is a "strike". It sets the time for which the node must wait before trying to rejoin.
        """
        # A node that simply stopped responding need not wait the first time: the cause may be a reboot or an unplugged
        # cable.
        case = self.cases[nodeid]
        case.strikes += 1
        if case.strikes == 1 and case.reason in (_OUTAGES if case.is_short else (Reason.SILENT,)):
            return
        if case.is_short:
            # The ring gets as much time to work as the removal has cost it. The time since the last return counts.
            stalled_s = timing.lease_s
            worked_s = max(0.0, now - case.returned_at - stalled_s) if case.strikes > 1 else 0.0
            wait_s = max(0.0, min(stalled_s - worked_s, SHORT_MAX_S) - case.probation_s(timing))
        else:
            wait_s = FIRST_WAIT_S * min(1.0, timing.timeout_s) * (1 << min(case.strikes - 1, 16))
            wait_s = min(wait_s, self._wait_max_s)
        case.not_before = now + wait_s

    def close(self, nodeid: NodeId, now: float) -> None:
        """End a node's quarantine, so that it may rejoin the ring.

        The node's count of past removals from the ring is kept, so that a later quarantine lasts longer.
        """
        case = self.cases.pop(nodeid, None)
        if case is not None and case.strikes:
            self._records[nodeid] = case.strikes, now

    def forgive(self, nodeid: NodeId, now: float) -> None:
        """Stop keeping a node out of the ring, and do not count its latest removal against it.

        This is for a node that was silent because it had crashed, not because of a network fault.
        """
        case = self.cases[nodeid]
        case.strikes = max(0, case.strikes - 1)
        self.close(nodeid, now)

    def readmit(self, nodeid: NodeId, now: float) -> None:
        """Let a quarantined node try to rejoin the ring at once, and reset its count of past removals.

        The node must still pass a short network test.
        """
        self._records.pop(nodeid, None)
        if nodeid in self.cases:
            self.cases[nodeid].strikes = 0
            self.cases[nodeid].not_before = now
