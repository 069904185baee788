"""Measure the outages of nginx at a floating address on booted hosts, and print the table of docs/performance.md.

Needs root and Debian's nginx; the columns for comparison also need keepalived, corosync, pacemaker, crmsh and dbus.
TOTEMD_LAB_PYTHON selects the build of totemd. The row "series" repeats the owner's failures in the column "fastest".
Exits with 1 if a run fails, or if totemd misses a target or has two owners at once.
"""

import argparse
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
from pathlib import Path
from statistics import median
from subprocess import TimeoutExpired

sys.path.insert(0, str(Path(__file__).parents[1] / "tests" / "lab"))

from totemd_lab.failover.clusters import Cluster, Keepalived, Pacemaker, Totemd
from totemd_lab.failover.events import EVENTS, run_event
from totemd_lab.failover.observer import Outcome
from totemd_lab.places import LabError

FASTEST = "--grace 0.5 --stop-timeout 0.5"
SERIES = "series"
COMPARED = ("drain", "reboot", "power-off", "cut-off")


@dataclass(frozen=True)
class Column:
    """A kind of cluster, and the events that apply to it."""

    boot: Callable[[ExitStack], Cluster]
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
            for node in cluster.nodes:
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


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    for flag, names in (("--row", [*EVENTS, SERIES]), ("--column", [*COLUMNS])):
        parser.add_argument(
            flag, nargs="+", choices=names, default=names, metavar="NAME", help="only these: %(choices)s"
        )
    parser.add_argument("--failovers", type=int, default=50, help="length of the series (default: %(default)s)")
    parser.add_argument("--jobs", type=int, default=2, help="clusters at a time (default: %(default)s)")
    parser.add_argument("--journals", type=Path, metavar="DIRECTORY", help="save the hosts' latest journals there")
    arguments = parser.parse_args()
    if min(arguments.jobs, arguments.failovers) < 1:
        parser.error("--jobs and --failovers must be at least 1")
    if os.geteuid() != 0:
        parser.error("needs root")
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
    failures = [failure for run in runs.values() for failure in run.failures]
    for failure in failures:
        print(f"FAILED: {failure}", file=sys.stderr)
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
