"""A round with a shared disk: the server, its settings, and the events that one seed draws."""

import itertools
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from math import inf
from pathlib import Path
from random import Random
from typing import NamedTuple

from totemd_lab.booted import Image
from totemd_lab.booted.shared_disk import DEVICE, mount_unit
from totemd_lab.failover import jobs
from totemd_lab.failover.graphs import DAEMON, Service
from totemd_lab.failover.rounds import judged
from totemd_lab.failover.storage.servers import ADDRESS, DATA, SERVERS, Server
from totemd_lab.failover.storage.steps import MOUNT, NEIGHBOUR, STEPS, apply
from totemd_lab.failover.storage.users import USERS
from totemd_lab.judges.disks import DiskJudge
from totemd_lab.judges.services import Judge

_OPTIONS = ("", "--grace 4 --stop-timeout 4 --watchdog 6", "--grace 4 --stop-timeout 4")


class Event(NamedTuple):
    name: str
    users: Sequence[str]
    stop_s: float


@dataclass(frozen=True)
class Round:
    seed: int
    server: str
    options: str
    requires_mount: bool
    """Whether the server pulls in the mount unit. Otherwise that is enabled, and the service lists it."""
    events: list[Event]
    scheduled: Service | None
    """A service with a job, which meets all events."""


def draw(
    seed: int,
    servers: Sequence[str] = tuple(SERVERS),
    events: Sequence[str] = (),
    users: Sequence[str] | None = None,
    stop_s: float | None = None,
) -> Round:
    """Draw a round. The other arguments replace what the seed would choose.

    The servers take turns. An even seed and its successor share all kinds of event, and the next two swap their shares.
    A scheduled job runs beside the server, and has the first event, unless only other `events` are asked for.
    """
    random, share = Random(seed), (seed + seed // 2) % 2
    names = Random(seed // 4).sample(list(STEPS), len(STEPS))[share::2]
    deck = itertools.cycle(random.sample(USERS, len(USERS)))
    drawn = []
    for name in events or random.sample(names, len(names)):
        hand = list(itertools.islice(deck, random.choice((0, 1, 2, 3, 5))))
        seconds = random.choice((0, 0, random.randint(1, 12)))
        drawn.append(Event(name, hand if users is None else users, seconds if stop_s is None else stop_s))
    if not events:
        drawn.insert(0, Event([*jobs.EVENTS][seed % len(jobs.EVENTS)], (), 0))
    scheduled = jobs.draw_service(random) if any(event.name in jobs.EVENTS for event in drawn) else None
    return Round(seed, servers[seed % len(servers)], _OPTIONS[seed % 3], seed % 4 >= 2, drawn, scheduled)


def play(drawn: Round, image: Image, deadline: float = inf, evidence: Path | None = None) -> int:
    """Play a round, and return the number of its events that began before `deadline`. Raises Violation."""
    print(f"[{time.monotonic():.1f}] seed {drawn.seed}: {drawn.server} on a shared disk", flush=True)
    with judged(image, evidence=evidence) as judge, ExitStack() as stack:
        disk = judge.cluster.add_shared_disk()
        server = SERVERS[drawn.server](stack, judge.cluster)
        data = DiskJudge(stack, judge, disk, server, _describe(drawn, server))
        _add(judge, data.service)
        if drawn.scheduled:
            judge.add([drawn.scheduled])
        data.settle()
        played = 0
        for event in itertools.takewhile(lambda _: time.monotonic() < deadline, drawn.events):
            if event.name in jobs.EVENTS:
                assert drawn.scheduled
                jobs.apply(judge, event.name, drawn.scheduled)
                data.settle()
            else:
                apply(data, *event, Random(f"{drawn.seed}/{played}"))
            jobs.check(judge.cluster)
            played += 1
        # Checks the file system, and reads the writes from a new mount.
        apply(data, "stop", (), 0, Random(drawn.seed))
        print(f"  {drawn.server}: {played} events, {len(data.acknowledged)} acknowledged writes", flush=True)
    return played


def _describe(drawn: Round, server: Server) -> Service:
    units = [server.unit] if drawn.requires_mount else [MOUNT, server.unit]
    service = Service(server.name, units, [server.worker], enabled=units, options=drawn.options)
    service.mounts, service.addresses = [DATA, DEVICE], [f"{ADDRESS}/24"]
    if drawn.requires_mount:
        service.files[f"{server.worker}.d/disk.conf"] = f"[Unit]\nRequiresMountsFor={DATA}\n"
    service.files[MOUNT] = mount_unit(DATA)
    return service


def _add(judge: Judge, service: Service) -> None:
    """Add the service, after one without a disk. Accept the lack of a watchdog only if a failover needs that."""
    units = [NEIGHBOUR]
    judge.add([Service("neighbour", units, units, files={units[0]: DAEMON, **service.files})])
    _, output = judge.cluster.nodes[0].run("sh", "-c", f"{service.add_command} --dry-run")
    if f"[unfenced:{MOUNT}]" in output:
        service.options += f" --acknowledge unfenced:{MOUNT}"
    elif "without fencing" in output:
        # The id in release 0.6.
        service.options += " --acknowledge unfenced-disk"
    print(f"  {service.add_command}", flush=True)
    judge.add([service])
