"""A round with the hosts' tools: one cluster, on which the workloads run in turn with the events that a seed draws."""

import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from math import inf
from pathlib import Path
from random import Random

from totemd_lab.booted import NAMES
from totemd_lab.failover import jobs
from totemd_lab.failover.host_tools.engines import BYSTANDERS
from totemd_lab.failover.host_tools.judge import BYSTANDER, INTERVAL_S, HostJudge, Tally
from totemd_lab.failover.host_tools.site import Fencing, Site
from totemd_lab.failover.host_tools.steps import STEPS, WATCHDOG_S, Episode, applies
from totemd_lab.failover.host_tools.workloads import PAYLOAD_WORKLOADS, WORKLOADS, Workload
from totemd_lab.judges.holders import Holders
from totemd_lab.judges.services import Violation

PAYLOADS = "payloads"
"""Stands for PAYLOAD_WORKLOADS, in short rounds."""
_FURTHER_EVENTS = (("cut-before-due", "kill-runner", "crash-loop"), ("add-while-off",))
"""What the first workloads of each short round meet as well."""


@dataclass(frozen=True)
class Round:
    seed: int
    fencing: Fencing
    events: dict[str, list[str]]
    """By workload, in the order of play."""


def draw(seed: int, workloads: Sequence[str] = (), events: Sequence[str] = ()) -> Round:
    """Draw a round. The other arguments replace what the seed would choose.

    An even seed has watchdogs, and its successor has outlets. The two share all workloads and all kinds of event.
    The next two swap their workloads.
    """
    if PAYLOADS in workloads:
        return _draw_payloads(seed, events)
    random = Random(seed // 2)
    dealt = {name: [workload.hardest_event] for name, workload in WORKLOADS.items()}
    for event in random.sample(list(STEPS), len(STEPS)):
        suitable = [name for name in dealt if applies(event, WORKLOADS[name]) and event not in dealt[name]]
        random.shuffle(suitable)
        if suitable:
            dealt[min(suitable, key=lambda name: len(dealt[name]))].append(event)
    share = (seed + seed // 2) % 2
    names = workloads or Random(seed // 4).sample(list(WORKLOADS), len(WORKLOADS))[share::2]
    planned = {}
    for name in names:
        if suited := [event for event in events or dealt[name] if applies(event, WORKLOADS[name])]:
            planned[name] = suited
    return Round(seed, _fencing(seed), planned)


def _fencing(seed: int) -> Fencing:
    return Fencing.OUTLET if seed % 2 else Fencing.WATCHDOG


def _draw_payloads(seed: int, events: Sequence[str]) -> Round:
    """Give each workload one event: its hardest for the seeds 0 to 3, and then any. Two seeds share the workloads."""
    random = Random(seed)
    shares = iter(_FURTHER_EVENTS)
    planned = {}
    for name in PAYLOAD_WORKLOADS[(seed + seed // 2) % 2 :: 2]:
        workload = WORKLOADS[name]
        possible = [event for event in STEPS if applies(event, workload)]
        drawn = workload.hardest_event if seed < 4 else random.choice(possible)
        further = next(shares, ())
        if suited := [event for event in events or [drawn, *further] if event in possible]:
            planned[name] = suited
    return Round(seed, _fencing(seed), planned)


def play(drawn: Round, disk: Path, tally: Tally, deadline: float = inf, evidence: Path | None = None) -> int:
    """Play a round, and return the number of its events that began before `deadline`. Raises Violation."""
    print(f"[{time.monotonic():.1f}] seed {drawn.seed}: fenced by {drawn.fencing}, {drawn.events}", flush=True)
    earlier_events = tally.events.total()
    with ExitStack() as stack:
        site = Site(stack, disk, drawn.fencing)
        try:
            for name in drawn.events:
                if time.monotonic() < deadline:
                    _play_episode(site, drawn, WORKLOADS[name], tally, deadline)
            _await_late_resets(site)
        except (Exception, KeyboardInterrupt) as error:
            if isinstance(error, Violation):
                tally.violations[error.kind] += 1
            evidence = evidence or Path(tempfile.mkdtemp(prefix="totemd-failover-"))
            site.save_journals(evidence)
            print(f"The journals are in {evidence}", flush=True)
            raise
    return tally.events.total() - earlier_events


def _play_episode(site: Site, drawn: Round, workload: Workload, tally: Tally, deadline: float) -> None:
    workload.set_up(site)
    with ExitStack() as stack:
        programs = {workload.name: workload.process} if workload.process else {}
        if workload.engine:
            programs |= {BYSTANDER + name: pattern for name, pattern in BYSTANDERS.items()}
        holders = Holders(stack, NAMES, INTERVAL_S, programs)
        judge = HostJudge(site, holders, workload.name, {workload.name, *workload.parts}, tally)
        events = drawn.events[workload.name]
        job_files = jobs.draw_files(Random(f"{drawn.seed}/jobs")) if "cut-before-due" in events else {}
        if job_files:
            site.install_units(job_files)
        episode = Episode(site, judge, workload, jobs.timers_in(job_files))
        try:
            for node in NAMES:
                judge.await_bystanders(node, [BYSTANDER + name for name in workload.bystanders])
            for index, event in enumerate(events):
                if time.monotonic() < deadline:
                    tally.events[event] += 1
                    tally.workloads[workload.name] += 1
                    episode.apply(event, Random(f"{drawn.seed}/{workload.name}/{index}"))
                    jobs.check(site)
            episode.remove()
        finally:
            # A reset or a second copy explains any other failure.
            judge.check()
    workload.tear_down(site)


def _await_late_resets(site: Site) -> None:
    """A watchdog that the last service has left armed expires only now."""
    if site.fencing is Fencing.WATCHDOG:
        time.sleep(WATCHDOG_S + 1)
    if hosts := site.reset_hosts():
        raise Violation("healthy host reset", f"{', '.join(sorted(hosts))}, after the last service was removed")
