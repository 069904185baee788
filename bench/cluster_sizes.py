"""Measure what everyday operations cost each host of a cluster of 4, 8, 16 and 32 booted hosts.

One managed cluster grows through the sizes. Each host has a daemon, a store, a mount and a runner, and the services
have one address each. Packets and CPU time come from the kernel; totemctl's own CPU time is not included. Counting
goes on after an operation until the network is quiet again. A loss or a cold start lasts until all addresses are back.
The cold start includes the lost host, which has no service by then.
The hosts share this machine's CPUs, so the elapsed times do not carry over to real clusters.

At the largest size, a quarter of the hosts lose power. Exits with 1 if that stops a service on another host, or if a
step fails. Needs root, a C compiler and about 5 GiB of memory. TOTEMD_LAB_PYTHON selects the build of totemd.
"""

import json
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import asdict
from functools import partial
from pathlib import Path

from bench_script import parser_for
from totemd_lab.sizes.cluster import GrowingCluster, Payload
from totemd_lab.sizes.steps import Steps, table

STEPS = ("idle", "write", "health", "add", "move", "lose", "cold", "quarter")


def save(steps: Steps, file: Path) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    document = {"results": [asdict(result) for result in steps.results], "failures": steps.failures}
    file.write_text(json.dumps(document, indent=1) + "\n")
    file.with_suffix(".md").write_text(table(steps.results) + "\n")


def restore(cluster: GrowingCluster) -> None:
    """Bring back the hosts that a step has left off."""
    if cluster.running() != cluster.nodes:
        cluster.cold_start()
        cluster.wait_for_hosts()


def main() -> int:
    parser = parser_for(__doc__)
    add = parser.add_argument
    add("--hosts", type=int, nargs="+", choices=range(4, 33), default=[4, 8, 16, 32], metavar="N", help="the sizes")
    add("--services", type=int, choices=range(2, 100), default=16, metavar="N", help="default: %(default)s")
    add("--only", nargs="+", choices=STEPS, default=STEPS, metavar="STEP", help="only these: %(choices)s")
    add("--idle", type=int, choices=range(2, 3601), default=10, metavar="SECONDS", help="default: %(default)s")
    add("--silence", type=float, default=1.0, metavar="SECONDS", help="the failure timeout (default: %(default)s)")
    add("--output", type=Path, default=Path("build/sizes.json"), help="default: %(default)s; a table goes beside it")
    add("--journals", type=Path, metavar="DIRECTORY", help="save the hosts' journals there")
    add("--details", action="store_true", help="also print packets by kind, and CPU time by program")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("needs root")
    with ExitStack() as stack:
        cluster = GrowingCluster(stack, Payload.ADDRESS, arguments.silence)
        steps = Steps(cluster, arguments.journals, details=arguments.details)
        stack.callback(save, steps, arguments.output)
        at_each_size: dict[str, Callable[[], object]] = {
            "idle": partial(steps.idle, arguments.idle),
            "write": steps.write,
            "health": partial(steps.measure, "health", steps.health),
            "add": steps.add_service,
            "move": steps.move_service,
            "lose": steps.lose_host,
            "cold": steps.cold_start,
        }
        for size in sorted(set(arguments.hosts)):
            if not steps.attempt("joining", partial(cluster.grow, size)):
                return 1
            steps.attempt("spreading the services", partial(cluster.spread_services, arguments.services))
            for name, step in at_each_size.items():
                if name in arguments.only:
                    steps.attempt(name, step)
                    save(steps, arguments.output)
            steps.attempt("booting the lost host", partial(restore, cluster))
        if "quarter" in arguments.only:
            steps.lose_quarter()
        steps.save_journals("end")
    print(f"\n{table(steps.results)}")
    return int(bool(steps.failures))


if __name__ == "__main__":
    sys.exit(main())
