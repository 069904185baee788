"""Tests the other nodes' fence devices, and decides whether to believe them (OWN-26)."""

from math import inf
from typing import Final

from totemd.ha.core.model.paths import FENCE_DEVICES
from totemd.ha.core.model.reports import DeviceReport
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.ports import Host, Power
from totemd.ha.core.power.switching import why_no_switch
from totemd.ids import NodeId
from totemd.ownership.rules import LeaseState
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
        """The verdict on the present version of each other node's device, in the order of the node ids."""
        self._due_at: dict[NodeId, float] = {}
        """When each device is tested next. One without an entry is due at once."""
        self._is_busy = False
        """Whether a test awaits its result."""
        self._suspects: set[NodeId] = set()
        """The members that were said to be off once. They may just have lost power."""
        self._failed: set[NodeId] = set()
        """The nodes whose device has failed to switch since its last test began."""

    def observe(self, snapshot: Snapshot) -> None:
        """Follow the stored devices. A verdict outlasts a restart of the runner, but not a change of the device."""
        own_report = snapshot.reports.get(self._nodeid)
        published = own_report.devices if own_report else ()
        # The results in memory come last, since they may be newer.
        known = {(result.nodeid, result.version): result for result in (*published, *self.results.values())}
        self.results = {}
        for nodeid in sorted(snapshot.fence_devices.keys() - {self._nodeid}):
            version = snapshot.versions[f"{FENCE_DEVICES}/{nodeid}"]
            result = known.get((nodeid, version))
            if reason := why_no_switch(snapshot.fence_devices[nodeid].agent):
                # `fence set` refuses such an agent, but a stored device may have one.
                result = DeviceReport(nodeid, version, tested=True, problem=reason, lies=True)
            elif result is None:
                result = DeviceReport(nodeid, version)
                self._suspects.discard(nodeid)
                self._due_at.pop(nodeid, None)
            self.results[nodeid] = result

    def repeat(self, nodeid: NodeId) -> None:
        """Test a device that has failed to switch at the next opportunity."""
        self._failed.add(nodeid)
        self._due_at.pop(nodeid, None)

    def step(self, snapshot: Snapshot, lease: LeaseState, now: float, *, may_begin: bool) -> None:
        """Begin the test that has been due longest."""
        self._suspects.intersection_update(lease.members)
        if self._is_busy or not may_begin:
            return
        due_since = {}
        for nodeid, result in self.results.items():
            if why_no_switch(snapshot.fence_devices[nodeid].agent):
                continue
            # An absent node's device is tested only after a failure, and to see its problem end.
            is_wanted = nodeid in lease.members or nodeid in self._failed or result.problem
            due_at = self._due_at.get(nodeid, -inf)
            if is_wanted and now >= due_at:
                due_since[nodeid] = due_at
        if due_since:
            longest_due = min(due_since, key=lambda nodeid: due_since[nodeid])
            self._begin(longest_due, snapshot, now)

    def _begin(self, nodeid: NodeId, snapshot: Snapshot, now: float) -> None:
        before = self.results[nodeid]

        def done(power: Power, error: str, now: float) -> None:
            assert self._is_busy
            self._is_busy = False
            is_same_device = self.results.get(nodeid) == before
            if not is_same_device:
                return
            self.results[nodeid] = self._judged(before, power, error)
            if power is Power.OFF:
                self._suspects.add(nodeid)
            else:
                self._suspects.discard(nodeid)
            interval_s = TEST_S if power is Power.ON else RETEST_S
            self._due_at[nodeid] = now + interval_s * len(snapshot.fence_devices)

        assert nodeid != self._nodeid
        assert not self._is_busy
        self._is_busy = True
        self._failed.discard(nodeid)
        deadline = now + snapshot.fence_devices[nodeid].timeout_s
        self._host.call_agent(nodeid, "status", deadline, done)

    def _judged(self, before: DeviceReport, power: Power, error: str) -> DeviceReport:
        """Return the verdict after one more answer of the device."""
        says_off = power is Power.OFF
        if says_off and before.nodeid in self._suspects:
            return replace(before, tested=True, problem=SAYS_OFF, lies=True)
        if before.lies and power is not Power.ON:
            return before
        # A single "off" proves nothing either way.
        return replace(before, tested=not says_off, problem=error, lies=False)
