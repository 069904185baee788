"""Ports with a speed and a finite queue, and CPU quotas. Like those in `faults`, each is a context manager.

A port's queues are the kernel's token bucket filters, so they work with the bridge and with the benchmark's switch.
"""

import itertools
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from totemd_lab.cluster import Node, WiredCluster
from totemd_lab.places import LabError, Place, run
from totemd_lab.waiting import wait_until

FRAME_BYTES: Final = 1514
BURST_S: Final = 0.00025
"""A port may send this much at once, but at least two frames, to make up for late timers."""

PERIOD_US: Final = 100_000
QUOTA_MIN_US: Final = 1000
"""The kernel's minimum. A smaller share gets a longer period, of at most a second."""

_cgroup_numbers = itertools.count(1)


@dataclass(frozen=True)
class Capacity:
    """The speed of a port, and the size of its queue, in each direction."""

    mbit_per_s: float
    queue_kib: int

    @property
    def bytes_per_s(self) -> float:
        return self.mbit_per_s * 1e6 / 8

    def __str__(self) -> str:
        return f"{self.mbit_per_s:g} Mbit/s, {self.queue_kib} KiB queue"


@dataclass(frozen=True)
class Traffic:
    """The counters of one queue. Bytes include the Ethernet header."""

    sent_bytes: int
    queued_bytes: int
    dropped_frames: int


@dataclass(frozen=True)
class Queue:
    """The queue in front of an interface."""

    place: Place
    interface: str

    def traffic(self) -> Traffic:
        """Return the counters since the port was slowed."""
        (found,) = json.loads(self._tc("show", "root", options=("-statistics", "-json")))
        return Traffic(found["bytes"], found["backlog"], found["drops"])

    @contextmanager
    def limited(self, capacity: Capacity) -> Iterator[Self]:
        """Limit the interface. The frames that are queued on exit are lost."""
        burst = max(2 * FRAME_BYTES, round(capacity.bytes_per_s * BURST_S))
        rate = f"{round(capacity.bytes_per_s)}bps"
        self._tc("add", "root", "tbf", "rate", rate, "burst", str(burst), "limit", str(capacity.queue_kib * 1024))
        try:
            yield self
        finally:
            self._tc("delete", "root")

    def _tc(self, verb: str, *words: str, options: tuple[str, ...] = ()) -> str:
        return run(self.place, ["tc", *options, "qdisc", verb, "dev", self.interface, *words]).stdout


@dataclass(frozen=True)
class Port:
    """The two queues of a slow port."""

    inbound: Queue
    """In the switch, towards the node."""
    outbound: Queue
    """In the node. As on a real host, what waits here counts against the sending socket's buffer."""


@contextmanager
def slow_port[N: Node](cluster: WiredCluster[N], node: N, capacity: Capacity) -> Iterator[Port]:
    """Limit the node's port on the first switch. A port can have one limit at a time."""
    with (
        Queue(cluster.bridge.place, cluster.port(node)).limited(capacity) as inbound,
        Queue(node.place, "eth0").limited(capacity) as outbound,
    ):
        yield Port(inbound, outbound)


def find_controller(controller: str, proc: Path = Path("/proc/self")) -> tuple[Path, Path, int]:
    """Return the root of a controller's hierarchy, this process's cgroup in it, and its version."""
    own = [line.split(":", 2)[1:] for line in (proc / "cgroup").read_text().splitlines()]
    homes = {name: path.lstrip("/") for names, path in own for name in names.split(",")}
    for line in (proc / "mounts").read_text().splitlines():
        _, mounted, kind, options, *_ = line.split()
        root = Path(mounted)
        if kind == "cgroup" and controller in options.split(","):
            return root, root / homes[controller], 1
        if kind == "cgroup2" and controller in (root / "cgroup.controllers").read_text().split():
            return root, root / homes[""], 2
    raise LabError(f"no cgroup hierarchy has the {controller} controller")


@dataclass(frozen=True)
class CpuController:
    """The cgroup hierarchy that has the cpu controller."""

    root: Path
    home: Path
    """The cgroup of this process."""
    version: int

    @classmethod
    def find(cls, proc: Path = Path("/proc/self")) -> Self:
        """Raises LabError if no hierarchy has the controller."""
        return cls(*find_controller("cpu", proc))

    def create(self, share: float) -> Path:
        """Create a cgroup that may use `share` of one CPU."""
        quota_us = max(QUOTA_MIN_US, round(share * PERIOD_US))
        period_us = min(1_000_000, round(quota_us / share))
        # In version 2, only the root may have both processes and children with controllers.
        cgroup = (self.home if self.version == 1 else self.root) / f"totemd-lab-{os.getpid()}-{next(_cgroup_numbers)}"
        if self.version == 2:
            (self.root / "cgroup.subtree_control").write_text("+cpu")
        cgroup.mkdir()
        if self.version == 2:
            (cgroup / "cpu.max").write_text(f"{quota_us} {period_us}")
        else:
            (cgroup / "cpu.cfs_period_us").write_text(str(period_us))
            (cgroup / "cpu.cfs_quota_us").write_text(str(quota_us))
        return cgroup


@dataclass(frozen=True)
class Quota:
    """A share of a CPU for a set of processes."""

    cgroup: Path

    def add(self, pid: int) -> None:
        """Put a process and its future children under the quota. Raises LabError if it has real-time priority."""
        with suppress(ProcessLookupError):
            if os.sched_getscheduler(pid) & ~os.SCHED_RESET_ON_FORK in (os.SCHED_RR, os.SCHED_FIFO):
                raise LabError(f"a CPU quota does not limit the real-time process {pid}: set sched_rr to no")
            (self.cgroup / "cgroup.procs").write_text(str(pid))

    def throttled(self) -> int:
        """Return the number of periods in which the quota ran out."""
        return int((self.cgroup / "cpu.stat").read_text().partition("nr_throttled")[2].split()[0])


@contextmanager
def cpu_quota(share: float, *pids: int) -> Iterator[Quota]:
    """Let the processes use `share` of one CPU together."""
    controller = CpuController.find()
    quota = Quota(controller.create(share))
    try:
        for pid in pids:
            quota.add(pid)
        yield quota
    finally:
        dissolve(quota.cgroup, controller.home)


def dissolve(cgroup: Path, home: Path) -> None:
    """Move a cgroup's processes to `home`, and remove it."""

    # A process may fork while the others are moved, and one that is exiting cannot be moved.
    def removed() -> bool:
        for pid in (cgroup / "cgroup.procs").read_text().split():
            with suppress(ProcessLookupError):
                (home / "cgroup.procs").write_text(pid)
        with suppress(OSError):
            cgroup.rmdir()
        return not cgroup.exists()

    if not wait_until(removed, 10.0):
        raise LabError(f"cannot remove {cgroup}")
