"""When a job may start, what has become of a run, and how long a move waits for it."""

from functools import reduce

import pytest
from test_ha_decisions import running

from totemd.documents import encode
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.local.jobs import Action, JobState, Schedule, credible, decide, end_here, follow
from totemd.ha.core.model.definitions import Policy
from totemd.ha.core.model.job_runs import INTERRUPTED_MAX, RETIRED_MAX, JobRecord, JobRecords, Run, Stamp
from totemd.ha.core.model.migrations import with_stamps
from totemd.ha.core.model.paths import POLICY
from totemd.ha.core.ports import Purpose, RunningJob
from totemd.ownership.states import State
from totemd.record import replace

S = 10**6
NOW = 10_000 * S
IDLE = JobRecord("web", "a.service", ("a.timer",), served_us=50, since=3, last=Run(50, "success", ticket="old"))
RUN = Run(100, "running", nodeid=1, ticket="t", served_before_us=50)
BUSY = replace(IDLE, served_us=100, last=RUN)
HERE = JobState(1, NOW, is_owner=True)
WAITING = replace(HERE, ticket="t", is_queued=True)
DUE = Schedule(is_due=True, since=3)


@pytest.mark.parametrize("is_due", [False, True])
def test_a_run_is_committed_before_its_gate_opens(is_due):
    schedule = Schedule(is_due=is_due, has_fired=is_due, since=4)
    new, action = decide(IDLE, WAITING, schedule)
    assert action is Action.NONE
    assert new == replace(IDLE, served_us=NOW if is_due else 50, since=4, last=replace(RUN, started_us=NOW))
    assert decide(new, WAITING, Schedule(has_fired=True, is_held=True)) == (new, Action.OPEN)


@pytest.mark.parametrize(
    ("stored", "state", "schedule", "action"),
    [
        (IDLE, WAITING, Schedule(has_fired=True), Action.CANCEL),
        (IDLE, replace(WAITING, is_queued=False), DUE, Action.CANCEL),
        (IDLE, replace(WAITING, ticket="old"), DUE, Action.CANCEL),
        (IDLE, WAITING, replace(DUE, is_held=True), Action.CANCEL),
        (IDLE, replace(WAITING, follows_gate=True), DUE, Action.NONE),
        (IDLE, replace(WAITING, follows_gate=True), Schedule(has_fired=True), Action.NONE),
        (IDLE, replace(WAITING, is_pulled=True, is_queued=False), DUE, Action.CANCEL),
        (IDLE, replace(WAITING, is_up=True), DUE, Action.OPEN),
        (BUSY, replace(WAITING, ticket="next"), DUE, Action.NONE),
        (BUSY, HERE, DUE, Action.NONE),
        (IDLE, HERE, DUE, Action.CATCH_UP),
        (replace(IDLE, since=1), HERE, replace(DUE, since=1), Action.CATCH_UP),
        (IDLE, HERE, replace(DUE, since=4, is_persistent=True), Action.CATCH_UP),
        (IDLE, HERE, replace(DUE, will_fire=True), Action.NONE),
        (IDLE, HERE, replace(DUE, is_held=True), Action.NONE),
        (IDLE, replace(HERE, is_queued=True), DUE, Action.NONE),
        (IDLE, replace(HERE, is_up=True), DUE, Action.NONE),
    ],
)
def test_steps_that_change_no_record(stored, state, schedule, action):
    assert decide(stored, state, schedule) == (stored, action)


@pytest.mark.parametrize(
    ("stored", "schedule"),
    [
        (IDLE, replace(DUE, since=4)),
        (replace(IDLE, since=0), replace(DUE, since=0)),
        (replace(IDLE, served_us=0), replace(DUE, is_persistent=True)),
    ],
)
def test_a_missed_moment_that_is_not_owed_is_forgotten(stored, schedule):
    assert decide(stored, HERE, schedule) == (replace(stored, served_us=NOW, since=schedule.since), Action.NONE)


@pytest.mark.parametrize("schedule", [Schedule(has_fired=True, since=3), Schedule(is_held=True, since=3)])
def test_the_step_of_a_committed_run_is_neither_a_repeat_nor_held(schedule):
    committed = replace(IDLE, last=replace(RUN, started_us=NOW))
    assert decide(IDLE, replace(WAITING, is_pulled=True), schedule) == (committed, Action.NONE)


def test_runs_are_owed_from_when_nothing_is_due():
    assert decide(IDLE, HERE, Schedule(since=4)) == (replace(IDLE, since=4), Action.NONE)


def test_a_run_whose_dependency_fails_has_failed_once():
    state = replace(WAITING, is_queued=False, lacks_dependency=True)
    new, _ = decide(IDLE, state, DUE)
    assert (new.served_us, new.failure.result) == (NOW, "dependency")
    assert decide(new, state, Schedule()) == (new, Action.CANCEL)


@pytest.mark.parametrize(
    ("state", "result"),
    [
        (WAITING, None),
        (replace(HERE, is_queued=True), None),
        (replace(HERE, last=Run(100, "running")), None),
        (replace(WAITING, ticket="next"), "interrupted"),
        (replace(HERE, last=Run(99, "success")), "interrupted"),
        (replace(HERE, lacks_dependency=True), "dependency"),
        (replace(WAITING, ticket="next", last=Run(100, "success")), "success"),
        (replace(HERE, last=Run(101, "skipped")), "skipped"),
        (replace(HERE, last=Run(101, "signal")), "signal"),
        (replace(HERE, is_owner=False, last=Run(101, "success")), "success"),
        (replace(HERE, is_owner=False, last=Run(101, "skipped")), "interrupted"),
        (replace(HERE, is_owner=False, last=Run(101, "signal")), "interrupted"),
    ],
)
def test_the_end_of_a_run(state, result):
    assert end_here(RUN, state) == (result and replace(RUN, result=result))


def test_only_the_next_owner_calls_a_run_interrupted_and_only_its_own_node_corrects_that():
    assert follow(BUSY, HERE, {"other": Run(result="success")}) == BUSY
    assert follow(BUSY, JobState(2, NOW, is_owner=False), {}) == BUSY
    lost = follow(BUSY, JobState(2, NOW, is_owner=True), {})
    assert lost.interrupted == (lost.last,) == (replace(RUN, result="interrupted", ended_by=2),)
    assert follow(lost, HERE, {"t": Run(result="interrupted")}) == lost
    assert lost.served_us == 100
    postponed = follow(lost, HERE, {"t": Run(result="postponed")})
    assert (postponed.served_us, postponed.failure, postponed.interrupted) == (50, Run(), ())
    failed = follow(lost, HERE, {"t": Run(result="exit-code", exit_status=3)})
    assert failed.failure == replace(RUN, result="exit-code", exit_status=3, ended_by=1)
    assert follow(failed, HERE, {"t": Run(result="postponed")}) == failed
    assert failed.interrupted == ()


@pytest.mark.parametrize("result", ["success", "postponed", "exit-code", "interrupted"])
def test_after_a_later_run_only_its_own_success_clears_an_interrupted_one(result):
    other = Run(1, "interrupted", ticket="other")
    stored = IDLE.with_run(other).with_run(replace(RUN, result="interrupted")).with_run(Run(200, "timeout"))
    new = follow(stored, HERE, {"t": Run(result=result)})
    assert new == (replace(stored, interrupted=(other,)) if result == "success" else stored)


def test_only_the_latest_interrupted_runs_are_kept():
    runs = [Run(at, "interrupted", ticket=str(at)) for at in range(INTERRUPTED_MAX + 2)]
    assert reduce(JobRecord.with_run, runs, IDLE).interrupted == tuple(runs[2:])


@pytest.mark.parametrize(("result", "stands"), [("running", True), ("skipped", True), ("success", False)])
def test_a_failure_stands_until_a_success(result, stands):
    failure = Run(1, "timeout", ticket="first")
    later = IDLE.with_run(failure).with_run(Run(2, result, ticket="second"))
    assert later.failure == (failure if stands else Run())


def test_a_run_that_has_bypassed_the_gate_is_recorded_while_it_runs():
    seen = Run(60, "running", ticket="x")
    assert follow(IDLE, replace(HERE, last=seen), {}).last == seen
    assert follow(BUSY, replace(HERE, last=seen), {}) == BUSY
    assert follow(IDLE, replace(HERE, last=seen, is_owner=False), {}) == IDLE
    ended = replace(HERE, last=replace(seen, result="timeout"))
    assert follow(IDLE, ended, {}) == IDLE
    assert follow(replace(IDLE, last=Run()), ended, {}).failure == ended.last


@pytest.mark.parametrize(
    ("before", "seen", "is_up", "after"),
    [
        ("success", Run(60, "success"), False, None),
        ("success", Run(60, "timeout"), False, "timeout"),
        ("success", Run(60, "interrupted"), False, None),
        ("success", Run(60, "dependency"), False, "dependency"),
        ("success", Run(60, "running"), True, None),
        ("timeout", Run(60, "failed"), False, None),
        ("timeout", Run(50, "success"), False, None),
        ("timeout", Run(51, "success"), False, "success"),
        ("timeout", Run(60, "running"), False, None),
        ("timeout", Run(NOW - 60 * S + 1, "running"), True, None),
        ("timeout", Run(NOW - 60 * S, "running"), True, "success"),
    ],
)
def test_the_job_of_a_path_or_socket_costs_a_write_only_when_it_fails_or_recovers(before, seen, is_up, after):
    stored = JobRecord("web", "a.service").with_run(Run(50, before))
    new = follow(stored, replace(HERE, has_gate=False, is_up=is_up, last=seen), {})
    assert new == (stored.with_run(replace(seen, result=after)) if after else stored)


def test_a_time_that_is_over_an_hour_ahead_is_ignored():
    assert [credible(NOW + 3600 * S + more, NOW) for more in (0, 1)] == [NOW + 3600 * S, 0]


def test_a_write_keeps_the_other_records_but_of_removed_services_only_what_was_served():
    other = JobRecord("db", "b.service", ("b.timer", "c.timer"), served_us=7)
    stored = JobRecords().including([IDLE, other], ["web", "db"]).including([BUSY], ["web", "db"])
    assert stored.jobs == (BUSY, other)
    assert stored.stamps == (Stamp("web", "a.timer", 100), Stamp("db", "b.timer", 7), Stamp("db", "c.timer", 7))
    retired = JobRecord("web", "a.service", ("a.timer",), served_us=100, is_retired=True)
    assert stored.including([], ["db"]) == JobRecords((other, retired), stored.stamps)


def test_only_the_latest_jobs_of_removed_services_are_kept():
    records = [JobRecord("old", f"{at}.service", (f"{at}.timer",), served_us=at) for at in range(RETIRED_MAX + 2)]
    stored = JobRecords().including([*records, replace(IDLE, served_us=0)], ["web"])
    expected = [0, *range(2, RETIRED_MAX + 2)]
    assert sorted(one.served_us for one in stored.jobs) == sorted(one.at_us for one in stored.stamps) == expected


@pytest.mark.parametrize("is_due", [False, True])
def test_a_retired_record_ends_with_the_first_run_that_serves_a_moment(is_due):
    new, _ = decide(replace(IDLE, is_retired=True), WAITING, Schedule(is_due=is_due))
    assert (new.last.result, new.is_retired) == ("running", not is_due)


@pytest.mark.parametrize(("fired_us", "served_us"), [(49, 50), (51, 51)])
def test_the_latest_stamp_of_a_jobs_own_timers_counts(fired_us, served_us):
    stored = replace(IDLE, timers=("a.timer", "b.timer", "new.timer"))
    times = {"a.timer": 1, "b.timer": fired_us, "other.timer": 99}
    stamps = {timer: Stamp("web", timer, at_us) for timer, at_us in times.items()}
    assert with_stamps(stored, stamps) == replace(stored, served_us=served_us)


MOVES = {
    "move": lambda cluster: cluster.change(target=2, request=1),
    "drain": lambda cluster: cluster.put(POLICY, encode(Policy(drained=(1,)))),
    "failback": lambda cluster: (cluster.change(prefer=(2,), failback=True), cluster.run(FAILBACK_S)),
}


def with_job(limit_s=600.0):
    cluster, owner = running()
    owner.running_job = RunningJob(limit_s, "a.service")
    return cluster, owner


@pytest.mark.parametrize("move", MOVES)
def test_a_planned_move_waits_for_the_job(move):
    cluster, owner = with_job()
    assert not owner.holds_jobs
    MOVES[move](cluster)
    assert cluster.run(20) == []
    assert (owner.state, owner.holds_jobs, cluster.record.awaits_job) == (State.RUNNING, True, True)
    assert cluster.record.reason == "its move waits up to 10 min for a.service to end"
    owner.running_job = None
    owner.runner.workload_changed("web")
    assert cluster.run(5) == [2]
    assert not cluster.record.awaits_job


def test_the_wait_has_a_limit_and_can_be_called_off():
    cluster, owner = with_job(30.0)
    MOVES["drain"](cluster)
    assert cluster.run(20) == []
    assert "up to 30 s" in cluster.record.reason
    cluster.put(POLICY, encode(Policy()))
    assert cluster.run(20) == []
    assert not owner.holds_jobs
    MOVES["drain"](cluster)
    assert cluster.run(28) == []
    assert cluster.run(6) == [2]


@pytest.mark.parametrize("cause", ["stop", "failure", "exit"])
def test_nothing_else_waits_for_the_job(cause):
    cluster, owner = with_job()
    MOVES["move"](cluster)
    cluster.run()
    if cause == "stop":
        cluster.change(started=False)
    elif cause == "failure":
        owner.state = State.FAILED
    else:
        owner.runner.leave("it was stopped", Purpose.MOVE)
    cluster.run()
    assert owner.state is State.STOPPED
