"""Follows the jobs that a service's timers, paths and sockets start. Their failure does not fail the service."""

import time
from collections.abc import Iterator, Mapping
from math import inf
from typing import Any, Final

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.job_runs import RUNNING, SKIPPED, SUCCESS, JobRun, latest_runs
from totemd.ha.core.model.warning_kinds import JOB_FAILED
from totemd.ha.runner.scope import Role, Scope
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.host.clock import clock
from totemd.ownership.states import State

PUBLISH_S: Final = 60.0
"""A run with the same result as the last is published at most this often, because that writes to all nodes' disks."""
RECOVERED_US: Final = 60 * 10**6
"""A job that has failed, and then stays active for this long, is a daemon that works again."""


def jobs_of(scope: Scope) -> Iterator[tuple[str, str]]:
    """Yield each trigger, with the member that it starts."""
    for name, member in scope.members.items():
        for job in member.unit.triggers:
            started = scope.members.get(job)
            if started is None or started.unit.kind != "service" or started.unit.is_template:
                continue
            # The end of any other member is a failure of the service.
            if member.unit.kind == "timer" or started.role is Role.ON_DEMAND:
                yield name, job


def run_of(trigger: str, job: str, found: Mapping[str, Any], triggered_us: int, job_failure: str) -> JobRun | None:
    """Return the last run that a job's properties show; None if there is none on this host, or it is only queued.

    `triggered_us` is when its timer last fired, and `job_failure` is as in `UnitState`.
    """
    state = found["ActiveState"]
    started_us = found["InactiveExitTimestamp"]
    tried_us = max(found["ConditionTimestamp"], found["AssertTimestamp"])
    if state == "activating" and job_failure:
        # The job may never rest for long enough to be seen as failed.
        return JobRun(trigger, job, found["InactiveEnterTimestamp"], job_failure)
    if state not in ("inactive", "failed"):
        return JobRun(trigger, job, started_us, RUNNING)
    if found["Job"][0]:
        return None
    if state == "failed":
        status = found["ExecMainStatus"] if found["Result"] == "exit-code" else 0
        return JobRun(trigger, job, max(started_us, tried_us), found["Result"], status)
    if job_failure:
        return JobRun(trigger, job, max(started_us, tried_us, triggered_us), job_failure)
    if tried_us > started_us:
        return JobRun(trigger, job, tried_us, SKIPPED)
    if started_us:
        return JobRun(trigger, job, started_us, SUCCESS)
    return None


def replaces(seen: JobRun, last: JobRun | None, now_us: int, *, is_up: bool) -> bool:
    """Return whether to report `seen` instead of `last`. A failure stands until a later run has worked."""
    if last is None or not last.has_happened(now_us):
        return True
    # systemd still shows the last run of an earlier stay on this host.
    if seen.started_us < last.started_us:
        return False
    if not last.has_failed:
        return True
    # `systemctl reset-failed` makes the same run look like a success.
    if seen.started_us == last.started_us or seen.result == SKIPPED:
        return False
    if seen.result == RUNNING:
        return is_up and now_us >= seen.started_us + RECOVERED_US
    # Without a result of its own, a second failure says less than the first.
    return not (seen.result == "failed" and last.result != "failed")


def _is_news(run: JobRun, published: JobRun | None) -> bool:
    if published is None:
        return True
    return run.result != RUNNING and run.outcome != published.outcome


class Jobs(ServiceSource):
    topic = "jobs"

    def __init__(self) -> None:
        self._runs: dict[str, JobRun] = {}
        """By trigger."""
        self._marks: dict[str, object] = {}
        """By trigger, something that changes with each run."""
        self._published_at = -inf

    def concerns(self, service: Watched) -> bool:
        return service.state in (State.RUNNING, State.PAUSED) and any(jobs_of(service.scope))

    async def examine(self, service: Watched) -> list[Condition]:
        jobs = dict(jobs_of(service.scope))
        reported = (run.left_behind() for report in service.reports() for run in report.exposure.jobs)
        # A former owner's run counts until there is a later one.
        known = (run for run in (*reported, *self._runs.values()) if jobs.get(run.trigger) == run.job)
        self._runs = latest_runs(run for run in known if run.has_happened(_now_us()))
        for trigger, job in jobs.items():
            await self._follow(service, trigger, job)
        runs = tuple(self._runs[trigger] for trigger in jobs if trigger in self._runs)
        self._publish(service, runs)
        return [_failure(run) for run in runs if run.has_failed]

    async def _follow(self, service: Watched, trigger: str, job: str) -> None:
        systemd = service.systemd
        state = service.unit_states[job]
        last = self._runs.get(trigger)
        triggered_us = 0
        if trigger.endswith(".timer"):
            triggered_us = await systemd.get(trigger, "Timer", "LastTriggerUSec")
        # All properties cost much more than these.
        mark = triggered_us, state.job_failure, await systemd.get(job, "Unit", "StateChangeTimestamp")
        may_recover = state.is_up and last is not None and last.has_failed
        if mark == self._marks.get(trigger) and not may_recover:
            return
        found = await systemd.properties(job)
        if not found["Job"][0]:
            self._marks[trigger] = mark
        seen = run_of(trigger, job, found, triggered_us, state.job_failure)
        if seen and replaces(seen, last, _now_us(), is_up=state.is_up):
            self._runs[trigger] = seen
        elif last and not seen:
            # systemd forgets an inactive unit while the service is stopped, and with it the end of its run.
            self._runs[trigger] = last.left_behind()

    def _publish(self, service: Watched, runs: tuple[JobRun, ...]) -> None:
        published = service.exposed.exposure.jobs
        by_trigger = latest_runs(published)
        has_news = any(_is_news(run, by_trigger.get(run.trigger)) for run in runs)
        if runs != published and (has_news or clock() >= self._published_at + PUBLISH_S):
            service.exposed.update(jobs=runs)
            self._published_at = clock()


def _now_us() -> int:
    return time.time_ns() // 1000


def _failure(run: JobRun) -> Condition:
    evidence = f"{run.job}, which {run.trigger} starts, has failed ({run.outcome})"
    return Condition(JOB_FAILED, run.job, evidence)


SOURCE = Jobs
