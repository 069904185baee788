"""A round of day two: each event changes a new guest, and then moves it or shuts its host down."""

import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from fnmatch import fnmatch
from itertools import takewhile
from math import inf
from pathlib import Path
from random import Random
from statistics import median
from typing import NamedTuple

from totemd_lab.booted import Image, others
from totemd_lab.failover.latent.predictions import ask
from totemd_lab.failover.migration.changes import CHANGES, DURING, Change, Occasion, Scene
from totemd_lab.failover.migration.installation import Installation
from totemd_lab.failover.migration.moves import Move
from totemd_lab.failover.migration.rounds import Round, judged, save_evidence, say, settle
from totemd_lab.judges.guests import (
    ANNOUNCE_BOOT,
    Copy,
    Departure,
    Fate,
    Forecast,
    Stage,
    check_copies,
    check_departure,
    check_reports,
    is_outage_explained,
    read_forecast,
)
from totemd_lab.judges.services import Violation
from totemd_lab.places import LabError
from totemd_lab.waiting import wait_until

HELP = (
    "change a guest before or during its moves; a round has each change once. A CASE is NAME or NAME@OCCASION, and "
    f"may have wildcards. Names: {', '.join(CHANGES)}. Occasions: {', '.join(Occasion)}"
)

_NOTICE_S = 7
"""How long health may take to show a change. Like all waits, it is multiplied by the lab's SLOWNESS."""
_COMMAND_S = 60
_REST_S = 15
_OUTAGE_S = 12
"""A guest that has stood still for this long, with a finding that says why, counts as down."""
_DRY_RUNS = 3
_ODD_LEAD = 3
"""Keeps two successive seeds from having the same cases."""


class Case(NamedTuple):
    name: str
    occasion: Occasion

    def __str__(self) -> str:
        return f"{self.name}@{self.occasion}"

    @property
    def needs_directory(self) -> bool:
        # No host has the service's own mount during the hand-over.
        return CHANGES[self.name].needs_directory or self.occasion is Occasion.RELEASING


CASES = [Case(name, occasion) for name, change in CHANGES.items() for occasion in change.occasions]


class Event(NamedTuple):
    case: Case
    target: int
    """An index into the nodes other than the source."""
    moves_before: bool
    """Whether the change meets a QEMU that was a receiver."""
    moves_after: bool
    """Whether the changed guest moves once more."""


class Tally:
    """Counts what has become of the guest after each kind of change."""

    def __init__(self) -> None:
        self.counts: Counter[tuple[str, str]] = Counter()
        self.dry_runs = 0
        self.pauses_s: list[float] = []
        self.violations: list[str] = []

    def __str__(self) -> str:
        columns = ("events", *Fate, "missed", "violated")
        lines = [" " * 22 + "".join(f"{column:>9}" for column in columns)]
        for name in sorted({name for name, _ in self.counts}):
            lines.append(f"{name:22}" + "".join(f"{self.counts[name, column] or '':>9}" for column in columns))
        lines.append(f"{self.dry_runs} dry runs were compared with their moves")
        if pauses_s := self.pauses_s:
            figures = f"median {median(pauses_s):.2f} s, longest {max(pauses_s):.2f} s"
            lines.append(f"pause of {len(pauses_s)} undisturbed live moves: {figures}")
        return "\n".join([*lines, *self.violations])


def select(pattern: str) -> list[Case]:
    return [case for case in CASES if fnmatch(str(case), pattern) or fnmatch(case.name, pattern)]


def _share(seed: int) -> list[Case]:
    """Return one case of each change. The seeds of one storage take a change's occasions in turn."""
    turn = seed // 2 + seed % 2 * _ODD_LEAD
    cases = []
    for index, (name, change) in enumerate(CHANGES.items()):
        cases.append(Case(name, change.occasions[(turn + index) % len(change.occasions)]))
    return Random(seed).sample(cases, len(cases))


def draw(seed: int, patterns: Sequence[str] = ()) -> Round:
    """Draw a round. `patterns` replace the seed's cases. Odd seeds leave out those that their own mount excludes."""
    cases = [case for pattern in patterns for case in select(pattern)]
    own_mount = seed % 2 == 1 and not any(case.needs_directory for case in cases)
    cases = cases or [case for case in _share(seed) if not (own_mount and case.needs_directory)]
    events = []
    for index, case in enumerate(cases):
        random = Random(f"{seed}/{case}/{cases[:index].count(case)}")
        events.append(Event(case, random.randrange(2), random.random() < 0.4, random.random() < 0.5))
    return Round(seed, own_mount, Random(seed).choice((0.5, 2, 4)), events)


def play(drawn: Round, image: Image, tally: Tally, deadline: float = inf, evidence: Path | None = None) -> int:
    """Play a round, and return the number of its events that began before `deadline`. Raises Violation."""
    drawn.announce()
    played = 0
    with ExitStack() as stack:
        hosts = Installation(stack, image, own_mount=drawn.own_mount, dirty_mib_per_s=drawn.dirty_mib_per_s)
        with judged(hosts, evidence) as violations:
            for event in takewhile(lambda _: time.monotonic() < deadline, drawn.events):
                played += 1
                owner = hosts.renew(CHANGES[event.case.name].definition)
                tally.counts[event.case.name, "events"] += 1
                try:
                    _play_event(hosts, owner, event, tally)
                except Violation as violation:
                    line = f"VIOLATION: {violation}; replay: --seed {drawn.seed} --day-two {event.case}"
                    say(f"    {line}")
                    save_evidence(hosts, evidence)
                    tally.counts[event.case.name, "violated"] += 1
                    tally.violations.append(line)
                    violations.append(violation)
    return played


def _play_event(hosts: Installation, owner: str, event: Event, tally: Tally) -> None:
    name, occasion = event.case
    change = CHANGES[name]
    say(str(event.case))
    if event.moves_before:
        _Trip(Scene(hosts, owner, others(owner)[0]), "nothing", tally).after_change(Occasion.MOVE)
        owner = settle(hosts)
    scene = Scene(hosts, owner, others(owner)[event.target])
    if occasion is Occasion.POWER_CUT:
        _cut_power(scene, change)
        tally.counts[name, Fate.COLD] += 1
        return
    trip = _Trip(scene, name, tally)
    with ExitStack() as undo:
        if occasion in DURING:
            seen = trip.with_change(undo, Stage[occasion.name])
        else:
            undo.enter_context(change.make(scene))
            is_shown = not change.finding or trip.await_finding({change.finding})
            seen = trip.after_change(occasion)
            if not is_shown:
                raise Violation("false ok", f"health did not show {change.finding}")
        if event.moves_after and seen.after:
            owner = seen.after.host
            _Trip(Scene(hosts, owner, others(owner)[event.target]), name, tally).after_change(Occasion.MOVE)


def _cut_power(scene: Scene, change: Change) -> None:
    """While the change keeps the guest down, health must fail. Afterwards, the guest must boot with all its writes."""
    hosts, source, target = scene

    def has_failed() -> bool:
        return any(node["failures"] for node in hosts.service(target).get("nodes", ()))

    with change.make(scene):
        hosts.node(source).kill()
        wait_until(has_failed, _REST_S, 1)
        is_healthy = ask(hosts.node(target), "health")[0] == 0
        say(f"    with {source} off, the guest runs on {hosts.runs_on() or 'no host'}: {hosts.findings(target)}")
        has_ignored_lock = bool(hosts.runs_on())
        hosts.cold_start()
    hosts.wait_for_runner(source)
    if has_ignored_lock:
        raise Violation("two copies", "the guest runs although another holds its image's lock")
    if is_healthy:
        raise Violation("false ok", "the guest is down")
    hosts.shell(target, "totemctl service start vm1", check=False)
    settle(hosts)
    hosts.check()


class _Trip:
    """One departure of the guest from its host, from the dry run to the verdict."""

    def __init__(self, scene: Scene, name: str, tally: Tally) -> None:
        self._scene = scene
        self._hosts = scene.hosts
        self._name = name
        self._tally = tally
        self._findings: set[str] = set()
        self._output = ""
        self._began = time.monotonic()
        self._first_report = len(self._hosts.reports())

    def await_finding(self, kinds: frozenset[str] | set[str], timeout_s: float = _NOTICE_S) -> bool:
        def is_shown() -> bool:
            self._findings = self._hosts.findings(self._scene.target)
            return not kinds.isdisjoint(self._findings)

        return wait_until(is_shown, timeout_s, 1)

    def after_change(self, occasion: Occasion) -> Departure:
        """Ask the dry run and health, then send the guest away, and judge that."""
        hosts, source, target = self._scene
        before = self._source_copy()
        words = f"service move vm1 {target}" + (" --save" if occasion is Occasion.SAVE else "")
        is_move = occasion in (Occasion.MOVE, Occasion.SAVE)
        forecast = replace(self._dry_run(words), is_binding=is_move)
        self.await_finding(ANNOUNCE_BOOT, _NOTICE_S if forecast.fate is Fate.COLD else 0)
        has_succeeded = True
        if is_move:
            has_succeeded = self._type(words)
        elif occasion is Occasion.DRAIN:
            self._type(f"node drain {source}")
            hosts.shell(target, f"totemctl node undrain {source}")
        else:
            hosts.poweroff({source: 0}, 2 * _COMMAND_S)
            wait_until(hosts.runs_on, _NOTICE_S, 0.2)
            hosts.cold_start()
            hosts.wait_for_runner(source)
        seen = replace(self._observe(before), has_succeeded=has_succeeded, forecast=forecast)
        say(f"    {occasion} from {source}: the dry run says {forecast.fate}, health {sorted(self._findings)}")
        self._tally.dry_runs += is_move
        self._judge(seen)
        if seen.fate is Fate.LIVE:
            self._tally.pauses_s.append(self._pause_s(seen))
        return seen

    def with_change(self, undo: ExitStack, stage: Stage) -> Departure:
        """Make the change in a phase of a live move, and judge that move."""
        hosts, source, target = self._scene
        before = self._source_copy()
        with ExitStack() as stack:
            move = Move(stack, hosts, source, target)
            if not move.reach(stage):
                raise Violation("not live", f"the move ended as {move.stage()}: {move.output()}")
            with move.held():
                try:
                    undo.enter_context(CHANGES[self._name].make(self._scene))
                    say(f"    move from {source}, changed by the phase {move.stage_of_hit()}")
                except (LabError, OSError) as error:
                    say(f"    missed while {move.stage()}: {str(error)[:200]}")
                    self._tally.counts[self._name, "missed"] += 1
                before = hosts.copy_on(source) or before
            wait_until(lambda: not move.command.running(), _COMMAND_S, 0.2)
            self._output = move.output()
        seen = self._observe(before)
        self._judge(seen)
        return seen

    def _source_copy(self) -> Copy:
        if copy := self._hosts.copy_on(self._scene.source):
            return copy
        raise Violation("not running", f"the guest has left {self._scene.source} unasked")

    def _dry_run(self, words: str) -> Forecast:
        target = self._scene.target
        # A busy node may not answer in time.
        for _ in range(_DRY_RUNS):
            status, output = ask(self._hosts.node(target), f"{words} --dry-run")
            forecast = read_forecast(status, [move["method"] for move in output.get("plan", ())], target)
            if forecast.fate:
                break
        self._output += f"dry run: {status} {output.get('plan', output)}\n"
        return forecast

    def _type(self, words: str) -> bool:
        node = self._hosts.node(self._scene.target)
        done = node.ctl(*words.split(), "--timeout", str(_COMMAND_S), check=None, timeout_s=2 * _COMMAND_S)
        self._output += done.stdout + done.stderr
        return done.returncode == 0

    def _observe(self, before: Copy) -> Departure:
        """Wait until the guest counts on its owner, or has been down for long."""
        hosts, source, target = self._scene

        def is_at_rest() -> bool:
            check_copies(hosts.sightings())
            stands_still = not hosts.ran_on(time.monotonic() - _OUTAGE_S)
            if stands_still and is_outage_explained(self._findings, hosts.findings(target)):
                return True
            counted = len(hosts.reports())
            service = hosts.service(target)
            migration = service.get("migration")
            if service.get("state") != "running" or (migration and not migration["ending"]):
                return False
            # The second step has read the disk after the resume.
            return hosts.runs_on() == {service["node"]} and wait_until(lambda: len(hosts.reports()) > counted + 2, 2)

        wait_until(is_at_rest, _REST_S, 0.5)
        after = next(filter(None, map(hosts.copy_on, hosts.runs_on())), None)
        sightings = hosts.sightings(self._began)
        writer = [source, before.pid]
        left_at = max((one.at for one in sightings if source in one.ticking and writer in one.writers), default=0)
        findings_after = () if after else hosts.findings(target)
        reports = hosts.reports()[self._first_report :]
        return Departure(reports, before, after, left_at, True, None, self._findings, findings_after)

    def _pause_s(self, seen: Departure) -> float:
        assert seen.after is not None
        ticks = (one.at for one in self._hosts.sightings(seen.left_at) if seen.after.host in one.ticking)
        return next(ticks, seen.left_at) - seen.left_at

    def _judge(self, seen: Departure) -> None:
        hosts = self._hosts
        say(f"    result: {seen.fate}, " + (f"on {seen.after.host}" if seen.after else f"{seen.findings_after}"))
        self._tally.counts[self._name, seen.fate] += 1
        try:
            check_copies(hosts.sightings())
            check_reports(hosts.reports(), may_rewind=CHANGES[self._name].may_rewind)
            check_departure(seen)
            if seen.fate is Fate.COLD:
                hosts.connect()
            elif seen.after and not hosts.is_connected():
                raise Violation("broken connection", "the guest has kept its memory, but does not answer")
        except Violation:
            print(self._output.rstrip())
            raise
