"""The last run and result of a timer's job, from what systemd shows and from other nodes' reports."""

import time

import pytest
import trio
from unit_models import make_unit
from watching import watched

from totemd.ha.core.model.job_runs import JobRun
from totemd.ha.core.model.reports import Exposure, Fitness
from totemd.ha.runner.hazards import jobs
from totemd.ha.runner.scope import Member, Role
from totemd.ha.runner.systemd import UnitState
from totemd.ownership.states import State
from totemd.record import replace

TIMER = "backup.timer"
JOB = "backup.service"
FAILED = [f"job-failed:{JOB}"]
HOUR_US = 3600 * 10**6


class Host:
    """systemd on the owner."""

    def __init__(self, *elsewhere):
        self.now_us = time.time_ns() // 1000 - HOUR_US
        self.state = UnitState()
        stamps = ["InactiveExit", "InactiveEnter", "Condition", "Assert", "StateChange"]
        self.shown = {f"{name}Timestamp": 0 for name in stamps}
        self.shown |= {"ActiveState": "inactive", "Job": (0, "/"), "Result": "success", "LastTriggerUSec": 0}
        self.reports = [Fitness("web", exposure=Exposure(jobs=elsewhere))]
        service = watched(state=State.RUNNING, systemd=self)
        service.scope.members[TIMER] = Member(make_unit(TIMER, Triggers=[JOB]), "", Role.WORKER)
        service.scope.members[JOB] = Member(make_unit(JOB), "", Role.ON_DEMAND)
        self.service = replace(service, unit_states={JOB: self.state}, reports=lambda: self.reports)
        self.source = jobs.Jobs()

    async def get(self, name, interface, key):
        return self.shown[key]

    async def properties(self, name):
        return self.shown

    def show(self, *stamps, **properties):
        for name in (*stamps, "StateChangeTimestamp"):
            self.now_us += 1
            self.shown[name] = self.now_us
        self.shown |= properties

    def begin(self):
        stamps = "LastTriggerUSec", "ConditionTimestamp", "InactiveExitTimestamp"
        self.show(*stamps, ActiveState="activating", Result="success")

    def end(self, status):
        result = "exit-code" if status else "success"
        self.show("InactiveEnterTimestamp", ActiveState="failed" if status else "inactive", Result=result)
        self.shown["ExecMainStatus"] = status
        self.state.finish_job("failed" if status else "done")

    def run(self, status):
        self.begin()
        self.end(status)

    def look(self):
        return [condition.id for condition in trio.run(self.source.examine, self.service)]

    @property
    def published(self):
        return [(run.result, run.exit_status) for run in self.service.exposed.exposure.jobs]


def test_a_failure_stands_until_the_next_success():
    host = Host()
    assert host.source.concerns(host.service)
    assert (host.look(), host.published) == ([], [])
    host.run(3)
    assert (host.look(), host.published) == (FAILED, [("exit-code", 3)])
    host.show(ActiveState="inactive", Result="success")
    assert host.look() == FAILED, "after reset-failed"
    host.begin()
    assert (host.look(), host.published) == (FAILED, [("exit-code", 3)])
    host.end(0)
    assert (host.look(), host.published) == ([], [("success", 0)])


def test_a_job_that_never_rests_is_seen_to_fail():
    host = Host()
    host.run(1)
    host.begin()
    assert host.look() == FAILED
    host.end(0)
    assert host.look() == []


def test_a_job_that_cannot_start_has_failed_and_one_that_is_skipped_has_not():
    host = Host()
    host.show("LastTriggerUSec", "ConditionTimestamp")
    assert (host.look(), host.published) == ([], [("skipped", 0)])
    host.show("LastTriggerUSec")
    host.state.finish_job("dependency")
    assert (host.look(), host.published) == (FAILED, [("dependency", 0)])


@pytest.mark.parametrize("status_here", [0, 1])
def test_the_latest_run_counts_on_whichever_node(status_here):
    host = Host()
    host.run(status_here)
    later = JobRun(TIMER, JOB, host.now_us + 1000, "success" if status_here else "timeout")
    host.reports = [Fitness("web", exposure=Exposure(jobs=(later,)))]
    # The timer's stamp has moved with the service.
    host.shown["LastTriggerUSec"] = later.started_us + 1
    assert host.look() == FAILED * later.has_failed
    host.reports = []
    assert host.look() == FAILED * later.has_failed
    assert host.service.exposed.exposure.jobs == (later,)


def test_a_run_in_the_future_hides_nothing():
    host = Host(JobRun(TIMER, JOB, time.time_ns() // 1000 + HOUR_US, "success"))
    host.run(1)
    assert host.look() == FAILED


def test_a_frequent_job_causes_few_writes(monkeypatch):
    host = Host()
    reports = set()
    for second in range(0, 180, 5):
        monkeypatch.setattr(jobs, "clock", lambda second=second: second)
        host.run(0)
        host.look()
        reports.add(host.service.exposed.exposure)
    assert len(reports) == 180 / jobs.PUBLISH_S


def test_a_run_that_a_former_owner_left_is_no_longer_running():
    host = Host(JobRun(TIMER, JOB, time.time_ns() // 1000 - 2 * HOUR_US, "running"))
    assert (host.look(), host.published) == ([], [("unknown", 0)])
    host.run(0)
    assert (host.look(), host.published) == ([], [("success", 0)])


def test_a_run_goes_on_through_a_restart_of_the_runner():
    host = Host()
    host.begin()
    host.reports = [Fitness("web", exposure=Exposure(jobs=(JobRun(TIMER, JOB, host.now_us - 1, "running"),)))]
    for _ in range(2):
        assert (host.look(), host.published) == ([], [("running", 0)])


@pytest.mark.parametrize("results", [("signal", "unknown"), ("unknown", "signal")])
def test_the_node_that_saw_a_run_end_is_believed(results):
    began_us = time.time_ns() // 1000 - 2 * HOUR_US
    host = Host(*(JobRun(TIMER, JOB, began_us, result) for result in results))
    assert (host.look(), host.published) == (FAILED, [("signal", 0)])


def test_a_run_that_systemd_has_forgotten_during_a_stop_is_no_longer_running():
    host = Host()
    unloaded = dict(host.shown)
    host.begin()
    assert (host.look(), host.published) == ([], [("running", 0)])
    host.shown = unloaded
    assert (host.look(), host.published) == ([], [("unknown", 0)])
