"""A round of live migrations: the storage and the cases that one seed draws. The hosts' timing is not reproducible."""

import json
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from fnmatch import fnmatch
from itertools import takewhile
from math import inf
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from totemd_lab.booted import NAMES, Image, others
from totemd_lab.failover import crashes
from totemd_lab.failover.migration.disturbances import DISTURBANCES, MIGRATION_TIMEOUT_S, PHASES, Missed
from totemd_lab.failover.migration.hosts import GuestHosts
from totemd_lab.failover.migration.moves import Move
from totemd_lab.judges.guests import Aftermath, Allowance, Harm, Stage, check_move, permitted
from totemd_lab.judges.services import Violation
from totemd_lab.waiting import wait_until

SEEDS_PER_DECK = 8
HELP = (
    f"disturb live migrations; {SEEDS_PER_DECK} seeds share all cases. A CASE is NAME or NAME@PHASE, and may have "
    f"wildcards. Names: {', '.join(DISTURBANCES)}. Phases: {', '.join(map(str, PHASES))}"
)

_OPTIONS = "--grace 3 --stop-timeout 2 --watchdog 4"
# The copy takes about two seconds.
_MEMORY_MIB = 24
_LIMITS = f"--migration-bandwidth 100 --migration-timeout {MIGRATION_TIMEOUT_S}"
_DELAY_MAX_S = {Stage.COPYING: 0.5, Stage.RESUMING: 0.1}
_SHORT_DELAY_MAX_S = 0.02


class Case(NamedTuple):
    name: str
    phase: Stage

    def __str__(self) -> str:
        return f"{self.name}@{self.phase}"


CASES = [Case(name, phase) for name, disturbance in DISTURBANCES.items() for phase in disturbance.phases]


class Event(NamedTuple):
    case: Case
    target: int
    """An index into the nodes other than the source."""
    delay_s: float
    """From the beginning of the phase."""
    repair_s: float
    """A finite time cuts a lasting fault short."""


@dataclass(frozen=True)
class Round:
    seed: int
    own_mount: bool
    dirty_mib_per_s: float
    events: list[Any]
    """Those of this module, or of day two."""

    def announce(self) -> None:
        storage = "its own mount" if self.own_mount else "a shared directory"
        say(f"seed {self.seed}: the guest is on {storage}, and dirties {self.dirty_mib_per_s} MiB/s")


class Coverage:
    """Counts the phases that the disturbances have really hit."""

    def __init__(self) -> None:
        self.hits: Counter[Case] = Counter()
        self.cold_boots: list[str] = []
        self.pauses: list[tuple[float, Case]] = []

    def add(self, name: str, stage: Stage, boots: int, pause_s: float) -> None:
        self.hits[Case(name, Stage.SWITCHING if stage is Stage.COPIED else stage)] += 1
        self.cold_boots += [str(Case(name, stage))] * boots
        self.pauses.append((pause_s, Case(name, stage)))

    def __str__(self) -> str:
        stages = (*PHASES, Stage.OVER)
        lines = [" " * 22 + "".join(f"{stage!s:>11}" for stage in stages)]
        for name in sorted({case.name for case in self.hits}):
            lines.append(f"{name:22}" + "".join(f"{self.hits[Case(name, stage)] or '':>11}" for stage in stages))
        lines.append(f"{len(set(CASES) & set(self.hits))} of {len(CASES)} cases were hit and passed")
        lines.append(f"permitted boots: {', '.join(sorted(self.cold_boots)) or 'none'}")
        longest = (f"{case} {pause_s:.0f} s" for pause_s, case in sorted(self.pauses, reverse=True)[:5])
        lines.append(f"longest pauses: {', '.join(longest) or 'none'}")
        return "\n".join(lines)


def select(pattern: str) -> list[Case]:
    return [case for case in CASES if fnmatch(str(case), pattern) or fnmatch(case.name, pattern)]


def draw(seed: int, patterns: Sequence[str] = ()) -> Round:
    """Draw a round. `patterns` replace the seed's share of the cases; a case keeps the details that it has there."""
    deck = Random(seed // SEEDS_PER_DECK).sample(CASES, len(CASES))
    share = deck[seed % SEEDS_PER_DECK :: SEEDS_PER_DECK]
    cases = [case for pattern in patterns for case in select(pattern)] or share
    events = []
    for index, case in enumerate(cases):
        random = Random(f"{seed}/{case}/{cases[:index].count(case)}")
        delay_s = random.choice((0, random.uniform(0, _DELAY_MAX_S.get(case.phase, _SHORT_DELAY_MAX_S))))
        is_brief = random.random() < 0.25 and DISTURBANCES[case.name].harm is not Harm.DISK
        events.append(Event(case, random.randrange(2), delay_s, random.uniform(0.5, 4) if is_brief else inf))
    own_mount = seed % 2 == 0 or any(case.name == "fail-mount" for case in [*share, *cases])
    return Round(seed, own_mount, Random(seed).choice((0.5, 2, 4)), events)


def play(drawn: Round, image: Image, coverage: Coverage, deadline: float = inf, evidence: Path | None = None) -> int:
    """Play a round, and return the number of its events that began before `deadline`. Raises Violation."""
    drawn.announce()
    played = 0
    with ExitStack() as stack:
        hosts = GuestHosts(stack, image, own_mount=drawn.own_mount)
        with judged(hosts, evidence) as violations:
            hosts.add_guest(_MEMORY_MIB, drawn.dirty_mib_per_s, _OPTIONS)
            move_live(hosts, others(settle(hosts))[0])
            hosts.shell(NAMES[0], f"totemctl service set vm1 {_LIMITS}")
            for event in takewhile(lambda _: time.monotonic() < deadline, drawn.events):
                played += 1
                if violation := _play_event(hosts, event, coverage):
                    say(f"    VIOLATION: {violation}; replay: --seed {drawn.seed} --migration {event.case}")
                    save_evidence(hosts, evidence)
                    violations.append(violation)
    return played


@contextmanager
def judged(hosts: GuestHosts, evidence: Path | None) -> Iterator[list[Violation]]:
    """Save the evidence of an error. Without one, raise the first violation that the round has put into the list."""
    violations: list[Violation] = []
    try:
        yield violations
    except Exception:
        save_evidence(hosts, evidence)
        raise
    if violations:
        raise violations[0]


def save_evidence(hosts: GuestHosts, parent: Path | None) -> None:
    directory = Path(tempfile.mkdtemp(prefix="totemd-failover-", dir=parent))
    hosts.save_journals(directory)
    print(f"The journals and the guest's output are in {directory}", flush=True)


def say(text: str) -> None:
    print(f"[{time.monotonic():.1f}] {text}", flush=True)


def move_live(hosts: GuestHosts, target: str) -> None:
    """Move the guest undisturbed. Raise Violation unless it moves live, and keeps its connection."""
    with ExitStack() as stack:
        move = Move(stack, hosts, hosts.wait_for_guest(), target)
        status = move.command.wait(120)
        hosts.wait_for_guest()
        if status or not move.reach(Stage.OVER):
            raise Violation("not live", move.output())
    hosts.check()
    if not hosts.is_connected():
        raise Violation("broken connection", f"after a move to {target}")


def _play_event(hosts: GuestHosts, event: Event, coverage: Coverage) -> Violation | None:
    """Return a violation after which the round can go on, and raise any other."""
    source = hosts.wait_for_guest()
    target = others(source)[event.target]
    first_report = len(hosts.reports()) - 1
    disturbance = DISTURBANCES[event.case.name]
    say(f"{event.case}, from {source} to {target}")
    # After three crashes, a node would not be ready for ten minutes.
    for name in (source, target):
        crashes.forget(hosts.node(name))
    began = time.time()
    with ExitStack() as stack:
        move = Move(stack, hosts, source, target)
        if not move.reach(event.case.phase):
            raise Violation("not live", f"the move ended as {move.stage()}: {move.output()}")
        time.sleep(event.delay_s)
        with ExitStack() as repair:
            hit, allowance = _strike(repair, move, event)
            _await_reaction(move, event, allowance)
            has_stayed = hosts.runs_on() == hosts.ran_on(move.began) == {source}
        owner = settle(hosts)
    for name, watchdog in hosts.watchdogs.items():
        if watchdog.expired and not (disturbance.may_reset and disturbance.victim(move).name == name):
            raise Violation("healthy host reset", name)
        watchdog.expired = False
    reports = hosts.reports()[first_report:]
    has_booted = reports[0].boot != reports[-1].boot
    leftovers = hosts.lasting_leftovers()
    is_connected = not has_booted and hosts.is_connected()
    rings = hosts.rings(move.third.name, began)
    seen = Aftermath(reports, has_stayed, leftovers, is_connected, rings)
    pause_s = hosts.longest_pause_s(move.began)
    say(f"    after {pause_s:.1f} s, the guest {'has booted' if has_booted else 'goes on'} on {owner}")
    hosts.check()
    if not seen.is_connected:
        hosts.connect()
    try:
        check_move(allowance, seen)
    except Violation as violation:
        print(move.output())
        return violation
    if hit:
        coverage.add(event.case.name, hit, seen.boots, pause_s)
    return None


def _strike(repair: ExitStack, move: Move, event: Event) -> tuple[Stage | None, Allowance]:
    """Return the stage by which the disturbance had taken effect, if it has, and what it permits."""
    disturbance = DISTURBANCES[event.case.name]
    with move.held():
        earliest = move.stage()
        try:
            hit = repair.enter_context(disturbance.strike(move, disturbance.victim(move)))
        except Missed:
            say(f"    missed: no such process while {earliest}")
            return None, permitted(Harm.NOTHING, earliest, earliest)
        latest = hit if isinstance(hit, Stage) else move.stage_of_hit()
    is_lasting = event.repair_s > disturbance.lasts_s
    span = latest if latest is earliest else f"{earliest} to {latest}"
    say(f"    hit: {span}" + ("" if is_lasting else f", for {event.repair_s:.1f} s"))
    allowance = permitted(disturbance.harm, earliest, latest, is_lasting=is_lasting)
    if disturbance.only_isolates:
        allowance = replace(allowance, must_have_left=disturbance.victim(move).nodeid)
    return latest, allowance


def _await_reaction(move: Move, event: Event, allowance: Allowance) -> None:
    disturbance = DISTURBANCES[event.case.name]
    victim = disturbance.victim(move).name
    if allowance.must_stay:
        wait_until(lambda: not move.command.running() and move.hosts.runs_on(), 20)
        return
    deadline = time.monotonic() + min(event.repair_s, disturbance.lasts_s)
    while time.monotonic() < deadline and (move.command.running() or not move.hosts.runs_on() - {victim}):
        time.sleep(0.1)


def settle(hosts: GuestHosts) -> str:
    """Boot the hosts that are off. Wait until the guest runs, and any node could take it. Return its host."""
    service: dict[str, Any] = {}

    def is_settled() -> bool:
        hosts.cold_start()
        text = hosts.shell(NAMES[0], "totemctl service status --json 2>/dev/null", check=False)
        services = json.loads(text or "{}").get("services")
        service.update(services[0] if services else {"state": "unknown"})
        runs = service["state"] == "running" and hosts.runs_on() == {service["node"]}
        is_at_rest = runs and (not service.get("migration") or bool(service["migration"]["ending"]))
        unfit = [node for node in service.get("nodes", ()) if node["problem"]]
        if is_at_rest and any(node["failures"] for node in service["nodes"]):
            # The service would avoid that node for ten minutes.
            hosts.shell(NAMES[0], "totemctl service start vm1", check=False)
        for name in [node["name"] for node in unfit] if services else NAMES[:1]:
            hosts.readmit(name, others(name)[0])
        return is_at_rest and not unfit

    if not wait_until(is_settled, 40, 1):
        hosts.check()
        raise Violation("not running", f"the guest runs on {hosts.runs_on() or 'no host'}; status: {service}")
    return hosts.wait_for_guest()
