"""Events in which a host is out of memory, tasks or descriptors, alone or together with a fault of the owner.

An event's name is `SHORTAGE[-on-standby][+FAULT]`. Two copies, or no recovery afterwards, are violations. What a
shortage alone costs is only measured, because it depends on the load of the machine.
"""

import os
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from signal import SIGCONT, SIGKILL, SIGSTOP, Signals
from typing import NamedTuple

from totemd_lab import faults, proc
from totemd_lab.booted import BootedNode, others, shortages
from totemd_lab.failover import crashes
from totemd_lab.failover.graphs import Service
from totemd_lab.judges.services import Judge
from totemd_lab.judges.writes import timed_writes


class Fault(NamedTuple):
    """What happens to the owner during the shortage."""

    unit: str = ""
    signal: Signals = SIGKILL
    """For the main process of `unit`."""
    cut: bool = False
    freezes_init: bool = False


WRITE_TARGET_S = 1.0
SHORTAGES = ("memory", "tasks", "descriptors")
FAULTS = {
    "cut": Fault(cut=True),
    "kill-runner": Fault("totemd-services"),
    "kill-runner+cut": Fault("totemd-services", cut=True),
    "stop-runner": Fault("totemd-services", SIGSTOP),
    "stop-runner+cut": Fault("totemd-services", SIGSTOP, cut=True),
    "kill-daemon": Fault("totemd"),
    "stop-daemon": Fault("totemd", SIGSTOP),
    "kill-store": Fault("totemd-files"),
    "freeze-init+cut": Fault(cut=True, freezes_init=True),
}
_ON_STANDBY = "-on-standby"
_ENDINGS = ("", *(f"+{fault}" for fault in FAULTS))
EVENTS = [shortage + where + ending for shortage in SHORTAGES for where in ("", _ON_STANDBY) for ending in _ENDINGS]


def draw_events(random: Random) -> list[str]:
    """Draw each shortage alone and with faults of the same host, and two on a standby."""
    events = [*SHORTAGES]
    for shortage, fault in zip(SHORTAGES * 2, random.sample(list(FAULTS), 5), strict=False):
        events.append(f"{shortage}+{fault}")
    events += [random.choice(SHORTAGES) + _ON_STANDBY + ending for ending in ("", random.choice(_ENDINGS[1:]))]
    return events


class Cost(NamedTuple):
    """What a shortage without another fault did."""

    interrupted: list[str]
    """The services that lost a part on their owner. Those with jobs do not count in a shortage of tasks."""
    longest_write_s: float
    """On the other nodes."""


@dataclass
class Figures:
    """The measurements of a run."""

    begun: Counter[str] = field(default_factory=Counter)
    costs: dict[str, list[Cost]] = field(default_factory=dict)
    locked: list[proc.Locked] = field(default_factory=list)
    """Of each node, after each event."""

    def __str__(self) -> str:
        lines = [f"{self.begun.total()} pressure faults: {', '.join(f'{self.begun[s]} of {s}' for s in SHORTAGES)}"]
        for event, costs in sorted(self.costs.items()):
            lines.append(
                f"{event} alone: {sum(bool(cost.interrupted) for cost in costs)} of {len(costs)} stopped or moved a "
                f"service; longest write on another node {max(cost.longest_write_s for cost in costs):.2f} s"
            )
        if self.locked:
            mapped, resident = (max(column) / 2**20 for column in zip(*self.locked, strict=True))
            lines.append(f"most locked memory on a node: {resident:.1f} MiB (Locked), {mapped:.1f} MiB (VmLck)")
        return "\n".join(lines)


def apply(judge: Judge, event: str, service: Service, random: Random, figures: Figures) -> None:
    """Apply an event, and wait until the cluster has recovered. No command runs on a host while it is short."""
    where, _, fault_name = event.partition("+")
    shortage, fault = where.removesuffix(_ON_STANDBY), FAULTS.get(fault_name, Fault())
    cluster = judge.cluster
    owner = cluster.node(judge.owner(service))
    host = owner if shortage == where else cluster.node(random.choice(others(owner.name)))
    healthy = others(host.name)
    pid = owner.main_pid(f"{fault.unit}.service") if fault.unit else 0
    first = len(judge.holders.samples()) - 1
    print(f"[{time.monotonic():.1f}] {event}: {service.name} (owner {owner.name}, short {host.name})", flush=True)
    with timed_writes([cluster.node(name) for name in healthy]) as waits_s, ExitStack() as stack:
        values = _begin(stack, shortage, host, random)
        figures.begun[shortage] += 1
        print(f"[{time.monotonic():.1f}]   {values}", flush=True)
        judge.watch(random.uniform(0, 5))
        if fault.freezes_init:
            stack.enter_context(faults.init_frozen(owner))
        if fault_name == "kill-runner" and host is not owner and not service.is_hasty:
            # A host that is short may be unable to start a runner in time.
            crashes.forget(owner)
            stack.enter_context(crashes.same_processes(owner, service.workers))
        if pid:
            _signal(owner, pid, fault.signal)
            stack.callback(_signal, owner, pid, SIGCONT)
        if fault.cut:
            stack.enter_context(faults.cut_off(cluster, owner))
        if fault.cut and host is owner:
            judge.wait_running(healthy)
        else:
            # A host that thrashes still sends a packet now and then, so its eviction takes longer.
            judge.watch(random.uniform(10, 15) * (2 if shortage == "memory" else 1))
    print(f"[{time.monotonic():.1f}]   the shortage is over", flush=True)
    for node in {host, owner}:
        cluster.wait_for_member(node.name)
    judge.settle(ask=host.name)
    figures.locked += [proc.locked(node.pids("totemd*")) for node in cluster.nodes]
    if not fault_name:
        # A path or socket unit fails by itself if systemd cannot fork its job.
        doomed = {each.name for each in judge.services if each.jobs and shortage == "tasks"}
        cost = Cost([name for name in judge.interrupted(first) if name not in doomed], max(waits_s))
        figures.costs.setdefault(event, []).append(cost)
        print(f"  interrupted: {cost.interrupted}; longest write: {cost.longest_write_s:.2f} s", flush=True)
        if cost.interrupted or cost.longest_write_s > WRITE_TARGET_S:
            cluster.save_journals(evidence := Path(tempfile.mkdtemp(prefix="totemd-failover-")))
            print(f"  The journals are in {evidence}", flush=True)


def _begin(stack: ExitStack, shortage: str, host: BootedNode, random: Random) -> str:
    """Begin a shortage, and describe the values that were drawn."""
    if shortage == "tasks":
        tasks = random.choice((None, None, 0, random.randint(1, 3)))
        stack.enter_context(shortages.out_of_tasks(host, tasks))
        return "no task, not even one that becomes free" if tasks is None else f"{tasks} spare tasks"
    if shortage == "descriptors":
        descriptors = random.choice((0, 0, random.randint(1, 3)))
        stack.enter_context(shortages.out_of_descriptors(host, descriptors))
        return f"{descriptors} spare descriptors"
    assert host.hardware
    iops, disk_mib_per_s = round(60 * 6 ** random.random()), random.randint(20, 150)
    mib_per_s, spare_mib = random.uniform(2, 10), 0 if random.random() < 0.25 else 5 ** random.random()
    stack.enter_context(host.hardware.slow_disk(iops, disk_mib_per_s))
    stack.enter_context(shortages.out_of_memory(host, mib_per_s, spare_mib))
    return f"a leak of {mib_per_s:.1f} MiB/s leaves {spare_mib:.1f} MiB; disk: {iops} IOPS, {disk_mib_per_s} MiB/s"


def _signal(node: BootedNode, pid: int, signal: Signals) -> None:
    """Signal one of totemd's processes, unless it has ended."""
    if pid in node.pids("totemd*"):
        with suppress(ProcessLookupError):
            os.kill(pid, signal)
