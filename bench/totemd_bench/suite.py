"""Run the plan: start, measure and stop each ring, and collect the results."""

import math
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from simulator.schedules.disturbances import LOSS_PERCENT
from totemd_bench import changes, disturbances, failures, files, scarcity
from totemd_bench.figures import Figures
from totemd_bench.loads import LoadRun
from totemd_bench.plan import (
    CUT_NETWORK,
    DETECT,
    ETCD,
    FILES,
    IDEAL,
    LOSSY,
    QUOTA,
    SCARCE,
    Network,
    Options,
    Step,
    Task,
    expected_begin_s,
    expected_s,
    expected_step_s,
    schedule,
    skipped,
)
from totemd_bench.stage import Programs, Ring, RingError, settings_for, switch_command
from totemd_lab.faults import lossy, multicast_lost
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.places import LabError

OUT_OF_TIME: Final = ": the time was up before "
"""In a note, this stands between a ring and the cells that it did not reach."""

FORM_ATTEMPTS: Final = 3
FAILURES_MAX: Final = 2
"""A ring on which this many steps fail in a row is taken to be stuck, and is replaced."""
SLUGGISH_S: Final = 20.0
"""Damps the estimate of the remaining time by assuming that this many seconds have run on schedule."""


@dataclass(frozen=True)
class Key:
    """Identifies a measurement."""

    cell: str
    nodes: int
    engine: str
    client: str


type Outcome = Figures | str
"""One round's metrics, or the reason why it failed."""


@dataclass
class Results:
    """The results collected so far."""

    rounds: dict[Key, list[Outcome]] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    """Remarks for the report, such as rings that had to be restarted."""
    began: float = field(default_factory=time.time)
    took_s: float = 0.0
    interrupted: bool = False

    def add(self, key: Key, outcome: Outcome) -> None:
        """Record one round's outcome."""
        self.rounds.setdefault(key, []).append(outcome)

    def figures(self, key: Key) -> list[Figures]:
        """Return the metrics of the successful rounds."""
        return [outcome for outcome in self.rounds.get(key, ()) if not isinstance(outcome, str)]

    def failures(self, key: Key) -> list[str]:
        """Return the reasons for the failed rounds."""
        return [outcome for outcome in self.rounds.get(key, ()) if isinstance(outcome, str)]


class Suite:
    """A run of the benchmark."""

    def __init__(
        self, options: Options, say: Callable[[str], None] | None = None, save: Callable[[Results], None] | None = None
    ) -> None:
        """`say` gets the progress lines, and `save` the results after each step."""
        self._save = save
        self._options = options
        self._say = say or (lambda text: print(text, file=sys.stderr, flush=True))
        self.results = Results(notes=skipped(options))
        self._tasks = schedule(options)
        self._begin = time.monotonic()
        self._expected_done = 0.0
        self._serial = 0

    def run(self) -> Results:
        """Run all tasks. If interrupted, return the partial results."""
        total = sum(expected_s(self._options, task) for task in self._tasks)
        self._say(f"{len(self._tasks)} rings, about {_minutes(total)}")
        try:
            with tempfile.TemporaryDirectory(prefix="bench") as directory:
                self._run_in(Path(directory))
        except KeyboardInterrupt:
            self.results.interrupted = True
        self.results.took_s = time.monotonic() - self._begin
        return self.results

    def _run_in(self, directory: Path) -> None:
        programs = Programs(directory / "programs", client_priority=self._options.client_priority)
        if any(cell.network != IDEAL for cell in self._options.cells):
            programs.switch = switch_command(directory / "programs", real_time=self._options.real_time)
        for number, task in enumerate(self._tasks):
            _Life(self, task, directory / str(number), programs).run()
            self._expected_done = sum(expected_s(self._options, done) for done in self._tasks[: number + 1])

    def remaining_s(self) -> float:
        """Return what is left of the time budget."""
        budget = self._options.budget_s
        return math.inf if budget is None else budget - (time.monotonic() - self._begin)

    def keep(self, task: Task, step: Step, outcome: Outcome) -> None:
        """Record an outcome and print progress."""
        key = Key(step.cell.name, task.nodes, task.engine.label, step.client)
        self.results.add(key, outcome)
        self.results.took_s = time.monotonic() - self._begin
        if self._save is not None:
            self._save(self.results)
        text = outcome if isinstance(outcome, str) else _progress(outcome)
        if step is task.steps[0]:
            self._expected_done += expected_begin_s(task)
        self._expected_done += expected_step_s(self._options, task, step)
        what = f"N={task.nodes} {task.engine.label}/{step.client} {step.cell.name} {len(self.results.rounds[key])}"
        self._say(f"{self._left()} {what}: {'FAILED: ' if isinstance(outcome, str) else ''}{text}")

    def note(self, text: str) -> None:
        """Record and print a remark."""
        self.results.notes.append(text)
        self._say(text)

    def serial(self) -> int:
        """Return a number that is unique within the run."""
        self._serial += 1
        return self._serial

    def measure(self, ring: Ring, step: Step) -> Figures:
        """One step on a formed ring. Raises RingError or OSError."""
        cell, options = step.cell, ring.options
        if cell.name == "form":
            return {"from_start": ring.formed_s}
        if cell.name == "idle":
            return changes.idle(ring, options.idle_s)
        if cell.name == "memory":
            return changes.memory(ring)
        if cell.name == "leave":
            return changes.leave(ring, options)
        if cell.name == "join":
            return changes.join(ring, options)
        if cell.name == "kill":
            return changes.kill(ring, options)
        if cell.base_name == QUOTA:
            return scarcity.split_under_quota(ring, ring.nodes[: len(ring.nodes) // 2])
        if cell.burst:
            slow = ring.nodes if cell.everyone else ring.nodes[-1:]
            return scarcity.transfer(ring, cell, slow, (len(ring.nodes) - 1) // 2, str(self.serial()))
        if cell.name == CUT_NETWORK:
            return failures.cut_network(ring, options)
        if cell.name == LOSSY:
            # The loss also hits the token.
            with lossy(*ring.nodes, percent=LOSS_PERCENT):
                return LoadRun(ring, step, options.disturbed_s, str(self.serial())).run()
        if cell.disturbs:
            return disturbances.disturbed(ring, options, self.note)
        if cell.cuts:
            return failures.cut(ring, options, cell)
        if cell.work == DETECT:
            key = Key(cell.name, len(ring.nodes), ring.engine.label, step.client)
            return failures.failure(ring, options, cell, len(self.results.rounds.get(key, ())))
        if cell.work == FILES and not cell.loads:
            return files.measure(ring, cell, options.seconds)

        def load() -> Figures:
            # The lowest node id is the representative, where an idle ring keeps its token.
            sender = len(ring.nodes) // 2 if options.table else 0
            return LoadRun(ring, step, options.sending_s(step), str(self.serial()), sender).run()

        if cell.work == FILES:
            return files.delivered_meanwhile(ring, cell, load)
        if cell.mixed:
            ring.wait_for_age(cell.age_s)
            return {"ring_age": ring.age_s()} | load()
        with multicast_lost(*ring.nodes if cell.loss_percent else (), percent=cell.loss_percent):
            return load()

    @property
    def options(self) -> Options:
        """The settings of this run."""
        return self._options

    def _left(self) -> str:
        elapsed = time.monotonic() - self._begin
        rest = sum(expected_s(self._options, task) for task in self._tasks) - self._expected_done
        left = rest * (elapsed + SLUGGISH_S) / (self._expected_done + SLUGGISH_S)
        if self._options.budget_s is not None:
            left = min(left, self._options.budget_s - elapsed)
        return f"[{elapsed:6.0f} s, about {_minutes(max(0.0, left))} left]"


class _Life:
    """Runs one task, replacing its ring if the ring breaks."""

    def __init__(self, suite: Suite, task: Task, directory: Path, programs: Programs) -> None:
        self._suite = suite
        self._task = task
        self._directory = directory
        self._programs = programs
        self._attempt = 0
        self._cannot_form = False
        self._ring: Ring | None = None

    def run(self) -> None:
        """Measure all steps; each gets an outcome."""
        failed = 0
        try:
            for index, step in enumerate(self._task.steps):
                if self._late(step):
                    names = ", ".join(step.cell.name for step in self._task.steps[index:])
                    who = f"{self._task.engine.label}, {self._task.nodes} nodes, round {self._task.round + 1}"
                    self._suite.note(f"{who}{OUT_OF_TIME}{names}")
                    break
                outcome = self._outcome(step)
                self._suite.keep(self._task, step, outcome)
                failed = failed + 1 if isinstance(outcome, str) else 0
                # What scarcity has done to a ring would count against the next step.
                spoilt = step.cell.base_name == QUOTA or (step.cell.work == SCARCE and _upset(outcome))
                if failed == FAILURES_MAX or spoilt:
                    failed = 0
                    self._stop()
        finally:
            self._stop()
            shutil.rmtree(self._directory, ignore_errors=True)

    def _late(self, step: Step) -> bool:
        # Include the startup time, to avoid starting a ring that there is no time to measure.
        begin = expected_begin_s(self._task) + step.cell.age_s if self._ring is None else 0.0
        return begin + expected_step_s(self._suite.options, self._task, step) > self._suite.remaining_s()

    def _outcome(self, step: Step) -> Outcome:
        try:
            if step.cell.network == IDEAL and self._ring is not None:
                self._ring.switch.set_network(IDEAL)
            if self._task.engine == ETCD:
                options, nodes = self._suite.options, self._task.nodes
                with NamespaceCluster(
                    self._directory / step.cell.name, "C" * nodes, settings_for(nodes, options)
                ) as lab:
                    return files.measure_etcd(lab, step.cell, options.seconds)
            if self._task.cold:
                return changes.cold_start(self._new_ring(), self._suite.options.bound_s)
            return self._suite.measure(self._formed(joining=step.cell.name == "join"), step)
        except (RingError, LabError, OSError, subprocess.TimeoutExpired) as error:
            return str(error)
        except Exception as error:
            # A fault of the benchmark in one step must not cost the rest of a long run.
            traceback.print_exc()
            return f"the benchmark itself failed: {error!r}"

    def _formed(self, *, joining: bool) -> Ring:
        """Return a complete ring, or one without the last node if `joining`. Raises RingError."""
        ring = self._ring
        missing = [] if ring is None else [node for node in ring.nodes if not node.running()]
        if ring is None or (missing and missing != ring.nodes[-1:]):
            ring = self._form()
        if joining and ring.nodes[-1].running():
            changes.leave(ring, ring.options)
        if not joining and not ring.nodes[-1].running():
            changes.join(ring, ring.options)
        return ring

    def _form(self) -> Ring:
        if self._cannot_form:
            raise RingError("no ring")
        reason = "the time was up"
        for _ in range(FORM_ATTEMPTS):
            if self._suite.remaining_s() <= 0:
                break
            ring = self._new_ring()
            try:
                # A network has its delay from the start. A sudden one, under load, looks like a queue.
                ring.switch.set_network(Network(self._task.steps[0].cell.network.delay_ms))
                changes.form(ring, min(30.0 + 3 * len(ring.nodes), self._suite.remaining_s()))
                return ring
            except (RingError, LabError) as error:
                reason = str(error)
                self._suite.note(f"{self._task.engine.label}, {self._task.nodes} nodes: no ring: {reason}")
        self._stop()
        self._cannot_form = True
        raise RingError(f"no ring: {reason}")

    def _new_ring(self) -> Ring:
        self._stop()
        self._attempt += 1
        directory = self._directory / str(self._attempt)
        options = self._suite.options.of_ring(self._task)
        self._ring = Ring(directory, self._task.engine, self._task.nodes, options, self._programs)
        return self._ring

    def _stop(self) -> None:
        if self._ring is not None:
            self._ring.close()
            self._ring = None


def _upset(outcome: Outcome) -> bool:
    return isinstance(outcome, str) or bool(outcome["upsets"])


def _progress(found: Figures) -> str:
    if "samples" not in found:
        return "  ".join(f"{name} {value:.4g}" for name, value in found.items())
    names = {"worst_p50": "p50", "worst_p99": "p99", "far_max": "max", "send_lag": "send lag"}
    latencies = "  ".join(f"{short} {found[name] / 1000:.2f}" for name, short in names.items() if name in found)
    switch = ""
    if "switch_frames" in found:
        switch = (
            "  switch: lost {switch_lost:.0f} of {switch_frames:.0f}, dropped {switch_dropped:.0f}, "
            "late {switch_late_p50:.0f} / {switch_late_p99:.0f} us, CPU {switch_cpu:.0f} %"
        ).format_map(found)
    return (
        f"{latencies} ms  CPU {found['cpu_per_message']:.0f} us  datagrams {found['datagrams']:.1f}  "
        f"wake-ups {found['wakeups']:.1f}  samples {found['samples']:.0f}  ring's age {found['ring_age']:.0f} s{switch}"
    )


def _minutes(seconds: float) -> str:
    return f"{seconds:.0f} s" if seconds < 120 else f"{seconds / 60:.0f} min"
