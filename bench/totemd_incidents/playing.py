"""Plays one run on real nodes and reports its result."""

import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from totemd_incidents import scoring
from totemd_incidents.faults import inject
from totemd_incidents.plan import Run
from totemd_incidents.stage import Stage, staged
from totemd_lab.places import LabError


@dataclass(frozen=True)
class Seen:
    """The observations of a run. `false_healthy` and `samples` cover all observed nodes, the rest the observer only."""

    why: dict[str, Any]
    verdict: str
    members: tuple[int, ...] | None
    outage_s: dict[str, float]
    samples: int
    false_healthy: int
    tracebacks: list[str] = field(default_factory=list)
    """The logs that contain a traceback."""

    def __str__(self) -> str:
        outages = ", ".join(f"{what} {seconds} s" for what, seconds in self.outage_s.items())
        lines = [
            f"first: {self.why['cause']} {self.why['nodes']}: {self.why['sentence']}",
            f"verdict {self.verdict}; members {self.members or 'changing'}; longest outage: {outages}",
        ]
        if self.false_healthy:
            lines.append(f"HEALTHY DURING AN OUTAGE in {self.false_healthy} of {self.samples} samples")
        lines += [f"TRACEBACK in {name}" for name in self.tracebacks]
        return "\n".join(f"    {line}" for line in lines)


@dataclass(frozen=True)
class Result:
    """A run and its score. The score is "error" if the run could not be staged."""

    run: Run
    score: str
    seen: Seen | None = None
    error: str = ""

    def __str__(self) -> str:
        truth = "".join(f"    truth: {incident.kind}: {incident}\n" for incident in self.run.incidents)
        return f"{self.run.number}. {self.score.upper()} ({self.run})\n{truth}{self.seen or '    ' + self.error}"


def play(run: Run, hold_s: float, keep: Path | None) -> Result:
    """Start the cluster, inject the incidents, and ask for the diagnosis after `hold_s`."""
    try:
        with staged(run, keep) as stage:
            stage.start()
            stage.observe(sorted({run.observer, *(each.nodes[0] for each in run.incidents if each.nodes)}))
            # Let the daemons probe each other's hosts, as those of any established cluster have done.
            time.sleep(2.0)
            for incident in run.incidents:
                inject(stage, incident)
            time.sleep(hold_s)
            seen = look(stage)
    except (LabError, subprocess.TimeoutExpired) as error:
        return Result(run, "error", error=str(error))
    return Result(run, scoring.score(run, seen.why), seen)


def look(stage: Stage) -> Seen:
    """Ask the observer for its diagnosis, and evaluate the samples so far."""
    observer = stage.plan.observer
    why, view = stage.why(observer), stage.nodes[observer].view()
    records = {nodeid: stage.records(nodeid) for nodeid in stage.observed}
    own, now = records[observer], time.monotonic()
    operations = sorted({each["what"] for each in own} - {"health"})
    after_start = [each for each in own if each["began"] > stage.healthy_at]
    logs = sorted(stage.directory.glob("*/*log"))
    return Seen(
        why,
        verdict=[each["verdict"] for each in own if "verdict" in each][-1],
        members=None if view is None else view.members,
        outage_s={what: round(scoring.longest_outage_s(after_start, what, now), 1) for what in operations},
        samples=sum("verdict" in each for of_node in records.values() for each in of_node),
        false_healthy=sum(map(scoring.false_healthy, records.values())),
        tracebacks=[str(log.relative_to(stage.directory)) for log in logs if b"Traceback" in log.read_bytes()],
    )
