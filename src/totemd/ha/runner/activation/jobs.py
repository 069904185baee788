"""Connects the jobs of a service to their records in the shared files. `core.local.jobs` has the rules.

A timer's job requires a unit of ours, its gate, whose start lasts until the runner sends it a signal. So the job waits
outside its own sandbox and timeouts, and also while no runner is there. Its steps are ordered after that gate.
"""

import calendar
import re
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from math import inf
from typing import Any, Final, NamedTuple

import trio

from totemd.client.errors import TotemdClientError
from totemd.documents import encode_tersely
from totemd.errors import OperatorError
from totemd.ha import programs
from totemd.ha.core.local.jobs import Action, JobState, Schedule, credible, decide, end_here, follow, with_steps
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.job_runs import (
    INTERRUPTED,
    POSTPONED,
    RUNNING,
    SKIPPED,
    SUCCESS,
    JobRecord,
    JobRecords,
    Run,
    Stamp,
)
from totemd.ha.core.model.migrations import with_stamps
from totemd.ha.core.model.paths import DEFINITIONS, JOBS
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.warning_kinds import JOB_FAILED, ONE_RUN
from totemd.ha.core.ports import Host, RunningJob
from totemd.ha.host_files import GATE_SIGNAL, ServiceFiles, gate_of
from totemd.ha.runner.bus import Silent
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.systemd import Systemd, UnitState
from totemd.host.paths import path_exists
from totemd.host.shortage.threads import in_thread
from totemd.ids import NodeId
from totemd.ownership.states import State
from totemd.record import replace
from totemd.releases import ClusterVersion, Release

RETRY_S: Final = 1.0
RECHECK_S: Final = 10.0
"""The pause between attempts to catch up, and between looks at what causes no event."""
SETTLE_S: Final = 2.0
"""How long a stop waits for the last results to reach the shared files."""
MOVE_WAIT_S: Final = 900.0
"""How long a planned move waits for a job that has no limit of its own."""
ANALYZE_S: Final = 10.0
ENDS_MAX: Final = 64
_PAUSE_S: Final = 0.05
_ALONE: Final = "ignore-dependencies"
"""The mode of a stop that does not spread to the units that require the stopped one."""
_KILLED: Final = (2, 3)
"""The values of ExecMainCode for a death by a signal."""
_ELAPSE: Final = re.compile(r"^ *(?:Next elapse|\(in UTC\)): (?:never|\w+ (\S+ \S+) UTC)$", re.MULTILINE)


@lru_cache(maxsize=1024)
def next_elapse_us(calendars: tuple[str, ...], after_us: int) -> float:
    """Return the first moment of these calendars after a time, to the second. Raises OperatorError or OSError."""
    base = f"--base-time=@{after_us // 10**6}.{after_us % 10**6:06}"
    done = programs.run(["systemd-analyze", "calendar", base, "--", *calendars], ANALYZE_S)
    moments = _ELAPSE.findall(done.output)
    if done.status or not moments:
        raise OperatorError(f"systemd-analyze cannot tell when a timer is due: {done.errors.strip()}")
    seconds = (calendar.timegm(tuple(map(int, re.split("[- :]", text)))) for text in moments if text)
    return min(seconds, default=inf) * 10**6


def last_run(found: Mapping[str, Any], job_failure: str, nodeid: NodeId) -> Run:
    """Return the last run that a job's properties show. `job_failure` is as in `UnitState`."""
    started_us = found["InactiveExitTimestamp"]
    tried_us = max(found["ConditionTimestamp"], found["AssertTimestamp"])
    # A target has no result, and no process.
    result = found.get("Result", SUCCESS)
    rests = found["SubState"] in ("exited", "active") or found["SubState"].startswith("auto-restart")
    if found["ActiveState"] not in ("inactive", "failed") and not rests:
        result = RUNNING
    elif not (started_us or tried_us):
        return Run()
    elif result == "exec-condition" or (tried_us > started_us and result != "start-limit-hit"):
        result = "assert" if job_failure == "assert" else SKIPPED
    elif result == SUCCESS and found.get("ExecMainCode") in _KILLED:
        result = INTERRUPTED
    status = found["ExecMainStatus"] if result == "exit-code" else 0
    at_us = max(started_us, tried_us)
    return Run(at_us, result, status, nodeid, ticket=f"{nodeid}-{at_us}")


class _Proposal(NamedTuple):
    old: JobRecord
    new: JobRecord


class SharedJobs:
    """The file of all jobs' records, and this host's changes that have yet to reach it."""

    def __init__(self, host: Host, nodeid: NodeId, cluster_version: Callable[[], Awaitable[ClusterVersion]]) -> None:
        self._host = host
        self.nodeid = nodeid
        self._cluster_version = cluster_version
        self._stored = JobRecords()
        self._records: dict[str, JobRecord] = {}
        self._stamps: dict[str, Stamp] = {}
        self._version = 0
        self._services: set[str] = set()
        self._listed: dict[str, Sequence[str]] = {}
        """By service that has records, the units in its last definition that this runner has seen."""
        self._must_retire = False
        """Whether a service that is added again would find the runs of a removed one."""
        self._due = trio.Event()
        self.proposals: dict[str, _Proposal] = {}
        """By job. One is written only while the file has the record on which it is based."""
        self.listeners: dict[str, Callable[[], object]] = {}
        """By service, what to call when its records have changed."""
        self.is_upgraded = False
        """Whether no node can run release 0.6 any more, which starts jobs without a commit."""

    def observe(self, snapshot: Snapshot) -> None:
        """Take the services' files. They are read again between a claim and the start."""
        prefix = f"{DEFINITIONS}/"
        self._services = {path.removeprefix(prefix) for path in snapshot.versions if path.startswith(prefix)}
        self._services |= self._renamed(snapshot)
        self._must_retire = any(not (one.is_retired or one.service in self._services) for one in snapshot.jobs.jobs)
        if self._must_retire:
            self._due.set()
        if (version := snapshot.versions.get(JOBS, 0)) == self._version:
            return
        self._version = version
        for new in snapshot.jobs.jobs:
            # The reply to a write can get lost, so the history follows the file.
            known = self._records.get(new.job, new).interrupted
            for run in new.interrupted:
                if run.ended_by == self.nodeid and run not in known:
                    self._host.note(new.service, "interrupted", self.warning(new.job, run).evidence)
        changed: set[JobRecord | Stamp] = {*self._stored.jobs, *self._stored.stamps}
        changed ^= {*snapshot.jobs.jobs, *snapshot.jobs.stamps}
        self._stored = snapshot.jobs
        self._records = {one.job: one for one in snapshot.jobs.jobs}
        self._stamps = {one.timer: one for one in snapshot.jobs.stamps}
        self._notify(one.service for one in changed)

    def _renamed(self, snapshot: Snapshot) -> set[str]:
        """Return the names on the records whose units are still listed. A renamed service takes its records along."""
        listed = {one.service: self._listed.get(one.service, ()) for one in snapshot.jobs.jobs if not one.is_retired}
        for name in listed.keys() & snapshot.definitions.keys():
            listed[name] = snapshot.definitions[name].resources.units
        self._listed = listed
        by_timer = {stamp.service for stamp in snapshot.jobs.stamps if snapshot.user_of(stamp.timer)}
        # A timer may be only a part of a listed unit.
        return by_timer | {name for name, units in listed.items() if any(map(snapshot.user_of, units))}

    def _notify(self, services: Iterable[str]) -> None:
        self._due.set()
        for service in self.listeners.keys() & services:
            self.listeners[service]()

    def record(self, service: str, job: str, timers: Sequence[str]) -> JobRecord:
        found = self._records.get(job) or JobRecord(service, job)
        return with_stamps(replace(found, service=service, timers=tuple(timers)), self._stamps)

    def propose(self, old: JobRecord, new: JobRecord) -> None:
        """Replace this host's proposal for a job. There is none if both are equal."""
        self.proposals.pop(old.job, None)
        if new != old:
            self.proposals[old.job] = _Proposal(old, new)
            self._due.set()

    async def run(self) -> None:
        """Write the proposals until cancelled."""
        while True:
            with trio.move_on_after(inf if self.is_upgraded or not self.listeners else RECHECK_S):
                await self._due.wait()
            self._due = trio.Event()
            if self.listeners and not self.is_upgraded:
                with trio.move_on_after(RETRY_S), suppress(TotemdClientError):
                    self.is_upgraded = (await self._cluster_version()).is_committed(Release(0, 7))
                    if self.is_upgraded:
                        self._notify(self.listeners)
            current = [one.new for one in self.proposals.values() if self._is_current(one.old)]
            if current or self._must_retire:
                await self._store(current)

    def _is_current(self, old: JobRecord) -> bool:
        return old.service in self._services and old == self.record(old.service, old.job, old.timers)

    async def _store(self, records: Sequence[JobRecord]) -> None:
        ended = trio.Event()
        based_on = self._version
        data = encode_tersely(self._stored.including(records, self._services))
        self._host.write(JOBS, data, based_on, lambda _version, _now: ended.set())
        await ended.wait()
        with trio.move_on_after(RETRY_S):
            while self._version == based_on:
                await trio.sleep(_PAUSE_S)

    def warning(self, job: str, run: Run) -> Condition:
        if run.result != INTERRUPTED:
            cause = f"exit status {run.exit_status}" if run.exit_status else run.result
            return Condition(JOB_FAILED, job, f"{job} has failed ({cause})")
        # The id names the run, so that an acknowledgement does not cover the next one.
        began = time.gmtime(run.started_us // 10**6)
        subject = job + ONE_RUN + time.strftime("%Y%m%dT%H%M%SZ", began)
        where = f"on {self._host.label(run.nodeid)} at {time.strftime('%F %T UTC', began)}"
        return Condition(JOB_FAILED, subject, f"the run of {job} that began {where} was interrupted")


class Jobs:
    """The jobs of one service on this host. Their failure does not fail the service."""

    def __init__(self, service: str, systemd: Systemd, shared: SharedJobs, changed: Callable[[], object]) -> None:
        """`changed()` is called when `conditions` or `running` has changed."""
        self._service = service
        self._nodeid = shared.nodeid
        self._systemd = systemd
        self._shared = shared
        self._changed = changed
        self._scope = Scope()
        self._jobs: Mapping[str, Sequence[str]] = {}
        """Each job's timers."""
        self._steps: Mapping[str, Sequence[str]] = {}
        self._states: dict[str, UnitState] = {}
        self._ends: dict[str, Run] = {}
        """By ticket. systemd may forget a result before it can be written."""
        self._opened: dict[str, str] = {}
        """By job, the last ticket that has passed. A second signal could meet the next start."""
        self._catch_up_at: dict[str, float] = {}
        """By job, the earliest time for another attempt."""
        self._due = trio.Event()
        self._looks = 0
        self._is_held = False
        self.conditions: tuple[Condition, ...] = ()
        self.running: RunningJob | None = None

    def follow(self, scope: Scope) -> None:
        """Replace the scope."""
        for name, state in self._states.items():
            self._systemd.unwatch(name, state)
        if self._jobs:
            del self._shared.listeners[self._service]
        for job in self._jobs:
            self._shared.proposals.pop(job, None)
        self._scope = scope
        self._jobs = scope.jobs()
        self._steps = {job: scope.steps(job) if timers else () for job, timers in self._jobs.items()}
        names = {*self._jobs, *map(gate_of, self._jobs)}.union(*self._jobs.values(), *self._steps.values())
        self._states = {name: self._systemd.watch(name, self.wake) for name in names}
        if self._jobs:
            self._shared.listeners[self._service] = self.wake
        self._due.set()

    def wake(self) -> None:
        if self._jobs:
            self._due.set()

    def hold(self, *, is_held: bool) -> None:
        if is_held != self._is_held:
            self._is_held = is_held
            self.wake()

    async def settle(self) -> None:
        """Wait briefly until the next owner can know all results."""
        looks = self._looks
        with trio.move_on_after(SETTLE_S):
            # The first look may have begun before this call.
            while self._jobs and (self._looks < looks + 2 or self._is_writing):
                self.wake()
                await trio.sleep(_PAUSE_S)

    @property
    def _is_owner(self) -> bool:
        """Also before a new runner has adopted the service, and in maintenance."""
        return path_exists(ServiceFiles(self._service).owner)

    @property
    def _is_writing(self) -> bool:
        return not self._shared.proposals.keys().isdisjoint(self._jobs)

    async def run(self, service: Callable[[], tuple[Definition, State]], log: Callable[[str], object]) -> None:
        """Look after each event, until cancelled."""
        last_error = ""
        while True:
            pause_s = RECHECK_S if self.conditions or self._catch_up_at else inf
            with trio.move_on_after(RETRY_S if last_error or (self._jobs and self._is_writing) else pause_s):
                await self._due.wait()
            self._due = trio.Event()
            errors = []
            for job in self._jobs:
                try:
                    if job in self._jobs:
                        await self._look(job, *service())
                except (OSError, MemoryError, OperatorError) as error:
                    errors.append(f"cannot follow the job {job}, whose next run waits: {error}")
            if errors and errors[0] != last_error:
                log(errors[0])
            last_error = next(iter(errors), "")
            self._publish(*service())
            self._looks += 1
            await trio.sleep(_PAUSE_S)

    def _publish(self, definition: Definition, state: State) -> None:
        conditions = []
        running = []
        for job in self._jobs:
            stored = self._record(job)
            for run in (stored.failure, *stored.interrupted):
                is_last_owner = not definition.started and run.nodeid == self._nodeid
                if run.result and (state in (State.RUNNING, State.PAUSED) or is_last_owner):
                    conditions.append(self._shared.warning(job, run))
            if self._runs_here(stored.last):
                units = (self._scope.members[name].unit for name in (job, *self._tasks(job)))
                running.append(RunningJob(max(unit.run_limit_s or MOVE_WAIT_S for unit in units), job))
        found = tuple(conditions), max(running, default=None)
        if found != (self.conditions, self.running):
            self.conditions, self.running = found
            self._changed()

    def _record(self, job: str) -> JobRecord:
        return self._shared.record(self._service, job, self._jobs[job])

    def _runs_here(self, run: Run) -> bool:
        return run.result == RUNNING and run.nodeid == self._nodeid and run.ticket not in self._ends

    def _tasks(self, job: str) -> list[str]:
        """Return the steps that a run waits for. Any other may be a daemon."""
        return [name for name in self._steps[job] if self._scope.members[name].unit.is_task]

    async def _look(self, job: str, definition: Definition, service_state: State) -> None:
        stored = self._record(job)
        run = stored.last if self._runs_here(stored.last) else None
        state = await self._state(job, run)
        if run and (end := end_here(run, state)):
            self._note_end(end)
        action = Action.NONE
        if state.ticket and not (state.is_owner or state.is_up or state.last.result == RUNNING):
            await self._drop(job, state.ticket)
        new = follow(stored, state, self._ends)
        if new == stored and state.is_owner and state.has_gate:
            new = replace(stored, served_us=credible(stored.served_us, state.now_us))
            schedule = await self._schedule(new, state.now_us, definition)
            if state.ticket or (schedule and service_state is not State.STARTING):
                new, action = decide(new, state, schedule or Schedule(since=stored.since, is_held=self._is_held))
        if not definition.started:
            new = replace(new, since=0)
        unseen = (one for one in new.interrupted if self._shared.warning(job, one).id not in definition.acknowledged)
        new = replace(new, interrupted=tuple(unseen))
        if job in self._jobs:
            self._shared.propose(stored, new)
        if trio.current_time() >= self._catch_up_at.get(job, inf):
            del self._catch_up_at[job]
        if new == stored and action is not Action.NONE:
            # From now on a planned move waits. A stop that has begun earlier has closed the guard.
            self._publish(definition, service_state)
            await self._act(action, stored, state)

    def _note_end(self, run: Run) -> None:
        self._ends[run.ticket] = run
        if len(self._ends) > ENDS_MAX:
            del self._ends[next(iter(self._ends))]

    async def _state(self, job: str, run: Run | None) -> JobState:
        """Read the guard, the gate and the job, in the order in which a start passes them. `run` is running here."""
        unit, gate_state = self._states[job], self._states[gate_of(job)]
        has_gate = self._scope.members[job].unit.has_gate
        tasks = self._tasks(job)
        is_owner = self._is_owner
        if not (is_owner or run or (has_gate and not gate_state.is_down)):
            return JobState(self._nodeid, time.time_ns() // 1000, is_owner=False)
        pullers = [other for other, steps in self._steps.items() if job in steps and other not in self._steps[job]]
        ticket = await self._ticket(job) if has_gate else ""
        gates = await self._systemd.refresh(map(gate_of, pullers))
        found = await self._systemd.properties(job)
        last = last_run(found, unit.job_failure, self._nodeid)
        if run and tasks:
            shown = [await self._systemd.properties(name) for name in tasks]
            steps = [last_run(one, "", self._nodeid) for one in shown]
            is_queued = not ticket and any(one["Job"][0] for one in (found, *shown))
            last = with_steps(last, steps, run.started_us, is_queued=is_queued)
        now_us = time.time_ns() // 1000
        if not has_gate and unit.job_failure and not last.has_failed:
            # The job may not have started, or may never rest for long enough to be seen as failed.
            at_us = found["InactiveEnterTimestamp"] if last.result == RUNNING else now_us
            last = Run(at_us, unit.job_failure, nodeid=self._nodeid, ticket=str(at_us))
        return JobState(
            self._nodeid,
            now_us,
            is_owner,
            has_gate,
            ticket,
            is_queued=bool(found["Job"][0]),
            is_up=found["ActiveState"] == "active",
            lacks_dependency=unit.job_failure == "dependency",
            last=last,
            follows_gate=not {"activating", "deactivating"}.isdisjoint(gates.values()),
            is_pulled=bool(ticket and pullers) and job in await self._wanted_by(pullers),
        )

    async def _ticket(self, job: str) -> str:
        """Return what identifies the start that waits at a job's gate; "" if none does."""
        gate = gate_of(job)
        if (await self._systemd.refresh([gate]))[gate] != "activating":
            return ""
        ticket = bytes(await self._systemd.get(gate, "Unit", "InvocationID")).hex()
        return "" if ticket == self._opened.get(job) else ticket

    async def _wanted_by(self, jobs: Collection[str]) -> set[str]:
        """Return the units that have yet to end in the runs of these jobs, and the steps of their starts that wait."""
        wanted: set[str] = set()
        # The scope can change during each request.
        known = [(job, steps, self._record(job).last) for job, steps in self._steps.items() if job in jobs]
        for job, steps, run in known:
            if (ticket := await self._ticket(job)) and ticket not in self._ends:
                wanted.update(steps)
            for name in (job, *steps) if self._runs_here(run) else ():
                if await self._systemd.get(name, "Unit", "InactiveEnterTimestamp") < run.started_us:
                    wanted.add(name)
        return wanted

    async def _drop(self, job: str, ticket: str) -> None:
        """Cancel the start that waits at a job's gate, with the steps that no other job wants."""
        # Its commit may yet arrive.
        self._note_end(Run(result=POSTPONED, ticket=ticket))
        steps = {step: self._states[step] for step in self._steps.get(job, ())}
        is_step = any(job in others for others in self._steps.values())
        spares_pullers = is_step and not self._scope.members[job].unit.refuses_stop
        wanted = await self._wanted_by(self._jobs.keys() - {job}) if steps else ()
        # The steps wait for the gate too, but would go ahead without it.
        for step, state in steps.items():
            if state.is_down and step not in wanted:
                self._systemd.stop(step, _ALONE)
        if spares_pullers:
            self._systemd.stop(job, _ALONE)
        self._systemd.stop(gate_of(job), _ALONE if spares_pullers else "replace")

    async def _schedule(self, stored: JobRecord, now_us: int, definition: Definition) -> Schedule | None:
        """Return None if no timer is active."""
        timers = [await self._systemd.properties(name) for name in stored.timers]
        timers = [timer for timer in timers if timer["ActiveState"] == "active"]
        if not timers:
            return None
        due = []
        for timer in timers:
            if calendars := tuple(text for _, text, _ in timer["TimersCalendar"]):
                elapse_us = await in_thread(next_elapse_us, calendars, stored.served_us, abandon_on_cancel=True)
                if elapse_us <= now_us:
                    due.append(timer)
        fired = [timer for timer in timers if timer["SubState"] == "running"]
        since = definition.started_since or definition.request
        return Schedule(
            is_due=bool(due),
            is_persistent=any(timer["Persistent"] for timer in due),
            # A calendar can have fractions of a second.
            will_fire=bool(fired) or any(_has_elapsed(timer, now_us + 10**6) for timer in timers),
            has_fired=bool(fired) and all(_has_elapsed(one, now_us) or _has_only_calendars(one) for one in fired),
            since=since if self._shared.is_upgraded or since == stored.since else 0,
            is_held=self._is_held,
        )

    async def _act(self, action: Action, stored: JobRecord, state: JobState) -> None:
        job = stored.job
        if action is Action.OPEN:
            await self._systemd.signal(gate_of(job), GATE_SIGNAL)
            self._opened[job] = state.ticket
        elif action is Action.CANCEL:
            await self._drop(job, state.ticket)
        elif job not in self._catch_up_at:
            self._catch_up_at[job] = trio.current_time() + RECHECK_S
            try:
                await self._systemd.start(job)
            except Silent:
                raise
            except OSError:
                run = Run(state.now_us, "refused", nodeid=self._nodeid, ticket=str(state.now_us))
                self._shared.propose(stored, replace(stored.with_run(run), served_us=state.now_us))


def _has_elapsed(timer: Mapping[str, Any], by_us: int) -> bool:
    return any(0 < elapse_us <= by_us for _, _, elapse_us in timer["TimersCalendar"])


def _has_only_calendars(timer: Mapping[str, Any]) -> bool:
    return not (timer["TimersMonotonic"] or timer["OnClockChange"] or timer["OnTimezoneChange"])
