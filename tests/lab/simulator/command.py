"""Simulates one cluster for each seed in worker processes, shows the progress, and reports violated guarantees."""

import gc
import json
import multiprocessing
import os
import shlex
import signal
import sys
import time
from argparse import Namespace
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, field
from pathlib import Path
from statistics import median
from typing import Any, Final, TextIO

from simulator.history import Violation
from simulator.run import Outcome, run_seed
from simulator.schedules.faults import preset
from simulator.schedules.schedule import NODES_MAX, Schedule, decode_schedule, encode_schedule
from simulator.schedules.shrink import shrink
from simulator.trace import Trace
from totemd.errors import OperatorError
from totemd.presentation.terminal.command_line import WrongUsage
from totemd.record import record
from totemd.written import decode_text

EXIT_VIOLATION: Final = 1
EXIT_INTERRUPTED: Final = 130

CHUNK: Final = 8
"""The number of simulation runs (one per random seed) that are handed to a worker process at a time."""

# If the output is not a terminal, the interval is ten times as long.
PROGRESS_S: Final = 1.0
"""The interval between the progress updates that `make simulate` prints on a terminal."""


@record
class Job:
    """The settings shared by all runs of one `make simulate` command: cluster sizes and kinds of faults to
    inject.
    """

    nodes: tuple[int, int]
    faults: str


@record
class Verdict:
    """The result of simulating one seed: the guarantees that were violated, and the length of the simulation."""

    seed: int
    violations: list[Violation]
    virtual_s: float
    steps: int
    packets: int
    figures: dict[str, float] = field(default_factory=dict)


def parse_nodes(text: str) -> tuple[int, int]:
    """Parse a size or range such as `3` or `2-9`. Raise OperatorError if invalid or outside 1 to NODES_MAX."""
    least, dash, most = text.partition("-")
    try:
        nodes = int(least), int(most if dash else least)
    except ValueError:
        nodes = 0, 0
    if not 1 <= nodes[0] <= nodes[1] <= NODES_MAX:
        raise OperatorError(f"invalid --nodes {text!r}: expected 1 to {NODES_MAX}, or a range such as 2-9")
    return nodes


def simulate(arguments: Namespace) -> int:
    """Run `make simulate` and return its exit status."""
    try:
        job = Job(parse_nodes(arguments.nodes), arguments.faults)
        preset(job.faults)
        schedule = _read_schedule(arguments.schedule) if arguments.schedule is not None else None
    except OperatorError as error:
        raise WrongUsage(str(error)) from error
    if schedule is not None or arguments.trace is not None or (arguments.seed is not None and arguments.seeds is None):
        return _run_one(job, arguments, schedule)
    return _run_many(job, arguments)


def _read_schedule(path: str) -> Schedule:
    try:
        text = decode_text(Path(path).read_bytes(), path)
    except OSError as error:
        raise OperatorError(f"cannot read the schedule {path}: {error}") from error
    return decode_schedule(text, path)


# One run


def _run_one(job: Job, arguments: Namespace, schedule: Schedule | None) -> int:
    seed = schedule.seed if schedule is not None else arguments.seed or 0
    file: TextIO | None = None
    try:
        if arguments.trace is not None:
            # With `--trace -` the trace takes standard output, and the report moves to standard error.
            file = sys.stdout if arguments.trace == "-" else open(arguments.trace, "w", encoding="utf-8")  # noqa: SIM115
        trace = Trace(file.write if file is not None else None)
        outcome = run_seed(seed, nodes=job.nodes, faults=preset(job.faults), schedule=schedule, trace=trace)
    except OSError as error:
        raise WrongUsage(f"cannot write the trace {arguments.trace}: {error}") from error
    except OperatorError as error:
        raise WrongUsage(str(error)) from error
    finally:
        if file is not None and file is not sys.stdout:
            file.close()
    out = sys.stderr if arguments.trace == "-" else sys.stdout
    if arguments.json:
        print(json.dumps(_outcome_json(outcome)), file=out)
    else:
        print(
            f"seed {outcome.seed}: {outcome.schedule.nodes} nodes, {outcome.virtual_s:.1f} s simulated, "
            f"{outcome.steps} steps, {outcome.packets} packets, trace sha256 {outcome.trace_digest}",
            file=out,
        )
        if outcome.figures:
            print(", ".join(f"{name} {value:.3g}" for name, value in outcome.figures.items()), file=out)
    if not outcome.violations:
        if arguments.save is not None:
            _save(Path(arguments.save), encode_schedule(outcome.schedule), out)
        return 0
    _report(job, outcome.schedule, outcome.violations, arguments, given=schedule is not None)
    return EXIT_VIOLATION


def _outcome_json(outcome: Outcome) -> dict[str, Any]:
    return {
        "seed": outcome.seed,
        "nodes": outcome.schedule.nodes,
        "virtual_s": round(outcome.virtual_s, 6),
        "settled_s": outcome.settled_s if outcome.settled_s is None else round(outcome.settled_s, 6),
        "steps": outcome.steps,
        "packets": outcome.packets,
        "trace_sha256": outcome.trace_digest,
        "figures": outcome.figures,
        "violations": [asdict(violation) for violation in outcome.violations],
    }


# Many runs


def _run_seeds(work: tuple[Job, range]) -> list[Verdict]:
    """Simulate one cluster for each seed in a range, and return the results. This runs in a worker process."""
    job, seeds = work
    faults = preset(job.faults)
    verdicts = []
    for seed in seeds:
        outcome = run_seed(seed, nodes=job.nodes, faults=faults)
        verdicts.append(
            Verdict(seed, outcome.violations, outcome.virtual_s, outcome.steps, outcome.packets, outcome.figures)
        )
        del outcome
        # A simulated world is full of reference cycles, so collect it in one pass after the run.
        gc.collect()
    return verdicts


def _prepare_worker() -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # Garbage collection during a run takes a quarter of the time and frees little.
    gc.disable()
    gc.freeze()


class _Progress:
    """The running totals of finished simulation runs, which are printed periodically as a progress line."""

    def __init__(self, total: int, *, quiet: bool) -> None:
        self.total = total
        self.seeds = 0
        self.virtual_s = 0.0
        self.steps = 0
        self.packets = 0
        self.figures: dict[str, list[tuple[float, int]]] = {}
        """The values of each measured figure, with their seeds."""
        self._begin = time.monotonic()
        self._shown = self._begin
        self._terminal = sys.stderr.isatty()
        self._quiet = quiet

    @property
    def wall_s(self) -> float:
        return time.monotonic() - self._begin

    def count(self, verdict: Verdict) -> None:
        self.seeds += 1
        self.virtual_s += verdict.virtual_s
        self.steps += verdict.steps
        self.packets += verdict.packets
        for name, value in verdict.figures.items():
            self.figures.setdefault(name, []).append((value, verdict.seed))
        every_s = PROGRESS_S if self._terminal else 10 * PROGRESS_S
        if not self._quiet and time.monotonic() - self._shown >= every_s:
            self._shown = time.monotonic()
            text = f"{self.seeds} of {self.total} seeds, {self._rates()}"
            print(f"\r{text}\033[K" if self._terminal else text, end="" if self._terminal else "\n", file=sys.stderr)
            sys.stderr.flush()

    def clear(self) -> None:
        """Erase the progress line before other output."""
        if self._terminal and not self._quiet:
            print("\r\033[K", end="", file=sys.stderr, flush=True)

    def _rates(self) -> str:
        wall_s = max(self.wall_s, 1e-9)
        return f"{self.seeds / wall_s:.1f} seeds/s, {self.virtual_s:.0f} s simulated"

    def summary(self, job: Job, violations: int, *, interrupted: bool) -> str:
        least, most = job.nodes
        what = f"{self.seeds} seeds on clusters of {least} to {most} nodes (--faults {job.faults}): " + (
            "no violation" if not violations else f"violations: {violations} seeds"
        )
        figures = f"{self.wall_s:.1f} s, {self._rates()}, {self.steps} steps, {self.packets} packets"
        for name, values in self.figures.items():
            (low, low_seed), (high, high_seed) = min(values), max(values)
            figures += (
                f"\n{name} in {len(values)} runs: median {median(value for value, _ in values):.3g}, "
                f"from {low:.3g} (seed {low_seed}) to {high:.3g} (seed {high_seed})"
            )
        return f"{'interrupted after ' if interrupted else ''}{what}\n{figures}"


def _verdicts(job: Job, seeds: range, jobs: int) -> Iterator[Verdict]:
    chunks = [(job, seeds[begin : begin + CHUNK]) for begin in range(0, len(seeds), CHUNK)]
    if jobs == 1:
        for chunk in chunks:
            for seed in chunk[1]:
                yield from _run_seeds((job, range(seed, seed + 1)))
        return
    context = multiprocessing.get_context("fork")
    # Only the parent handles Ctrl-C: it prints the summary and stops the workers. Block SIGINT while forking, so that
    # the workers never see it. The parent receives a pending one afterwards.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        pool = context.Pool(min(jobs, len(chunks)), initializer=_prepare_worker)
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
    with pool:
        for verdicts in pool.imap_unordered(_run_seeds, chunks):
            yield from verdicts


def _run_many(job: Job, arguments: Namespace) -> int:
    first = arguments.seed or 0
    seeds = range(first, first + (arguments.seeds if arguments.seeds is not None else 100))
    progress = _Progress(len(seeds), quiet=arguments.json)
    failed: list[Verdict] = []
    interrupted = False
    verdicts = _verdicts(job, seeds, arguments.jobs or os.cpu_count() or 1)
    try:
        for verdict in verdicts:
            progress.count(verdict)
            if verdict.violations:
                failed.append(verdict)
                if not arguments.keep_going:
                    break
                first_found = verdict.violations[0]
                progress.clear()
                text = f"seed {verdict.seed}: {first_found.property} [{first_found.anchor}]: {first_found.text}"
                print(text, file=sys.stderr, flush=True)
        verdicts.close()  # type: ignore[attr-defined]
        for verdict in failed[:1]:
            progress.clear()
            outcome = run_seed(verdict.seed, nodes=job.nodes, faults=preset(job.faults))
            _report(job, outcome.schedule, outcome.violations, arguments, given=False)
    except KeyboardInterrupt:
        interrupted = True
        with suppress(KeyboardInterrupt):
            verdicts.close()  # type: ignore[attr-defined]
    progress.clear()
    failed.sort(key=lambda verdict: verdict.seed)
    if arguments.json:
        print(json.dumps(_summary_json(job, progress, failed, interrupted)))
    else:
        print(progress.summary(job, len(failed), interrupted=interrupted))
    if failed:
        return EXIT_VIOLATION
    return EXIT_INTERRUPTED if interrupted else 0


def _summary_json(job: Job, progress: _Progress, failed: list[Verdict], interrupted: bool) -> dict[str, Any]:
    wall_s = progress.wall_s
    return {
        "seeds": progress.seeds,
        "nodes": list(job.nodes),
        "faults": job.faults,
        "interrupted": interrupted,
        "wall_s": round(wall_s, 3),
        "seeds_per_s": round(progress.seeds / wall_s, 2) if wall_s else None,
        "virtual_s": round(progress.virtual_s, 3),
        "steps": progress.steps,
        "packets": progress.packets,
        "figures": {name: {str(seed): value for value, seed in values} for name, values in progress.figures.items()},
        "failed": [
            {"seed": verdict.seed, "violations": [asdict(violation) for violation in verdict.violations]}
            for verdict in failed
        ],
    }


# Failure reports


def _report(job: Job, schedule: Schedule, violations: list[Violation], arguments: Namespace, *, given: bool) -> None:
    """Report a failed simulation: the violated guarantees, the minimized fault schedule and the command to replay it.

    `given` means that the user supplied the schedule instead of a seed. With --json, the report goes to standard error.
    """
    out = sys.stderr if arguments.json or arguments.trace == "-" else sys.stdout
    for violation in violations[:5]:
        print(f"VIOLATION {violation.property} [{violation.anchor}] at {violation.time:.3f} s", file=out)
        print(f"  {violation.text}", file=out)
    if len(violations) > 5:
        print(f"  and {len(violations) - 5} more", file=out)
    if not given:
        least, most = job.nodes
        words = ["--seed", str(schedule.seed), "--nodes", f"{least}-{most}"]
        print(f"replay: {_command([*words, '--faults', job.faults])}", file=out)
    if arguments.no_shrink:
        if arguments.save is not None:
            _save(Path(arguments.save), encode_schedule(schedule), out)
        return
    print("minimizing the schedule ...", file=out, flush=True)
    small, runs = shrink(schedule, lambda candidate: _violates(candidate, violations[0].property, job))
    path = Path(arguments.save or f"simulate-{schedule.seed}.txt")
    text = f"# {violations[0].property} [{violations[0].anchor}]\n{encode_schedule(small)}"
    print(
        f"minimized the fault schedule from {len(schedule.actions)} to {len(small.actions)} actions in {runs} runs:",
        file=out,
    )
    print("\n".join(f"  {line}" for line in text.splitlines()), file=out)
    _save(path, text, out)


def _command(options: list[str]) -> str:
    return f"make simulate SIMULATE_ARGS={shlex.quote(shlex.join(options))}"


def _save(path: Path, text: str, out: TextIO) -> None:
    """Write a simulation's fault schedule to a file, and print the command that replays it."""
    try:
        path.write_text(text, encoding="utf-8")
    except OSError as error:
        print(f"cannot save the fault schedule as {path}: {error}", file=out)
        return
    print(f"replay: {_command(['--schedule', str(path), '--trace', '-'])}", file=out)


def _violates(schedule: Schedule, guarantee: str, job: Job) -> bool:
    try:
        outcome = run_seed(schedule.seed, nodes=job.nodes, faults=preset(job.faults), schedule=schedule)
    except OperatorError:
        # The shrunk schedule is not a valid configuration.
        return False
    return any(violation.property == guarantee for violation in outcome.violations)
