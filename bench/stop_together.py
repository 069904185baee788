"""Measure how quickly a ring re-forms when several nodes stop simultaneously.

Runs rings of five daemons in network namespaces (needs root). Each round sends SIGTERM to two to four of them, measures
the time until every survivor lists only the survivors, and restarts the stopped nodes.
"""

import random
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from bench_script import parser_for
from totemd_bench.plan import Engine, Options
from totemd_bench.stage import Programs, Ring, RingError, installed
from totemd_bench.watch import Watchers, last_ns
from totemd_lab.namespaces import CorosyncNode

SLOW_S = 0.5
FORM_S = 120.0
SETTLE_S = 0.5
KINDS = ("open", "sealed", "mixed", "real")


def play(ring: Ring, seed: int, count: int) -> Iterator[float]:
    """Stop and start nodes `count` times, and yield the durations. Raises RingError if the ring does not form."""
    chance = random.Random(seed)
    ring.start_all(at_once=False)
    for number in range(count):
        with Watchers(ring, ring.nodes) as watchers:
            watchers.wait(ring.nodeids, FORM_S)
        time.sleep(SETTLE_S)
        chosen = sorted(chance.sample(ring.nodeids, chance.randint(2, len(ring.nodes) - 1)))
        leaving, rest = [*map(ring.node, chosen)], [nodeid for nodeid in ring.nodeids if nodeid not in chosen]
        with Watchers(ring, map(ring.node, rest)) as watchers:
            watchers.wait(ring.nodeids, FORM_S)
            begin = time.monotonic_ns()
            for node in leaving:
                node.signal(signal.SIGTERM)
            took_s = (last_ns(watchers.wait(rest, FORM_S)) - begin) / 1e9
            for node in leaving:
                node.wait_end(FORM_S)
        print(f"  {number + 1}: {chosen} stopped, {took_s:.3f} s", file=sys.stderr, flush=True)
        yield took_s
        for node in leaving:
            if isinstance(node, CorosyncNode):
                # corosync daemons that start simultaneously may abort.
                time.sleep(SETTLE_S)
            ring.start_node(node)


def report(kind: str, durations_s: list[float]) -> str:
    """Format the results for one kind of ring."""
    if not durations_s:
        return f"{kind:8} nothing was measured"
    slow = sum(duration > SLOW_S for duration in durations_s)
    median, worst = statistics.median(durations_s), max(durations_s)
    return (
        f"{kind:8} {len(durations_s)} stops: median {median * 1000:.0f} ms, worst {worst * 1000:.0f} ms, "
        f"{slow} above {SLOW_S * 1000:.0f} ms"
    )


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = parser_for(__doc__, python=True)
    parser.add_argument("--nodes", type=int, default=5, help="nodes of each ring (default 5)")
    parser.add_argument("--rounds", type=int, default=100, help="stops in each ring (default 100)")
    parser.add_argument("--seed", type=int, default=1, help="selects the nodes to stop (default 1)")
    parser.add_argument("--rings", default=",".join(KINDS), help=f"any of {', '.join(KINDS)} (default: all)")
    arguments = parser.parse_args()
    kinds = arguments.rings.split(",")
    if arguments.nodes < 3 or not set(kinds) <= set(KINDS):
        parser.error(f"three nodes at least, and rings of {', '.join(KINDS)}")
    lines = []
    with tempfile.TemporaryDirectory(prefix="stop-together") as directory:
        programs = Programs(Path(directory, "programs"), client_priority=0)
        for kind in kinds:
            python = "" if kind == "real" else arguments.python
            engine = installed(Engine(kind, python, "aes256" if kind == "sealed" else ""))
            real = range(2, arguments.nodes + 1, 2) if kind == "mixed" else ()
            durations_s: list[float] = []
            print(f"{kind}:", file=sys.stderr, flush=True)
            try:
                with Ring(Path(directory, kind), engine, arguments.nodes, Options(), programs, real) as ring:
                    durations_s.extend(play(ring, arguments.seed, arguments.rounds))
            except RingError as error:
                lines.append(f"{kind:8} ended early: {error}")
            except KeyboardInterrupt:
                arguments.rounds = 0
            lines.append(report(kind, durations_s))
            if not arguments.rounds:
                break
    print("\n".join(lines))
    return 0


if __name__ == "__main__":
    sys.exit(main())
