"""Tests the other nodes' fence devices, and decides whether to believe them (OWN-26)."""

from math import inf
from typing import Final

from totemd.ha.core.model import FENCE_DEVICES, DeviceReport
from totemd.ha.core.ownership import LeaseState
from totemd.ha.core.ports import Host, Power
from totemd.ha.core.snapshot import Snapshot
from totemd.ids import NodeId
from totemd.record import replace

TEST_S: Final = 60.0
"""Times the number of devices, this is the interval of one node's tests of one device."""
RETEST_S: Final = 15.0
"""The same after a bad result."""
SAYS_OFF: Final = "the device says that the node is off while it runs, so it may control another host or outlet"


class DeviceTests:
    """One runner's tests. One runs at a time."""

    def __init__(self, nodeid: NodeId, host: Host) -> None:
        self._nodeid = nodeid
        self._host = host
        self.results: dict[NodeId, DeviceReport] = {}
        self._due_at: dict[NodeId, float] = {}
        self._is_busy = False
        self._suspects: set[NodeId] = set()
        """The members that were said to be off once. They may just have lost power."""

    def observe(self, snapshot: Snapshot) -> None:
        """Follow the stored devices. A verdict outlasts a restart of the runner, but not a change of the device."""
        stored = snapshot.reports.get(self._nodeid)
        known = {
            (one.nodeid, one.version): one for one in (*(stored.devices if stored else ()), *self.results.values())
        }
        self.results = {}
        for nodeid in sorted(snapshot.fence_devices.keys() - {self._nodeid}):
            key = nodeid, snapshot.versions[f"{FENCE_DEVICES}/{nodeid}"]
            self.results[nodeid] = known.get(key) or DeviceReport(*key)
            if key not in known:
                self._suspects.discard(nodeid)
                self.repeat(nodeid)

    def repeat(self, nodeid: NodeId) -> None:
        """Test a node's device at the next opportunity."""
        self._due_at.pop(nodeid, None)

    def step(self, snapshot: Snapshot, lease: LeaseState, now: float, *, may_begin: bool) -> None:
        """Begin the test that has been due longest."""
        self._suspects.intersection_update(lease.members)
        wanted = (nodeid for nodeid, one in self.results.items() if nodeid in lease.members or one.problem)
        due_at, nodeid = min(((self._due_at.get(nodeid, -inf), nodeid) for nodeid in wanted), default=(inf, 0))
        if self._is_busy or now < due_at or not may_begin:
            return
        before = self.results[nodeid]

        def done(power: Power, error: str, now: float) -> None:
            self._is_busy = False
            if self.results.get(nodeid) == before:
                self.results[nodeid] = self._judged(before, power, error)
                (self._suspects.add if power is Power.OFF else self._suspects.discard)(nodeid)
                self._due_at[nodeid] = now + (TEST_S if power is Power.ON else RETEST_S) * len(snapshot.fence_devices)

        self._is_busy = True
        self._host.call_agent(nodeid, "status", now + snapshot.fence_devices[nodeid].timeout_s, done)

    def _judged(self, before: DeviceReport, power: Power, error: str) -> DeviceReport:
        if power is Power.OFF and before.nodeid in self._suspects:
            return replace(before, tested=True, problem=SAYS_OFF, lies=True)
        if before.lies and power is not Power.ON:
            return before
        return replace(before, tested=power is not Power.OFF, problem=error, lies=False)
