"""A round: a new cluster, with the services and events that one seed draws. The hosts' timing is not reproducible."""

import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path
from random import Random

from totemd_lab.booted import Image
from totemd_lab.failover import absences, graphs, jobs, pressure, steps
from totemd_lab.failover.debian import MANAGERS, DebianServers
from totemd_lab.judges.services import Judge

SERVICES = 4
CROWD = 40


@dataclass(frozen=True)
class Round:
    seed: int
    managers: list[str]
    services: list[graphs.Service]
    events: list[tuple[str, graphs.Service]]


def draw(
    seed: int,
    shapes: Sequence[str] = (),
    events: Sequence[str] = (),
    crowd: int | None = None,
    *,
    starved: bool = False,
) -> Round:
    """Draw a round. The other arguments replace what the seed would choose.

    An even seed and its successor share all kinds of event between them. Every fifth seed has a crowd of slow services.
    A scheduled job runs beside the other services, unless only other `events` are asked for.
    A round that is `starved` has mostly pressure events instead, a mount and a check command.
    It also has a power cut, a change while a host is off, and crashes of the runner.
    """
    random = Random(seed)
    job_events = [event for event in events if event in jobs.EVENTS] if events else [*jobs.EVENTS][seed % 2 :: 2]
    managers = random.sample([*MANAGERS, random.choice(MANAGERS)], 3)
    drawn_shapes = random.sample(list(graphs.SHAPES), 6)
    if starved:
        drawn_shapes = list(dict.fromkeys([random.choice(("mount", "listed-mount")), *drawn_shapes]))
        mixed = [*pressure.draw_events(random), "power-off", random.choice(list(steps.STEPS))]
        mixed.append([*absences.EVENTS][seed % len(absences.EVENTS)])
        mixed.append("crash-loop" if seed % 2 else "kill-runner")
        events = events or random.sample(mixed, len(mixed))
    chosen = list(dict.fromkeys(shapes)) or drawn_shapes
    services = [graphs.draw_service(random, index, chosen[index::SERVICES]) for index in range(len(chosen[:SERVICES]))]
    if starved:
        services[0].options += " --check-command true"
    slow = graphs.crowd((CROWD if seed % 5 == 4 else 0) if crowd is None else crowd)
    # The crowd is on one node only until its first failover.
    planned = [("busy-cut", service) for service in slow[:1]]
    for event in events or Random(seed // 2).sample(list(steps.STEPS), len(steps.STEPS))[seed % 2 :: 2]:
        if event in jobs.EVENTS:
            continue
        if suitable := [service for service in services if steps.applies(event, service)]:
            planned.append((event, random.choice(suitable)))
    if job_events:
        timed = Random(f"{seed}/jobs")
        slow.append(jobs.draw_service(timed))
        for index, event in enumerate(job_events):
            planned.insert(len(planned) if events and not starved else 2 * index + 1, (event, slow[-1]))
    return Round(seed, managers, services + slow, planned)


@contextmanager
def judged(
    image: Image,
    managers: Sequence[str] = (*MANAGERS, MANAGERS[0]),
    evidence: Path | None = None,
    servers: type[DebianServers] = DebianServers,
) -> Iterator[Judge]:
    """Boot a cluster with a judge. After a failure, save the hosts' journals and the unit files in `evidence`."""
    with ExitStack() as stack:
        judge = Judge(stack, servers(stack, image, managers))
        try:
            yield judge
        except Exception:
            evidence = evidence or Path(tempfile.mkdtemp(prefix="totemd-failover-"))
            judge.cluster.save_journals(evidence)
            files = {name: text for service in judge.services for name, text in service.files.items()}
            (evidence / "units").write_text("".join(f"# {name}\n{text}\n" for name, text in files.items()))
            print(f"The journals and unit files are in {evidence}", flush=True)
            raise


def play(
    drawn: Round,
    image: Image,
    deadline: float = inf,
    evidence: Path | None = None,
    figures: pressure.Figures | None = None,
) -> int:
    """Play a round, and return the number of its events that began before `deadline`. Raises Violation."""
    print(f"[{time.monotonic():.1f}] seed {drawn.seed}: {len(drawn.services)} services, {drawn.managers}", flush=True)
    for service in drawn.services[:SERVICES]:
        print(f"  {service.add_command}  # enabled: {service.enabled}, running on: {service.running_on}", flush=True)
    if any(event in pressure.EVENTS for event, _ in drawn.events):
        image = replace(image, own_hardware=True)
    with judged(image, drawn.managers, evidence) as judge:
        judge.add(drawn.services)
        judge.settle()
        for index, (event, service) in enumerate(drawn.events):
            if time.monotonic() > deadline:
                return index
            random = Random(f"{drawn.seed}/{index}")
            if event in jobs.EVENTS:
                jobs.apply(judge, event, service)
            elif event in pressure.EVENTS:
                pressure.apply(judge, event, service, random, figures or pressure.Figures())
            else:
                steps.apply(judge, event, service, random)
            jobs.check(judge.cluster)
    return len(drawn.events)
