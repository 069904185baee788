"""Inject random incidents into real clusters, and score the health checks and `totemctl why`.

Each run draws 2 to 5 nodes and one or two incidents. No node may report OK while its test message or write has been
failing for more than 5 s. After 30 s, `why` must name the cause and nodes of a current incident first in nine runs of
ten, and say "unknown" in the rest. Overload is imitated by suspending the daemon, slow disks and clock jumps by a
preloaded library. A daemon that keeps stalling for just under the failure timeout can be taken for a one-way cut.

Needs root, nftables, gcc, corosync-qnetd and corosync-qdevice. The nodes run in network namespaces, so no traffic
leaves the host. Exit status: 0 passed, 1 failed, 2 usage error.
"""

import argparse
import json
import os
import sys
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import Any

from bench_script import parser_for
from totemd_incidents import healthy
from totemd_incidents.plan import KINDS, draw_runs
from totemd_incidents.playing import play
from totemd_incidents.scoring import passes
from totemd_lab.places import LabError


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def _arguments() -> argparse.Namespace:
    kinds = "\n".join(f"  {name:<15}{kind.text.format(nodes='N', value='X')}" for name, kind in KINDS.items())
    parser = parser_for(__doc__)
    parser.epilog = f"kinds:\n{kinds}"
    add, mode = parser.add_argument, parser.add_mutually_exclusive_group().add_argument
    add("--seed", type=int, default=1, help="determines the clusters and incidents (default: 1)")
    add("--runs", type=positive, help="default: 40; one per kind with --only; 6 pairs of phases with --cost")
    mode("--only", nargs="*", choices=KINDS, metavar="KIND", help="single incidents of these kinds (default: all)")
    mode("--idle", type=positive, metavar="MINUTES", help="check that a healthy cluster raises nothing")
    mode("--cost", action="store_true", help="measure the daemon's CPU time per message with and without checks")
    add("--replay", nargs="+", type=positive, metavar="NUMBER", help="play only the runs with these numbers")
    add("--jobs", type=positive, default=4, help="clusters that run at the same time (default: 4)")
    add("--hold", type=positive, default=30, metavar="S", help="seconds from incident to diagnosis (default: 30)")
    add("--interval", type=positive, default=10, metavar="S", help="--idle, --cost: sampling period (default: 10)")
    add("--rate", type=positive, default=1000, help="--cost: messages per second (default: 1000)")
    add("--keep", type=Path, metavar="DIR", help="keep the nodes' logs, state and health samples in DIR")
    add("--json", action="store_true", help="print one JSON object per run, and one for the summary")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("network namespaces need root")
    return arguments


def _incidents(arguments: argparse.Namespace) -> dict[str, Any]:
    only = [] if arguments.only is None else arguments.only or list(KINDS)
    numbers = arguments.replay or range(1, (arguments.runs or len(only) or 40) + 1)
    runs = [run for run in draw_runs(arguments.seed, max(numbers), only) if run.number in numbers]
    results = []
    with ProcessPoolExecutor(arguments.jobs) as pool:
        for result in pool.map(partial(play, hold_s=arguments.hold, keep=arguments.keep), runs):
            print(json.dumps(asdict(result)) if arguments.json else result, flush=True)
            results.append(result)
    scores, seen = [result.score for result in results], [result.seen for result in results if result.seen]
    false_healthy, tracebacks = sum(each.false_healthy for each in seen), sum(len(each.tracebacks) for each in seen)
    return {
        "seed": arguments.seed,
        **{score: scores.count(score) for score in ("right", "unknown", "wrong", "error")},
        "samples": sum(each.samples for each in seen),
        "false_healthy": false_healthy,
        "tracebacks": tracebacks,
        "passed": passes(scores, false_healthy) and not tracebacks,
    }


def main() -> int:
    arguments = _arguments()
    try:
        if arguments.idle:
            summary = healthy.idle(arguments.idle, arguments.interval, arguments.keep)
        elif arguments.cost:
            summary = healthy.cost(arguments.runs or 6, arguments.rate, arguments.interval, arguments.keep)
        else:
            summary = _incidents(arguments)
    except LabError as error:
        sys.exit(str(error))
    print(json.dumps(summary) if arguments.json else "\n".join(f"{key}: {value}" for key, value in summary.items()))
    return 0 if summary["passed"] else 1


if __name__ == "__main__":
    sys.exit(main())
