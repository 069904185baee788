"""A round with latent faults: one cluster with three services, and the few episodes that a seed draws."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from math import inf
from pathlib import Path
from random import Random

from totemd_lab.booted import NAMES, Image
from totemd_lab.failover import absences, jobs
from totemd_lab.failover.graphs import Service
from totemd_lab.failover.latent import changes, faults
from totemd_lab.failover.latent.judge import PredictionJudge, Tally
from totemd_lab.failover.latent.site import SERVICE_GIB, Site, server
from totemd_lab.failover.latent.steps import LATECOMER, STEPS, Episode
from totemd_lab.failover.rounds import judged
from totemd_lab.judges.services import Violation

_REDEFINITIONS = [*changes.EVENTS, *absences.EVENTS]
_JOB_EVENTS = [event for event in jobs.EVENTS if not event.startswith("power-off")]
"""The others would leave a host without its uplink. The job meets the power cuts of the episodes instead."""
EVENTS = [*STEPS, *_REDEFINITIONS, *_JOB_EVENTS]
HELP = (
    "compare predictions with outcomes under all latent faults, or under these: KIND[@PLACE][+KIND[@PLACE]], "
    f"with the kinds {', '.join(faults.KINDS)}, and the places {', '.join(faults.PLACES)}"
)

_FAULTS_IN_A_ROUND = 3
_CHANGES_IN_A_ROUND = 2
_USUAL_EVENTS = (
    *("power-cut", "power-cut", "power-cut", "drain", "drain", "move", "add", "standby-power-cut"),
    *("kill-runner", "crash-loop"),
)
_CHECKS = ("", "--check tcp://127.0.0.1:{port}", "--check tcp://{ip}:{port}")


@dataclass(frozen=True)
class Round:
    seed: int
    services: list[Service]
    episodes: list[tuple[str, str]]
    """The faults and the event of each. A change of definitions, and an event of the job, have no fault."""

    @property
    def needs_disks(self) -> bool:
        return any(kind.part == "disk" for name, _ in self.episodes for kind, _ in faults.parse(name))


def draw(seed: int, chosen: Sequence[str] = (), events: Sequence[str] = ()) -> Round:
    """Draw a round. `chosen` faults and `events` replace what the seed would choose. Raises ValueError.

    Three successive seeds share all kinds of fault, and eight all changes of definitions.
    The first service has a scheduled job, unless only other faults or `events` are asked for.
    """
    random = Random(seed)
    # The first two share a host, so that one failure moves both.
    home = random.choice(NAMES)
    services = []
    for number in range(3):
        preference = f"--prefer {home}" if number < 2 else ""
        services.append(server(number, f"--memory {SERVICE_GIB}G {preference} {_CHECKS[(seed + number) % 3]}"))
    steps = [event for event in events if event in STEPS]
    faultless = [event for event in events if event not in STEPS]
    if not (chosen or events):
        faultless = [_JOB_EVENTS[seed % len(_JOB_EVENTS)], *_share(_REDEFINITIONS, seed, _CHANGES_IN_A_ROUND)]
    if set(faultless) & set(_JOB_EVENTS):
        jobs.attach(services[0], Random(f"{seed}/jobs"))
    if not chosen and (steps or not events):
        chosen = _draw_kinds(seed, random)
    episodes = []
    for name in chosen:
        for event in steps or [random.choice(_USUAL_EVENTS)]:
            episodes.append((faults.draw(random, name), event))
    return Round(seed, services, episodes + [("", event) for event in faultless])


def _share(names: list[str], seed: int, count: int) -> list[str]:
    """Deal the names to successive seeds, `count` to each."""
    shares = len(names) // count
    return Random(seed // shares).sample(names, len(names))[seed % shares :: shares]


def _draw_kinds(seed: int, random: Random) -> list[str]:
    kinds = [*faults.KINDS]
    names = []
    for kind in _share(kinds, seed, _FAULTS_IN_A_ROUND):
        names.append(random.choice((kind, f"{kind}+{random.choice(kinds)}")))
    return names


def play(drawn: Round, image: Image, tally: Tally, deadline: float = inf, evidence: Path | None = None) -> int:
    """Play a round, and return the number of its episodes that began before `deadline`. Raises Violation."""
    print(f"[{time.monotonic():.1f}] seed {drawn.seed}: {drawn.episodes}", flush=True)
    for service in drawn.services:
        print(f"  {service.add_command}", flush=True)
    image = replace(image, own_hardware=drawn.needs_disks)
    with judged(image, ["networkd"] * len(NAMES), evidence, Site) as safety:
        judge = PredictionJudge(safety, tally)
        for service in (*drawn.services, LATECOMER):
            judge.site.install_program(service)
        judge.site.install_units(LATECOMER.files | changes.UNITS)
        safety.add(drawn.services)
        try:
            judge.await_normal()
            for index, (fault_name, event) in enumerate(drawn.episodes):
                if time.monotonic() > deadline:
                    return index
                _play_episode(judge, drawn, index, fault_name, event)
                jobs.check(judge.site)
        except Violation as violation:
            tally.violations[violation.kind] += 1
            raise
    return len(drawn.episodes)


def _play_episode(judge: PredictionJudge, drawn: Round, index: int, fault_name: str, event: str) -> None:
    random = Random(f"{drawn.seed}/{index}")
    judge.tally.events[event] += 1
    if event in STEPS:
        judge.tally.faults.update(word.partition("@")[0] for word in fault_name.split("+"))
        Episode(judge, drawn.services[index % len(drawn.services)], random).play(fault_name, event)
    elif event in _JOB_EVENTS:
        jobs.apply(judge.safety, event, drawn.services[0])
        judge.await_normal()
    elif event in absences.EVENTS:
        _play_absence(judge, random.choice(drawn.services), random.choice(NAMES), event)
    else:
        changes.Redefinition(judge, random).play(event)


def _play_absence(judge: PredictionJudge, service: Service, absent: str, event: str) -> None:
    @contextmanager
    def power_cut(host: str) -> Iterator[None]:
        judge.site.cut_power(host)
        yield
        judge.site.switch_on(host)

    print(f"[{time.monotonic():.1f}] {event}: {service.name}, without {absent}", flush=True)
    # An enabled timer would run its job on a host that boots while no service has it.
    enabled = set(service.listed).difference(jobs.timers_in(service.listed))
    for host in judge.site.nodes:
        host.must("systemctl", "add-wants", "multi-user.target", *enabled)
        host.flush()
    absences.EVENTS[event](absences.Absence(judge.safety, service, absent, power_cut))
    judge.safety.settle()
    judge.await_normal()
