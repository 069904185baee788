"""Measure the outages of nginx at a floating address on booted hosts, and print the table of docs/performance.md.

Needs root and Debian's nginx; the columns for comparison also need keepalived, corosync, pacemaker, crmsh and dbus.
TOTEMD_LAB_PYTHON selects the build of totemd. The row "series" repeats the owner's failures in the column "fastest".
Exits with 1 if a run fails, or if totemd misses a target or has two owners at once.

--against COMMIT compares the outages of that commit and of the work tree instead, both as plain Python.
--many N measures N slow-stopping services instead: their adds, their idle cost, and a failover with all CPUs busy.
--many N --hosts H spreads N sleeping processes over H hosts, and measures the idle runners, `service list`, `health`
and the loss of a host. It counts as bench/cluster_sizes.py does.
--footprint measures an idle node of three, with three services that have an address: the memory, CPU time and wake-ups
of each unit. `--footprint pacemaker` does so for corosync and pacemaker.
"""

import os
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle, islice
from math import inf
from operator import sub
from pathlib import Path
from statistics import mean, median
from subprocess import TimeoutExpired

from bench_script import parser_for
from totemd.limits import SERVICES_MAX
from totemd_lab.builds import comparable_snapshot, snapshot
from totemd_lab.failover import scale
from totemd_lab.failover.clusters import IdlePacemaker, IdleTotemd, Keepalived, Pacemaker, Product, Totemd
from totemd_lab.failover.events import EVENTS, run_event
from totemd_lab.failover.graphs import crowd
from totemd_lab.failover.rounds import judged
from totemd_lab.judges.outages import Outcome
from totemd_lab.judges.services import Violation
from totemd_lab.places import LabError
from totemd_lab.sizes.cluster import GrowingCluster, Payload
from totemd_lab.sizes.steps import Steps, table

FASTEST = "--grace 0.5 --stop-timeout 0.5"
SERIES = "series"
COMPARED = ("drain", "reboot", "power-off", "cut-off")
REPEATED = ("move", "power-off", "cut-off")
IDLE_CPU_PERCENT, IDLE_MIB = 2, 60


@dataclass(frozen=True)
class Column:
    """A kind of cluster, and the events that apply to it."""

    boot: Callable[[ExitStack], Product]
    target_s: float | None
    """The longest outage allowed when the owner fails. None for other products, which have no targets."""
    rows: Sequence[str] = tuple(EVENTS)


COLUMNS = {
    "defaults": Column(Totemd, 8),
    "fastest": Column(partial(Totemd, options=FASTEST), 4),
    "witness": Column(partial(Totemd, witness=True), 9),
    "witness-fastest": Column(partial(Totemd, options=FASTEST, witness=True), 5),
    "keepalived": Column(Keepalived, None, COMPARED),
    "pacemaker": Column(Pacemaker, None, ("move", *COMPARED)),
}


@dataclass
class Run:
    """The results from one cluster."""

    outcomes: list[tuple[str, Outcome]] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)


def cell(seen: Outcome) -> str:
    """Format an outcome for the table."""
    return (f"{seen.outage_s:.1f}" if seen.disturbed else "none") + (", two owners" if seen.overlap else "")


def meets_target(row: str, seen: Outcome, target_s: float, restart_s: float) -> bool:
    """Judge an outcome of totemd. `restart_s` is the unit's own time to stop and start."""
    # A hung daemon has no target: the ring waits longer for a node whose host still answers.
    limit_s = {"failure": target_s, "hang": inf, "planned": 1 + restart_s, "bystander": 0}[EVENTS[row].kind]
    return not seen.overlap and (not seen.disturbed or seen.outage_s <= limit_s)


def measure(name: str, column: Column, rows: Sequence[str], journals: Path | None) -> Run:
    """Boot a cluster and apply the events `rows` in turn. Report progress on standard error."""
    run, began = Run(), time.monotonic()
    try:
        with ExitStack() as stack:
            cluster = column.boot(stack)
            if journals:
                stack.callback(cluster.save_journals, journals / name)
            restart_s = cluster.time_restart()
            print(f"{name}: nginx stops and starts in {restart_s:.2f} s", file=sys.stderr)
            cluster.install()
            cluster.observer.start_requests()
            for node in cluster.members:
                cluster.wait_for_standby(node)
            for number, row in enumerate(rows, 1):
                seen = run_event(cluster, EVENTS[row])
                run.outcomes.append((row, seen))
                result = f"{name} {number}/{len(rows)}, {row}: {cell(seen)}"
                print(f"{result} (at {time.monotonic() - began:.0f} s)", file=sys.stderr)
                if column.target_s and not meets_target(row, seen, column.target_s, restart_s):
                    run.failures.append(result)
                    if journals:
                        cluster.save_journals(journals / f"{name}-{number}")
    except (LabError, TimeoutExpired, FileNotFoundError) as error:
        run.failures.append(f"{name}: {error}")
    return run


def print_results(runs: dict[str, Run]) -> None:
    """Print the table and the summary of the series as Markdown."""
    columns = {name: dict(run.outcomes) for name, run in runs.items() if name != SERIES}
    if columns:
        print(f"| longest outage, s | {' | '.join(columns)} |\n|---|{'---|' * len(columns)}")
    for row, event in EVENTS.items():
        cells = [cell(column[row]) if row in column else "" for column in columns.values()]
        if any(cells):
            print(f"| {event.title} | {' | '.join(cells)} |")
    if series := [seen for _, seen in runs.get(SERIES, Run()).outcomes]:
        outages_s = [seen.outage_s for seen in series]
        print(
            f"\nOf {len(series)} failovers in a row with the fastest settings, {sum(seen.overlap for seen in series)} "
            f"had two owners.\nThe median outage was {median(outages_s):.1f} s, and the longest {max(outages_s):.1f} s."
        )


def compare(release: str, repeats: int, journals: Path | None) -> list[str]:
    """Print the outages of a release and of the work tree, which run side by side. Return the failures."""
    with ExitStack() as stack, ProcessPoolExecutor(2) as pool:
        images = {release: snapshot(stack, release), "present": snapshot(stack, plain=True)}
        columns = {name: Column(partial(Totemd, image=image), inf) for name, image in images.items()}
        started = [pool.submit(measure, *column, REPEATED * repeats, journals) for column in columns.items()]
        runs = [future.result() for future in started]
    print(f"| outage, s: median (range) | {' | '.join(images)} |\n|---|---|---|")
    for row in REPEATED:
        outages = [[seen.outage_s for each, seen in run.outcomes if each == row] for run in runs]
        cells = [f"{median(each):.2f} ({min(each):.2f} to {max(each):.2f})" if each else "" for each in outages]
        print(f"| {EVENTS[row].title} | {' | '.join(cells)} |")
    return [failure for run in runs for failure in run.failures]


def measure_many(count: int, idle_s: float, release: str, journals: Path | None, *, addresses: bool) -> list[str]:
    """Print what `count` services on one node cost, and how they fail over. Return the failures."""
    title, failures = f"{count} services {'with' if addresses else 'without'} addresses", []
    services = crowd(count, addresses=addresses)
    try:
        with ExitStack() as stack, judged(snapshot(stack, release), evidence=journals and journals / title) as judge:
            baseline = scale.idle_costs(judge.cluster, idle_s)
            began = time.monotonic()
            judge.add(services)
            print(f"\n{title} were added in {time.monotonic() - began:.1f} s.\n", flush=True)
            judge.settle()
            print("| services on the node | baseline CPU, % | added CPU, % | in PID 1 | in the runner ", end="")
            print(f"| baseline MiB | added MiB |\n|{'---|' * 7}")
            for node, cost in scale.idle_costs(judge.cluster, idle_s).items():
                base = baseline[node]
                added = scale.Cost(*map(sub, cost, base, strict=False))
                print(
                    f"| {sum(judge.owner(service) == node for service in services)} | {base.cpu:.2f} | {added.cpu:.2f} "
                    f"| {added.init_cpu:.2f} | {added.runner_cpu:.2f} | {base.mib:.1f} | {added.mib:.1f} |",
                    flush=True,
                )
                if added.cpu > IDLE_CPU_PERCENT or added.mib > IDLE_MIB:
                    failures.append(f"{title}: {added.cpu:.2f} % of a CPU and {added.mib:.1f} MiB on {node}")
            cut = scale.busy_failover(judge)
            print(
                f"\nAfter a cut with all CPUs busy, {cut.overlaps} of the owner's {len(cut.margins_s)} services ran "
                f"twice.\nThe smallest margin was {min(cut.margins_s):.2f} s, and the median "
                f"{median(cut.margins_s):.2f} s. All ran again after {cut.outage_s:.1f} s."
            )
            judge.check()
    except (Violation, LabError, TimeoutExpired) as error:
        failures.append(f"{title}: {error}")
    return failures


def measure_spread(count: int, hosts: int, idle_s: float, release: str, journals: Path | None) -> list[str]:
    """Print what `count` services on several hosts cost. Return the failures."""
    with ExitStack() as stack:
        cluster = GrowingCluster(stack, Payload.PROCESS, release=release)
        steps = Steps(cluster, journals, details=True)
        if steps.attempt("joining", partial(cluster.grow, hosts)):
            steps.measure("create all services", partial(cluster.spread_services, count))
            steps.idle(idle_s)
            steps.measure("service list", partial(steps.command, "service list"))
            steps.measure("health", steps.health)
            steps.lose_host()
        steps.save_journals("end")
    print(f"\n{table(steps.results)}")
    return steps.failures


def measure_footprint(name: str, idle_s: float, release: str) -> list[str]:
    """Print what a product's units cost an idle node, as the mean of the hosts. Return the failures."""
    try:
        with ExitStack() as stack:
            if name == "pacemaker":
                cluster: IdlePacemaker | IdleTotemd = IdlePacemaker(stack)
            else:
                cluster = IdleTotemd(stack, comparable_snapshot(stack, release))
            cluster.install()
            costs = scale.unit_costs(cluster, cluster.costly_units, idle_s)
    except (LabError, TimeoutExpired, FileNotFoundError) as error:
        return [f"{name}: {error}"]
    rows = {unit: scale.UnitCost(*map(mean, zip(*hosts, strict=True))) for unit, hosts in costs.items()}
    rows["all"] = scale.UnitCost(*map(sum, zip(*rows.values(), strict=True)))
    print("| unit | memory, MiB | CPU seconds a minute | wake-ups a second |\n|---|---|---|---|")
    for unit, cost in rows.items():
        print(f"| {unit} | {cost.mib:.1f} | {cost.cpu_s:.3f} | {cost.wakeups:.1f} |")
    return []


def exit_status(failures: Sequence[str]) -> int:
    for failure in failures:
        print(f"FAILED: {failure}", file=sys.stderr)
    return int(bool(failures))


def main() -> int:
    parser = parser_for(__doc__)
    for flag, names in (("--row", [*EVENTS, SERIES]), ("--column", [*COLUMNS])):
        parser.add_argument(
            flag, nargs="+", choices=names, default=names, metavar="NAME", help="only these: %(choices)s"
        )
    parser.add_argument("--failovers", type=int, default=50, help="length of the series (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=2, help="clusters at a time (default: %(default)s)")
    parser.add_argument("--journals", type=Path, metavar="DIRECTORY", help="save the hosts' latest journals there")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--against", metavar="COMMIT", help="compare the outages with those of this commit")
    instead.add_argument("--many", type=int, metavar="N", help="measure N services; over 100 need --hosts")
    instead.add_argument(
        "--footprint", nargs="?", const="totemd", choices=("totemd", "pacemaker"), help="measure an idle node"
    )
    parser.add_argument("--hosts", type=int, choices=range(3, 33), metavar="H", help="spread --many over 3 to 32 hosts")
    parser.add_argument("--repeats", type=int, default=5, help="of each event of --against (default: %(default)s)")
    parser.add_argument("--idle", type=int, default=30, help="seconds per idle cost (default: %(default)s)")
    parser.add_argument("--release", default="", metavar="COMMIT", help="run --many or --footprint on this commit")
    arguments = parser.parse_args()
    if min(arguments.jobs, arguments.failovers, arguments.repeats, arguments.idle) < 1:
        parser.error("--jobs, --failovers, --repeats and --idle must be at least 1")
    if arguments.hosts and not arguments.many:
        parser.error("--hosts needs --many")
    if arguments.release and not (arguments.many or arguments.footprint == "totemd"):
        parser.error("--release needs --many, or --footprint of totemd")
    services_max = SERVICES_MAX if arguments.hosts else 100
    if arguments.many is not None and not 1 <= arguments.many <= services_max:
        parser.error(f"--many must be from 1 to {services_max}")
    if os.geteuid() != 0:
        parser.error("needs root")
    if arguments.against:
        return exit_status(compare(arguments.against, arguments.repeats, arguments.journals))
    if arguments.footprint:
        return exit_status(measure_footprint(arguments.footprint, arguments.idle, arguments.release))
    if arguments.hosts:
        return exit_status(
            measure_spread(arguments.many, arguments.hosts, arguments.idle, arguments.release, arguments.journals)
        )
    if arguments.many:
        many = partial(measure_many, arguments.many, arguments.idle, arguments.release, arguments.journals)
        return exit_status(many(addresses=False) + many(addresses=True))
    plans = {}
    if SERIES in arguments.row and "fastest" in arguments.column:
        faults = cycle(row for row, event in EVENTS.items() if event.kind == "failure")
        plans[SERIES] = COLUMNS["fastest"], list(islice(faults, arguments.failovers))
    for name in arguments.column:
        if rows := [row for row in arguments.row if row in COLUMNS[name].rows]:
            plans[name] = COLUMNS[name], rows
    if not plans:
        parser.error("none of these rows applies to these columns")
    # Processes, because a lab's children are bound to the thread that starts them.
    with ProcessPoolExecutor(arguments.jobs) as pool:
        started = {name: pool.submit(measure, name, *plan, arguments.journals) for name, plan in plans.items()}
        runs = {name: future.result() for name, future in started.items()}
    print_results(runs)
    return exit_status([failure for run in runs.values() for failure in run.failures])


if __name__ == "__main__":
    sys.exit(main())
