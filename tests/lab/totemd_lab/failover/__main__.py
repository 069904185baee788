"""Run generated services and events on booted hosts, and judge them from outside. Needs root.

Each round has the next seed and a new cluster, and ends at its first violation. Exits with 1 if any round fails.
In two rounds of four, hosts have their own disks and run out of memory, tasks or descriptors.
"""

import argparse
import os
import sys
import time
from contextlib import ExitStack
from subprocess import TimeoutExpired

from totemd_lab.booted.hardware import REQUIREMENTS, can_limit
from totemd_lab.builds import snapshot
from totemd_lab.failover import pressure, rounds
from totemd_lab.failover.graphs import SHAPES
from totemd_lab.failover.steps import STEPS
from totemd_lab.judges.services import Violation
from totemd_lab.places import LabError


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m totemd_lab.failover", description=__doc__)
    parser.add_argument("--seconds", type=float, help="start rounds and events for this long (default: one round)")
    parser.add_argument("--seed", type=int, default=0, help="the first round's seed (default: %(default)s)")
    parser.add_argument("--release", default="", metavar="COMMIT", help="run this commit instead of the work tree")
    shortages = f"{{{','.join(pressure.SHORTAGES)}}}[-on-standby][+FAULT], with the faults {', '.join(pressure.FAULTS)}"
    for flag, names, shown in (
        ("--shape", [*SHAPES], [*SHAPES]),
        ("--event", [*STEPS, *pressure.EVENTS], [*STEPS, shortages]),
    ):
        parser.add_argument(flag, nargs="+", choices=names, default=(), metavar="NAME", help=f"use: {', '.join(shown)}")
    parser.add_argument(
        "--pressure", action=argparse.BooleanOptionalAction, help="draw shortages in all rounds, or in none"
    )
    parser.add_argument("--crowd", type=int, choices=range(97), metavar="N", help="add N slow-stopping services")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("needs root")
    if not can_limit():
        lack = f"shortages need {REQUIREMENTS}"
        if arguments.pressure or set(arguments.event) - set(STEPS):
            parser.error(lack)
        print(f"Drawing no pressure faults: {lack}")
        arguments.pressure = False
    passed, failed, figures = [], [], pressure.Figures()
    with ExitStack() as stack:
        image, began = snapshot(stack, arguments.release), time.monotonic()
        deadline = began + (arguments.seconds or float("inf"))
        for seed in range(arguments.seed, arguments.seed + (10_000 if arguments.seconds else 1)):
            starved = seed % 4 >= 2 if arguments.pressure is None else arguments.pressure
            drawn = rounds.draw(seed, arguments.shape, arguments.event, arguments.crowd, starved=starved)
            try:
                passed.append(rounds.play(drawn, image, deadline, figures=figures))
            except (Violation, LabError, TimeoutExpired) as error:
                print(f"FAILED: seed {seed}: {error}", flush=True)
                failed.append(seed)
            if time.monotonic() > deadline:
                break
    seconds = time.monotonic() - began
    print(figures)
    print(f"{len(passed)} rounds with {sum(passed)} events passed in {seconds:.0f} s; failed seeds: {failed}")
    return int(bool(failed))


if __name__ == "__main__":
    sys.exit(main())
