"""Play generated splits, outages, reloads and restarts on corosync and on totemd, and compare what clients see.

Needs root, corosync, gcc, libcpg-dev and libquorum-dev. Each round has the next seed and two new clusters.
Exits with 1 if totemd differs, and with 2 if corosync breaks a rule or the lab fails.
"""

import argparse
import ctypes
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from dataclasses import dataclass, field
from itertools import count
from math import inf
from pathlib import Path
from subprocess import TimeoutExpired

from totemd_lab import fork_server
from totemd_lab.beside import SUBJECT
from totemd_lab.loads import compile_client
from totemd_lab.parity.playing import SOURCE, Setup, play
from totemd_lab.parity.records import Record
from totemd_lab.parity.rules import absence_s, judge, lone_writes
from totemd_lab.parity.schedule import EPISODES, Round, draw_round
from totemd_lab.places import PYTHON, LabError
from totemd_lab.released import install_released

KINDS = {"corosync": "C", "totemd": SUBJECT}


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m totemd_lab.parity", description=__doc__)
    parser.add_argument("--seconds", type=float, help="start rounds and steps for this long (default: one round)")
    parser.add_argument("--seed", type=int, default=0, help="the first round's seed (default: %(default)s)")
    parser.add_argument("--release", metavar="COMMIT", help="run this commit, as plain Python, not the work tree")
    parser.add_argument("--managed", action="store_true", help="run totemd as a managed cluster")
    parser.add_argument("--episode", nargs="+", default=[], choices=EPISODES, help="play these in every round")
    parser.add_argument("--totem", nargs="+", default=[], metavar="KEY=VALUE", help="add these to both files")
    parser.add_argument("--clusters", type=int, default=8, help="how many run at a time (default: %(default)s)")
    parser.add_argument("--keep", action="store_true", help="also keep the files of rounds without a finding")
    return parser.parse_args()


@dataclass
class Tally:
    """The figures of a run. The counters are by daemon."""

    rounds: int = 0
    steps: int = 0
    errors: int = 0
    findings: Counter[str] = field(default_factory=Counter)
    lone_writes: Counter[str] = field(default_factory=Counter)
    absence_s: Counter[str] = field(default_factory=Counter)

    def add(self, plan: Round, records: dict[str, Record]) -> bool:
        """Judge and print a round. Return whether it has no finding."""
        self.rounds += 1
        print(f"{plan}; figures for {' / '.join(records)}")
        for index, pair in enumerate(zip(*(record.played for record in records.values()), strict=False)):
            self.steps += 1
            absences, lones = [], []
            for (name, record), played in zip(records.items(), pair, strict=True):
                absences.append(max(absence_s(record, played, node) for node in plan.nodes))
                lones.append(len(lone_writes(record, played)))
                self.absence_s[name] += absences[-1]
                self.lone_writes[name] += lones[-1]
            figures = "absent {:4.1f} / {:4.1f} s, lone writes {} / {}".format(*absences, *lones)
            print(f"  {index:2} {plan.steps[index]!s:48} {figures}")
        before = self.findings.total()
        for name, reference in (("corosync", None), ("totemd", records["corosync"])):
            for found in judge(records[name], reference):
                self.findings[name] += 1
                label = "DIFFERENCE" if reference else "WRONG RULE, corosync breaks it"
                print(
                    f"  {label}: {found.rule}, step {found.step}, node {found.node} at {found.time:.3f}: {found.text}"
                )
        return self.findings.total() == before

    def __str__(self) -> str:
        lines = [f"{self.rounds} rounds, {self.steps} steps compared, {self.errors} errors of the lab"]
        for name in KINDS:
            figures = f"absent for {self.absence_s[name]:.0f} s, {self.lone_writes[name]} lone writes"
            lines.append(f"{name}: {self.findings[name]} findings, {figures}")
        return "\n".join(lines)


def _prepare_worker() -> None:
    ctypes.CDLL(None).prctl(fork_server.PR_SET_PDEATHSIG, signal.SIGKILL)
    # Imports would take more CPU time than the rounds.
    fork_server.enabled = True


def _conclude(plan: Round, plays: dict[str, Future[Record]], directory: Path, tally: Tally, *, keep: bool) -> None:
    try:
        is_clean = tally.add(plan, {name: future.result() for name, future in plays.items()})
    except (LabError, TimeoutExpired) as error:
        print(f"{plan}\n  ERROR: {error}")
        tally.errors += 1
        is_clean = False
    if is_clean and not keep:
        shutil.rmtree(directory)
    else:
        print(f"  events, logs and files are in {directory}")
    sys.stdout.flush()


def _run(options: argparse.Namespace, setup: Setup, directory: Path) -> Tally:
    tally = Tally()
    seeds = count(options.seed) if options.seconds else iter([options.seed])
    running: dict[Round, dict[str, Future[Record]]] = {}
    with ProcessPoolExecutor(options.clusters, initializer=_prepare_worker) as pool:
        while True:
            busy = [future for plays in running.values() for future in plays.values() if not future.done()]
            has_room = len(busy) < options.clusters and time.monotonic() < setup.deadline
            if has_room and (seed := next(seeds, None)) is not None:
                plan = draw_round(seed, options.episode, managed=options.managed)
                running[plan] = {
                    name: pool.submit(play, plan, kind, directory / str(seed) / name, setup)
                    for name, kind in KINDS.items()
                }
                continue
            if not running:
                return tally
            wait(busy, return_when=FIRST_COMPLETED)
            for plan in [plan for plan, plays in running.items() if all(map(Future.done, plays.values()))]:
                _conclude(plan, running.pop(plan), directory / str(plan.seed), tally, keep=options.keep)


def main() -> int:
    options = _parse()
    python = install_released(options.release, plain=True).python if options.release else PYTHON
    totem = dict(setting.split("=", 1) for setting in options.totem)
    directory = Path(tempfile.mkdtemp(prefix="parity-"))
    with tempfile.TemporaryDirectory() as scratch:
        client = compile_client(SOURCE, Path(scratch), "-lquorum")
        tally = _run(options, Setup(client, python, totem, time.monotonic() + (options.seconds or inf)), directory)
    if not any(directory.iterdir()):
        directory.rmdir()
    print(tally)
    if tally.findings["totemd"]:
        return 1
    return 2 if tally.findings["corosync"] or tally.errors or not tally.steps else 0


if __name__ == "__main__":
    sys.exit(main())
