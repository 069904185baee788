"""Measures a cluster with services from outside, for bench/services.py."""

import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from totemd_lab import faults
from totemd_lab.booted import BootedCluster, others
from totemd_lab.failover.debian import DebianServers
from totemd_lab.judges.holders import Sample, copies, two_copies
from totemd_lab.judges.services import Judge
from totemd_lab.places import LabError

_CALM_S = 10
"""Lets the work that follows a change end, such as the announcements of addresses."""
_CGROUPS = (".", "init.scope", "system.slice/totemd-services.service")


class Cost(NamedTuple):
    """CPU time in percent of one core: of all processes of a host, of PID 1, and of the runner's unit."""

    cpu: float
    init_cpu: float
    runner_cpu: float
    mib: float
    """The proportional set size of PID 1 and all of totemd's processes."""


class UnitCost(NamedTuple):
    """What all processes of a unit cost one host."""

    mib: float
    """Their proportional set size. The hosts share one kernel, so each pays a share of the programs' code."""
    cpu_s: float
    """A minute."""
    wakeups: float
    """A second. Threads that have ended are missing."""


class Failover(NamedTuple):
    overlaps: int
    margins_s: list[float]
    outage_s: float


def _field(file: Path, key: str) -> int:
    """Return a number from a kernel file, or 0 if its process or control group does not exist."""
    with suppress(FileNotFoundError, ProcessLookupError):
        words = file.read_text().split()
        return int(words[words.index(key) + 1])
    return 0


def _processes(cgroup: Path) -> list[Path]:
    return [Path("/proc", pid) for file in cgroup.glob("**/cgroup.procs") for pid in file.read_text().split()]


def _pss_mib(cgroup: Path) -> float:
    return sum(_field(process / "smaps_rollup", "Pss:") for process in _processes(cgroup)) / 1024


def _mib(host: Path) -> float:
    return sum(map(_pss_mib, [host / "init.scope", *host.glob("system.slice/totemd*/")]))


def _sleeps(cgroup: Path) -> dict[Path, int]:
    """Return how often each thread has gone to sleep."""
    threads = [thread for process in _processes(cgroup) for thread in process.glob("task/*/status")]
    return {thread: _field(thread, "voluntary_ctxt_switches:") for thread in threads}


def unit_costs(cluster: BootedCluster, units: Sequence[str], seconds: float) -> dict[str, list[UnitCost]]:
    """Measure the service units for `seconds`. Return the cost of each on each host."""
    cgroups = {unit: [host.cgroup / f"system.slice/{unit}.service" for host in cluster.nodes] for unit in units}
    time.sleep(_CALM_S)
    everything = [cgroup for each in cgroups.values() for cgroup in each]
    slept = {cgroup: _sleeps(cgroup) for cgroup in everything}
    used_us = {cgroup: _field(cgroup / "cpu.stat", "usage_usec") for cgroup in everything}
    time.sleep(seconds)

    def cost(cgroup: Path) -> UnitCost:
        if not _processes(cgroup):
            raise LabError(f"{cgroup} has no processes")
        cpu_s = (_field(cgroup / "cpu.stat", "usage_usec") - used_us[cgroup]) / 1e6
        wakeups = sum(max(0, count - slept[cgroup].get(thread, 0)) for thread, count in _sleeps(cgroup).items())
        return UnitCost(_pss_mib(cgroup), cpu_s * 60 / seconds, wakeups / seconds)

    return {unit: [*map(cost, each)] for unit, each in cgroups.items()}


def idle_costs(cluster: DebianServers, seconds: float) -> dict[str, Cost]:
    """Measure each host for `seconds`."""
    cgroups = [host.cgroup / name for host in cluster.nodes for name in _CGROUPS]
    time.sleep(_CALM_S)
    before = {cgroup: _field(cgroup / "cpu.stat", "usage_usec") for cgroup in cgroups}
    time.sleep(seconds)
    used = {cgroup: _field(cgroup / "cpu.stat", "usage_usec") - before[cgroup] for cgroup in cgroups}
    return {
        host.name: Cost._make([*(used[host.cgroup / name] / seconds / 1e4 for name in _CGROUPS), _mib(host.cgroup)])
        for host in cluster.nodes
    }


def margin_s(samples: Sequence[Sample], parts: set[str], old_owner: str) -> float:
    """Return the time from the last part's end on `old_owner` to the first start elsewhere; negative in an overlap."""
    ended = max(after.at for before, after in pairwise(samples) if parts & before.held[old_owner])
    return min(sample.at for sample in samples if copies(sample, parts).keys() - {old_owner}) - ended


def busy_failover(judge: Judge) -> Failover:
    """Cut off the first service's owner while all CPUs are busy. Overlaps are counted, not raised."""
    owner = judge.owner(judge.services[0])
    moving = [service.parts for service in judge.services if judge.owner(service) == owner]
    parts = set().union(*moving)

    def has_moved(sample: Sample) -> bool:
        return not parts & sample.held[owner] and not parts.difference(*(sample.held[node] for node in others(owner)))

    first = len(judge.holders.samples()) - 1
    with faults.busy_cpus(), faults.cut_off(judge.cluster, judge.cluster.node(owner)):
        began = time.monotonic()
        judge.cluster.wait("all services have moved", lambda: has_moved(judge.holders.samples()[-1]))
        samples = judge.holders.samples()[first:]
    return Failover(
        sum(any(two_copies(samples, each)) for each in moving),
        [margin_s(samples, each, owner) for each in moving],
        next(filter(has_moved, samples)).at - began,
    )
