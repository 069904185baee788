"""A chaos run: rounds of faults, recovery and checks on one ring, whose daemons persist across rounds."""

import os
import shutil
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from simulator.checkers import ALL, Checker, check
from simulator.history import Calm, Event, Limits, Stopping, Violation
from totemd.client import TotemdClientError
from totemd.ids import NodeId
from totemd_chaos.checks import exit_faults, log_faults, own_ends, resource_faults, usage_of
from totemd_chaos.file_programs import FilePrograms
from totemd_chaos.real_nodes import torn_messages, without
from totemd_chaos.recipe_programs import RecipePrograms
from totemd_chaos.results import Result, Round, measure
from totemd_chaos.ring import ChaosRing
from totemd_chaos.schedule import CUTS, Terrain, draw_schedule
from totemd_chaos.stores import differences
from totemd_lab.configuration import RingSettings, write_key
from totemd_lab.faults import busy_cpus
from totemd_lab.judges.recordings import Recordings, read_recordings
from totemd_lab.namespaces import TotemdNode
from totemd_lab.places import LabError
from totemd_lab.waiting import wait_until

PURE = "TTTTT"
MIXED = "TCTCT"
CALM_LOAD_S = 2.0
"""How long the load continues after the ring has formed."""

QUIET_S = 1.5
"""Delivery counts as complete once no recording has grown for this long."""

BUSY_MARGIN_S, BUSY_FACTOR = 900, 10
"""The busy processes end with the run. This bound on their life is far beyond any run's."""

LIVES_PER_ROUND = 1000

AT_THE_END = frozenset({"one ring", "all delivered"})
"""Checkers that look at the end of a history."""

OF_ALL_MESSAGES = frozenset({"integrity", "self-delivery", "agreed order"})
"""Checkers that do not require a node to deliver what other nodes deliver."""

OF_OUR_LIVES = frozenset({"no gaps"})
"""Checkers that need the ring in which a message was delivered, which corosync's clients are not told."""

OF_ANCESTRY = frozenset({"one quorate"})
"""Checkers that need the succession of rings, including rings of corosync nodes only."""

OF_ALL_ROUNDS = frozenset({"ring ids grow", "one membership"})
"""Checkers that need nothing but configurations, and look at all rounds together."""


@dataclass(frozen=True)
class Plan:
    """The parameters of a run."""

    kinds: str
    seconds: float
    """The total duration of the fault phases of all rounds."""
    seed: str
    rate_per_s: float = 20.0
    """Messages per second and node."""
    token_ms: int = 600
    settle_s: float = 30.0
    """The deadline, after the faults end, for forming one ring and delivering all messages."""
    round_s: float = 50.0
    """The duration of one round's fault phase. A history is checked as a whole, so it must be bounded."""
    keep: bool = False
    sealed: bool = False
    only_cuts: bool = False
    """No other faults than clean cuts, and restarts of the stores that are cut off."""
    busy: int = 0
    """Processes that compete with the daemons for the CPUs."""

    def settings(self, directory: Path) -> RingSettings:
        """Return the ring's settings. For an encrypted ring, create a new key in `directory`."""
        totem = {"downcheck": "300"}
        if self.sealed:
            totem |= {"secauth": "on", "keyfile": write_key(directory / "key")}
        return RingSettings(token_ms=self.token_ms, token_coefficient_ms=0, totem=totem)

    def terrain(self) -> Terrain:
        terrain = Terrain(self.kinds, self.token_ms / 1000, self.kinds.index("T") + 1)
        return replace(terrain, faults=CUTS, clean_cuts=1.0) if self.only_cuts else terrain


class Run:
    """One chaos run. Not reusable."""

    def __init__(self, plan: Plan, progress: Callable[[str], None]) -> None:
        self._plan = plan
        self._progress = progress
        self._directory = Path(tempfile.mkdtemp(prefix="chaos-"))
        self._result = Result(plan.kinds, plan.seed)
        self._changes: list[Event] = []

    def run(self) -> Result:
        """Run all rounds, stopping after the first one with a violation."""
        begin = time.monotonic()
        plan, result = self._plan, self._result
        settings = plan.settings(self._directory)
        ring = ChaosRing(self._directory, plan.kinds, settings, rate_per_s=plan.rate_per_s, seed=plan.seed)
        with closing(ring), busy_cpus(plan.busy, round(BUSY_MARGIN_S + BUSY_FACTOR * plan.seconds)):
            try:
                self._rounds(ring)
            except LabError as error:
                # For example, a daemon that does not exit or a ring that never forms.
                result.violations.append(f"laboratory: {error}")
            self._end(ring)
        over_all = check(_named(OF_ALL_ROUNDS), self._changes, Limits())
        result.violations += [f"all rounds: {_text(violation)}" for violation in over_all]
        result.seconds = round(time.monotonic() - begin, 1)
        if result.ok and not plan.keep:
            shutil.rmtree(self._directory, ignore_errors=True)
        else:
            result.kept = str(self._directory)
        return result

    def _rounds(self, ring: ChaosRing) -> None:
        plan, result = self._plan, self._result
        ring.start_all()
        ring.lab.wait_formed()
        if not self._has_files(ring):
            raise LabError("the cluster's files do not begin")
        left_s = plan.seconds
        while left_s > 0 and result.ok:
            length_s = left_s if left_s < 1.5 * plan.round_s else plan.round_s
            left_s -= length_s
            self._round(ring, len(result.rounds), length_s)
            result.violations = [text for one in result.rounds for text in one.violations]
            result.violations += self._faults_of_daemons(ring)

    def _round(self, ring: ChaosRing, number: int, seconds: float) -> None:
        plan = self._plan
        seed = f"{plan.seed}/{number}"
        schedule = draw_schedule(seed, seconds, plan.terrain())
        one = Round(seed, len(schedule))
        self._result.rounds.append(one)
        self._progress(f"round {number + 1}: {len(schedule)} faults in {seconds:.0f} s")
        paths = ring.start_recorders(f"-{number}", number * LIVES_PER_ROUND)
        sockets = {nodeid: store.socket for nodeid, store in ring.stores.items()}
        try:
            daemons = {node.nodeid: node.socket for node in ring.lab.nodes if isinstance(node, TotemdNode)}
            has_leases = len(daemons) == len(ring.lab.nodes)
            programs = FilePrograms(sockets, f"{plan.seed}-{number}", daemons, has_leases=has_leases)
            recipes = RecipePrograms(sockets, f"/{plan.seed}-{number}-recipes")
        except TotemdClientError as error:
            raise LabError(f"the files cannot be changed before round {number + 1}: {error}") from None
        for phase in (lambda: ring.play(schedule, seconds, self._progress, programs.writing_on), ring.calm):
            try:
                phase()
            except (LabError, subprocess.TimeoutExpired) as error:
                # What the clients have seen so far is still judged.
                one.violations.append(f"laboratory: {error}")
        calm = Calm(time.monotonic(), tuple(node.nodeid for node in ring.lab.nodes))
        formed_at = self._formed_at(ring)
        one.settled_s = round((formed_at or time.monotonic()) - calm.time, 3)
        if formed_at is None:
            views = "; ".join(f"{node!r} {view}" for node, view in zip(ring.lab.nodes, ring.views(), strict=True))
            one.violations.append(f"one ring: not formed {one.settled_s:.0f} s after the faults: {views}")
        one.violations += self._look_at_files(ring, programs, recipes, one)
        self._let_settle(ring, paths)
        for text in self._judge(ring, paths, calm, one):
            one.violations.append(text)
            self._progress(f"VIOLATION (seed {seed}): {text}")
        statuses = ring.stop_recorders()
        if any(statuses):
            one.violations.append(f"recorder: exit statuses {statuses}")
        if not one.violations and not plan.keep:
            for path in paths:
                path.unlink()
        self._progress(
            f"round {number + 1}: one ring after {one.settled_s:.1f} s; {one.accepted} messages, {one.deliveries} "
            f"deliveries, {one.rings} rings, {len(one.violations)} violations"
        )

    def _ticked(self, ring: ChaosRing) -> bool:
        ring.tick()
        return True

    def _formed_at(self, ring: ChaosRing) -> float | None:
        """Wait for a stable ring of all nodes; return when it formed, or None on timeout.

        The ring must outlast the token timeout, because a token lost to the last fault is not detected sooner.
        """
        last, since = None, 0.0

        def lasts() -> bool:
            nonlocal last, since
            ring.tick()
            asked_at = time.monotonic()
            view = ring.whole()
            if view is None or view != last:
                last, since = view, time.monotonic()
            return asked_at - since > 1.5 * self._plan.token_ms / 1000

        return since if wait_until(lasts, self._plan.settle_s, 0.1) else None

    def _has_files(self, ring: ChaosRing) -> bool:
        """Return whether all stores become writable within `settle_s`."""
        stores = ring.stores.values()
        return wait_until(
            lambda: self._ticked(ring) and all(store.is_writable() for store in stores), self._plan.settle_s, 0.1
        )

    def _look_at_files(
        self, ring: ChaosRing, programs: FilePrograms, recipes: RecipePrograms, one: Round
    ) -> Iterator[str]:
        """Check the shared files for violations."""
        if not self._has_files(ring):
            yield f"files: they cannot be changed everywhere {self._plan.settle_s:.0f} s after the faults"
        found = programs.end()
        one.asked, one.unanswered = programs.histories.count()
        self._progress(f"files and locks: judged {one.asked} answers and {len(programs.histories.views)} reads")
        self._progress(f"default reads: judged {programs.reads_without_quorum} on nodes without quorum")
        one.views = dict(Counter(view.how for view in programs.histories.views))
        found += recipes.end()
        one.recipes = dict(recipes.tally)
        self._progress(f"update and cache: judged {one.recipes}")
        for text in (*found, *differences(ring.stores.values())):
            self._progress(f"VIOLATION: {text}")
            yield text

    def _let_settle(self, ring: ChaosRing, paths: list[Path]) -> None:
        """Continue the load for a while, stop it, and wait until deliveries cease."""
        until = time.monotonic() + CALM_LOAD_S
        while time.monotonic() < until:
            ring.tick()
            time.sleep(0.1)
        ring.stop_sending()
        deadline = time.monotonic() + self._plan.settle_s
        sizes: list[int] = []
        since = time.monotonic()
        while time.monotonic() < min(deadline, since + QUIET_S):
            ring.tick()
            time.sleep(0.1)
            now = [path.stat().st_size for path in paths]
            if now != sizes:
                sizes, since = now, time.monotonic()

    def _judge(self, ring: ChaosRing, paths: list[Path], calm: Calm, one: Round) -> Iterator[str]:
        recordings = self._read(ring, paths, calm, real_configurations=False)
        measure(recordings.events, one)
        limits = Limits(settle_s=self._plan.settle_s, native=frozenset(node.nodeid for node in ring.lab.of_kind("T")))
        if "C" not in self._plan.kinds:
            violations = check(ALL, recordings.events, limits)
        else:
            real = frozenset(node.nodeid for node in ring.lab.of_kind("C"))
            ends = self._read(ring, paths, calm, real_configurations=True).events
            torn = torn_messages(recordings.events, real) | torn_messages(ends, real)
            one.torn = len(torn)
            whole = without(recordings.events, torn)
            violations = [
                *check(_named(OF_ALL_MESSAGES), recordings.events, limits),
                *check(_without(OF_ALL_MESSAGES | AT_THE_END | OF_OUR_LIVES | OF_ANCESTRY), whole, limits),
                *check(_named(OF_OUR_LIVES), [event for event in whole if _node(event) not in real], limits),
                *check(_named(AT_THE_END | OF_ANCESTRY), without(ends, torn), limits),
            ]
        for violation in violations:
            yield _text(violation)
        for cut in recordings.cuts:
            yield f"client cut off: {cut}"
        self._changes += recordings.changes

    def _read(self, ring: ChaosRing, paths: list[Path], calm: Calm, *, real_configurations: bool) -> Recordings:
        recordings = read_recordings(paths, self._plan.kinds, ring.runs, real_configurations=real_configurations)
        recordings.events.append(calm)
        recordings.events.sort(key=lambda event: event.time)
        return recordings

    def _faults_of_daemons(self, ring: ChaosRing) -> Iterator[str]:
        for found in (*log_faults(ring), *exit_faults(ring.runs), *resource_faults(ring.runs)):
            text = f"{found.property}: {found.text}"
            self._progress(f"VIOLATION: {text}")
            yield text
        for store in ring.stores.values():
            yield from store.complaints()

    def _end(self, ring: ChaosRing) -> None:
        """Stop the totemd daemons cleanly, and run the final checks."""
        result = self._result
        for node in ring.lab.of_kind("T"):
            if node.running():
                try:
                    status = node.stop(10.0)
                except LabError as error:
                    result.violations.append(f"exit status: {error}")
                    continue
                if status != 0:
                    result.violations.append(f"exit status: node {node.nodeid} ended with {status} after SIGTERM")
        result.faults = {fault.value: count for fault, count in ring.committed.items()}
        result.daemons_started = len(ring.runs)
        result.ended_on_their_own = own_ends(ring.runs)
        result.usage = [usage for run in ring.runs if (usage := usage_of(run)) is not None]


def _named(names: frozenset[str]) -> tuple[Checker, ...]:
    return tuple(checker for checker in ALL if checker.name in names)


def _without(names: frozenset[str]) -> tuple[Checker, ...]:
    return tuple(checker for checker in ALL if checker.name not in names)


def _node(event: Event) -> NodeId | None:
    return None if isinstance(event, Calm | Stopping) else event.node


def _text(violation: Violation) -> str:
    return f"{violation.property} [{violation.anchor}]: {violation.text} (at {violation.time:.3f})"


def can_run() -> str | None:
    """Return the reason why chaos tests cannot run on this host, or None."""
    return None if os.geteuid() == 0 else "chaos needs root, for network namespaces"
