"""Measure how quickly a ring re-forms when several nodes stop simultaneously.

Runs rings of five daemons in network namespaces (needs root). Each round sends SIGTERM to two to four of them, measures
the time until every survivor lists only the survivors, and restarts the stopped nodes.
"""

import argparse
import os
import random
import signal
import statistics
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).parent
sys.path[:0] = [str(HERE), str(HERE.parent / "tests" / "lab")]

from totemd_bench.plan import Engine, Options  # noqa: E402
from totemd_bench.stage import Programs, Ring, RingError, Stage, installed, settings_for  # noqa: E402
from totemd_bench.watch import Watchers  # noqa: E402
from totemd_lab.namespaces import CorosyncNode  # noqa: E402

SLOW_S = 0.5
FORM_S = 120.0
SETTLE_S = 0.5
KINDS = ("open", "sealed", "mixed", "real")


class Rounds:
    """One ring, whose nodes are stopped and started again and again."""

    def __init__(self, ring: Ring, seed: int) -> None:
        self._ring = ring
        self._random = random.Random(seed)
        self.durations_s: list[float] = []

    def play(self, count: int) -> None:
        """Play `count` rounds. Raises RingError if the ring does not form (again)."""
        ring = self._ring
        ring.start(at_once=False)
        everyone = [node.nodeid for node in ring.nodes]
        for number in range(count):
            self._wait(everyone, everyone)
            time.sleep(SETTLE_S)
            chosen = set(self._random.sample(everyone, self._random.randint(2, len(everyone) - 1)))
            rest = [nodeid for nodeid in everyone if nodeid not in chosen]
            self.durations_s.append(self._stop(chosen, rest))
            print(
                f"  {number + 1}: {sorted(chosen)} stopped, {self.durations_s[-1]:.3f} s", file=sys.stderr, flush=True
            )
            for node in ring.nodes:
                if node.nodeid in chosen:
                    if isinstance(node, CorosyncNode):
                        # corosync daemons that start simultaneously may abort.
                        time.sleep(SETTLE_S)
                    ring.start_node(node)

    def _wait(self, watched: list[int], members: list[int]) -> None:
        watchers = Watchers(self._ring, [node for node in self._ring.nodes if node.nodeid in watched])
        try:
            watchers.wait(members, FORM_S)
        finally:
            watchers.close()

    def _stop(self, chosen: set[int], rest: list[int]) -> float:
        ring = self._ring
        watchers = Watchers(ring, [node for node in ring.nodes if node.nodeid in rest])
        try:
            watchers.wait([node.nodeid for node in ring.nodes], FORM_S)
            leaving = [node for node in ring.nodes if node.nodeid in chosen]
            begin = time.monotonic_ns()
            for node in leaving:
                os.kill(node.pid, signal.SIGTERM)
            views = watchers.wait(rest, FORM_S)
            for node in leaving:
                node.wait_end(FORM_S)
        finally:
            watchers.close()
        return (max(view.time_ns for view in views.values()) - begin) / 1e9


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
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=5, help="nodes of each ring (default 5)")
    parser.add_argument("--rounds", type=int, default=100, help="stops in each ring (default 100)")
    parser.add_argument("--seed", type=int, default=1, help="selects the nodes to stop (default 1)")
    parser.add_argument("--rings", default=",".join(KINDS), help=f"any of{', '.join(KINDS)} (default: all)")
    parser.add_argument("--python", default=sys.executable, help="the interpreter that runs totemd")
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
            stage = Stage(arguments.nodes, settings_for(arguments.nodes, Options()))
            real = range(2, arguments.nodes + 1, 2) if kind == "mixed" else ()
            ring = Ring(stage, engine, Path(directory, kind), programs, real)
            rounds = Rounds(ring, arguments.seed)
            print(f"{kind}:", file=sys.stderr, flush=True)
            try:
                rounds.play(arguments.rounds)
            except RingError as error:
                lines.append(f"{kind:8} ended early: {error}")
            except KeyboardInterrupt:
                arguments.rounds = 0
            finally:
                ring.stop()
                stage.close()
            lines.append(report(kind, rounds.durations_s))
            if not arguments.rounds:
                break
    print("\n".join(lines))
    return 0


if __name__ == "__main__":
    sys.exit(main())
