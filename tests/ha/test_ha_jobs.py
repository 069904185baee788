"""Two hosts with a model of systemd run two timers' jobs, through the real gates, records and rules."""

import re
from contextlib import asynccontextmanager
from itertools import count
from math import inf
from types import SimpleNamespace

import pytest
import trio
from unit_models import describer, make_unit

from totemd.documents import decode, encode
from totemd.errors import OperatorError
from totemd.ha import host_files, programs
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.job_runs import JobRecords, Stamp
from totemd.ha.core.model.paths import DEFINITIONS, JOBS
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.warning_kinds import is_momentary
from totemd.ha.runner import inventory
from totemd.ha.runner.activation import jobs
from totemd.ha.runner.scope import Member, Request, Role, Scope, resolve
from totemd.ha.runner.systemd import UnitState
from totemd.ownership.states import State
from totemd.record import replace

S = 10**6
EPOCH_S = 1_800_000_000
PERIOD_S = 20
RUN_S = 4
NAMES = ("a", "b")
NEVER_RAN = {
    "ActiveState": "inactive",
    "SubState": "dead",
    "Result": "success",
    "ExecMainCode": 0,
    "ExecMainStatus": 0,
    **{f"{name}Timestamp": 0 for name in ("InactiveExit", "InactiveEnter", "Condition", "Assert")},
}
_tickets = count(1)


def next_period_us(_calendars, after_us):
    return (after_us // (PERIOD_S * S) + 1) * PERIOD_S * S


def now_us():
    return round((EPOCH_S + trio.current_time()) * S)


async def until(second):
    await trio.sleep_until(second)


class Job:
    """A timer, its job and the gate on one host."""

    def __init__(self, host, name):
        self.host, self.name = host, name
        self.shown = dict(NEVER_RAN)
        self.timer = "dead"
        self.elapse_us = 0
        self.ticket = 0
        self.run_s = RUN_S
        self.is_queued = False
        self.scope = trio.CancelScope()
        self.step = dict(NEVER_RAN)
        """What systemd shows of a command that the job wants, without an order between them."""
        self.is_step_queued = False

    @property
    def pulled(self):
        """The other job, if this one requires it."""
        return self.host.units["b"] if self.host.world.is_chained and self.name == "a" else None

    def start_timer(self):
        self.timer, self.elapse_us = "waiting", next_period_us((), now_us())

    def fire(self):
        self.timer = "running"
        self.start()

    def start(self):
        if self.shown["ActiveState"] == "activating":
            return
        if self.host.is_owner:
            self.is_queued, self.ticket = True, self.ticket or next(_tickets)
            self.is_step_queued = bool(self.host.world.step_s)
            if self.pulled:
                self.pulled.start()
            self.host.wake()
        else:
            self.finish()

    def finish(self, **shown):
        self.shown |= shown
        self.is_queued = False
        if self.timer == "running":
            self.start_timer()
        self.host.wake()

    async def run_step(self):
        self.host.world.steps.append((self.host.nodeid, int(trio.current_time())))
        await trio.sleep(self.host.world.step_s)
        self.step |= {"ActiveState": "inactive", "Result": self.host.world.step_result}
        self.step["InactiveEnterTimestamp"] = now_us()
        self.is_step_queued = False
        self.host.wake()

    def end_gate(self):
        self.ticket = 0
        units = self.host.units.values()
        for unit in units:
            is_held = any(one.ticket for one in units if unit in (one, one.pulled))
            if unit.is_step_queued and unit.step["ActiveState"] == "inactive" and self.host.is_owner and not is_held:
                unit.step |= {"ActiveState": "activating", "InactiveExitTimestamp": now_us()}
                self.host.world.tasks.start_soon(unit.run_step)

    async def run(self):
        await trio.sleep(self.host.world.signal_s)
        self.end_gate()
        self.shown["ConditionTimestamp"] = now_us()
        if not self.host.is_owner:
            self.finish()
            return
        self.host.world.runs[self.name].append((self.host.nodeid, int(trio.current_time())))
        self.shown |= {"ActiveState": "activating", "InactiveExitTimestamp": now_us(), "Result": "success"}
        self.host.wake()
        with trio.CancelScope() as self.scope:
            await trio.sleep(self.run_s)
        self.shown["InactiveEnterTimestamp"] = now_us()
        if self.scope.cancelled_caught:
            self.finish(ActiveState="failed", Result="signal", ExecMainCode=2)
        elif status := self.host.world.status:
            self.finish(ActiveState="failed", Result="exit-code", ExecMainCode=1, ExecMainStatus=status)
        else:
            self.finish(ActiveState="inactive", ExecMainCode=1)


class Host:
    """Stands in for systemd and for the runner's process."""

    def __init__(self, world, nodeid):
        self.world, self.nodeid = world, nodeid
        self.units = {name: Job(self, name) for name in NAMES}
        self.states = {}
        self.is_owner = False
        self.is_connected = True
        self.runner = trio.CancelScope()

    def start_runner(self):
        async def cluster_version():
            return SimpleNamespace(is_committed=lambda _: self.world.is_upgraded)

        async def run(cancel_scope):
            def service():
                return self.world.definition, State.RUNNING if self.is_owner else State.STOPPED

            with cancel_scope:
                async with trio.open_nursery() as tasks:
                    tasks.start_soon(self.shared.run)
                    tasks.start_soon(self.jobs.run, service, pytest.fail)

        self.runner.cancel()
        self.runner = trio.CancelScope()
        self.shared = jobs.SharedJobs(self, self.nodeid, cluster_version)
        self.jobs = jobs.Jobs("web", self, self.shared, lambda: None)
        scope = Scope()
        for name in NAMES:
            step = make_unit(f"{name}.step.service", Type="oneshot", TimeoutStartUSec=3600 * S)
            required = [host_files.gate_of(f"{name}.service"), *(["b.service"] if self.units[name].pulled else [])]
            if not self.world.has_gates:
                required = []
            job = make_unit(f"{name}.service", Requires=required, Wants=[step.name, *self.world.also_wanted])
            if self.world.step_s:
                scope.members[step.name] = Member(step, "")
            scope.members[job.name] = Member(job, "")
            scope.members[f"{name}.timer"] = Member(make_unit(f"{name}.timer", Triggers=[job.name]), "", Role.WORKER)
        self.jobs.follow(scope)
        self.read()
        self.world.tasks.start_soon(run, self.runner)

    def wake(self):
        self.jobs.wake()

    def take(self):
        self.is_owner = True
        self.read()
        for unit in self.units.values():
            unit.start_timer()
        self.wake()

    async def release(self):
        self.is_owner = False
        await self.jobs.settle()
        for unit in self.units.values():
            unit.timer = "dead"
            unit.scope.cancel()
        await trio.sleep(0.5)

    @property
    def failures(self):
        return [condition.id for condition in self.jobs.conditions]

    # The shared files and the history

    def read(self):
        if self.is_connected:
            self.shared.observe(Snapshot(self.world.files))

    def write(self, path, data, if_version, done):
        async def write():
            await trio.sleep(self.world.write_s)
            version = self.world.put(path, data, if_version) if self.is_connected else 0
            done(0 if self.world.loses_replies else version, 0)

        self.world.tasks.start_soon(write)

    def note(self, _service, event, text):
        self.world.history.append((event, text))

    def label(self, nodeid):
        return f"n{nodeid}"

    # systemd

    def _unit(self, name):
        return self.units[name.removeprefix(host_files.GATE_PREFIX).partition(".")[0]]

    def watch(self, name, changed):
        state = self.states[name] = UnitState(changed)
        state.active = "unknown" if name.startswith(host_files.GATE_PREFIX) else "inactive"
        return state

    async def refresh(self, names):
        return {name: "activating" if self._unit(name).ticket else "inactive" for name in names}

    async def get(self, name, _interface, key):
        if key != "InvocationID":
            return (await self.properties(name))[key]
        return self._unit(name).ticket.to_bytes(16)

    async def properties(self, name):
        unit = self._unit(name)
        if ".step." in name:
            return unit.step | {"Job": (int(unit.is_step_queued), "/")}
        if name.endswith(".service"):
            return unit.shown | {"Job": (int(unit.is_queued), "/")}
        return {
            "ActiveState": "inactive" if unit.timer == "dead" else "active",
            "SubState": unit.timer,
            "Persistent": unit.name in self.world.persistent,
            "TimersCalendar": [("OnCalendar", "periodic", unit.elapse_us)],
            "TimersMonotonic": [],
            "OnClockChange": False,
            "OnTimezoneChange": False,
        }

    async def signal(self, name, _number):
        assert self._unit(name).ticket
        self.world.tasks.start_soon(self._unit(name).run)

    async def start(self, name):
        if self.world.refuses_starts:
            raise OSError("refused")
        self._unit(name).start()

    def stop(self, name, mode="replace"):
        unit = self._unit(name)
        if ".step." in name:
            unit.is_step_queued = False
        elif not name.startswith(host_files.GATE_PREFIX):
            unit.finish()
        elif mode == "replace":
            for puller in self.units.values():
                if puller.pulled is unit:
                    puller.scope.cancel()
            unit.end_gate()
            unit.finish()
        else:
            assert not unit.is_queued
            unit.end_gate()
            self.wake()


class World:
    is_upgraded = has_gates = True
    loses_replies = refuses_starts = is_chained = False
    write_s = 0.1
    status = signal_s = step_s = 0
    step_result = "success"
    persistent = ("b",)
    also_wanted = ()
    """By both jobs."""

    def __init__(self, tasks):
        self.tasks = tasks
        self.definition = Definition(Resources(("a.timer", "b.timer")), request=1, started_since=1)
        self.files = {f"{DEFINITIONS}/web": (1, encode(self.definition))}
        self.runs = {name: [] for name in NAMES}
        self.steps = []
        self.history = []
        self.hosts = [Host(self, 1), Host(self, 2)]

    def put(self, path, data, if_version):
        if if_version != self.files.get(path, (0,))[0]:
            return 0
        self.files[path] = if_version + 1, data
        for host in self.hosts:
            host.read()
        return if_version + 1

    @property
    def stored(self):
        return decode(JobRecords, self.files[JOBS][1])

    def ran(self, *runs):
        return self.runs == {name: list(runs) for name in NAMES}

    async def tick(self):
        for second in count(PERIOD_S, PERIOD_S):
            await until(second)
            for unit in (unit for host in self.hosts for unit in host.units.values()):
                if unit.timer == "waiting":
                    unit.fire()


@pytest.fixture
def cluster(monkeypatch):
    """Return a context manager for a world whose first host has taken the service at second 1."""

    async def at_once(function, *arguments, **_):
        return function(*arguments)

    monkeypatch.setattr(jobs, "time", SimpleNamespace(**vars(jobs.time) | {"time_ns": lambda: 1000 * now_us()}))
    monkeypatch.setattr(jobs, "next_elapse_us", next_period_us)
    monkeypatch.setattr(jobs, "in_thread", at_once)
    monkeypatch.setattr(jobs.Jobs, "_is_owner", property(lambda self: self._systemd.is_owner))

    @asynccontextmanager
    async def begin(**settings):
        async with trio.open_nursery() as tasks:
            world = World(tasks)
            vars(world).update(settings)
            for host in world.hosts:
                host.start_runner()
            tasks.start_soon(world.tick)
            await until(1)
            world.hosts[0].take()
            yield world, *world.hosts
            tasks.cancel_scope.cancel()

    return begin


@pytest.mark.trio
@pytest.mark.parametrize("loses_replies", [False, True])
async def test_each_period_has_one_run_and_a_start_by_hand_adds_one(cluster, autojump_clock, loses_replies):
    async with cluster(loses_replies=loses_replies) as (world, one, _):
        await until(30)
        for unit in one.units.values():
            unit.start()
        await until(50)
        assert world.ran((1, 20), (1, 30), (1, 40))
        assert [record.last.result for record in world.stored.jobs] == ["success"] * 2
        assert (one.failures, one.jobs.running, world.history) == ([], None, [])


@pytest.mark.trio
async def test_an_owner_that_is_cut_off_starts_nothing_and_the_next_catches_up_once(cluster, autojump_clock):
    async with cluster() as (world, one, two):
        await until(19)
        one.is_connected = False
        await until(23)
        await one.release()
        await until(45)
        two.take()
        await until(50)
        one.is_connected = True
        one.read()
        await until(59)
        assert world.ran((2, 45))
        assert (two.failures, world.history) == ([], [])


@pytest.mark.trio
async def test_a_run_waits_for_the_store(cluster, autojump_clock):
    async with cluster() as (world, one, _):
        await until(19)
        one.is_connected = False
        await until(29.5)
        assert world.ran()
        one.is_connected = True
        await until(39)
        assert [len(runs) for runs in world.runs.values()] == [1, 1]


@pytest.mark.trio
async def test_a_gate_that_is_slow_to_end_gets_one_signal(cluster, autojump_clock):
    async with cluster(signal_s=2) as (world, one, _):
        await until(21)
        one.wake()
        await until(30)
        assert world.ran((1, 22))


@pytest.mark.trio
async def test_a_proposal_is_not_written_over_a_record_that_has_changed_since(cluster, autojump_clock):
    async with cluster() as (world, _, two):
        await until(10)
        old = two.shared.record("web", "a.service", ["a.timer"])
        await until(30)
        before = world.stored
        two.shared.propose(old, replace(old, since=7))
        await until(35)
        assert world.stored == before


@pytest.mark.trio
@pytest.mark.parametrize("step_result", ["success", "timeout"])
async def test_a_run_lasts_as_long_as_its_steps_and_fails_with_them(cluster, autojump_clock, step_result):
    async with cluster(step_s=10, step_result=step_result) as (world, one, _):
        await until(28)
        assert one.jobs.running == (3600, "b.service")
        await until(32)
        assert [record.last.result for record in world.stored.jobs] == [step_result] * 2
        assert one.jobs.running is None


@pytest.mark.trio
@pytest.mark.parametrize("is_chained", [False, True])
@pytest.mark.parametrize("names", ["a", "b", "ab"])
async def test_a_timer_that_fires_for_a_served_moment_starts_nothing(cluster, autojump_clock, is_chained, names):
    async with cluster(step_s=1, is_chained=is_chained) as (world, one, two):
        await until(26)
        await one.release()
        two.take()
        # As with a clock that is behind, or an old stamp on this host.
        for unit in map(two.units.get, names):
            unit.elapse_us -= PERIOD_S * S
            unit.fire()
        await until(42)
        assert world.ran((1, 20), (2, 40))
        assert world.steps == [(1, 20)] * 2 + [(2, 40)] * 2


@pytest.mark.trio
async def test_a_repeat_does_not_take_a_step_from_another_jobs_run(cluster, autojump_clock):
    async with cluster(step_s=1, is_chained=True) as (world, one, _):
        await until(30)
        one.units["a"].start()
        one.units["b"].elapse_us -= PERIOD_S * S
        one.units["b"].fire()
        await until(39)
        assert world.ran((1, 20), (1, 30))
        assert world.steps == [(1, 20)] * 2 + [(1, 30)] * 2


@pytest.mark.trio
async def test_a_shared_step_is_dropped_with_the_last_repeat_while_the_first_gate_still_stops(cluster, autojump_clock):
    async with cluster(step_s=1, also_wanted=["a.step.service"]) as (_, one, _):
        await until(30)
        stops = []
        one.stop = lambda name, _mode: stops.append(name)
        for unit in one.units.values():
            unit.elapse_us -= PERIOD_S * S
            unit.fire()
        await until(31)
        assert stops[:4] == ["totemd-gate-a.service", "a.step.service", "b.step.service", "totemd-gate-b.service"]


@pytest.mark.trio
async def test_jobs_that_pull_each_other_in_do_not_wait_for_each_other(cluster, autojump_clock):
    async with cluster(also_wanted=["a.service", "b.service"]) as (world, _, _):
        await until(30)
        assert world.ran((1, 20))


@pytest.mark.trio
async def test_a_run_that_a_move_waits_for_gets_each_step_once(cluster, autojump_clock):
    async with cluster(step_s=1, is_chained=True, signal_s=1) as (world, one, _):
        await until(10)
        one.units["a"].run_s = 20
        one.units["a"].start()
        await until(10.8)
        one.jobs.hold(is_held=True)
        # Both timers fire meanwhile, and only the first job is still running then.
        await until(35)
        assert world.runs == {"a": [(1, 11)], "b": [(1, 12)]}
        assert (len(world.steps), one.failures, one.jobs.running) == (2, [], None)


@pytest.mark.trio
async def test_a_commit_that_lands_after_the_stop_leaves_the_run_owed(cluster, autojump_clock):
    async with cluster() as (world, one, two):
        await until(19)
        world.write_s = 4
        await until(20.5)
        await one.release()
        await until(32)
        world.write_s = 0.1
        two.take()
        await until(39)
        assert world.ran((2, 32))
        assert two.failures == []


@pytest.mark.trio
@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize("loses_replies", [False, True])
async def test_an_interrupted_run_is_named_once_until_it_is_acknowledged_and_not_repeated(
    cluster, autojump_clock, is_cut_off, loses_replies
):
    async with cluster(loses_replies=loses_replies) as (world, one, two):
        await until(21)
        assert one.jobs.running == (jobs.MOVE_WAIT_S, "b.service")
        one.is_connected = not is_cut_off
        await one.release()
        two.take()
        await until(30)
        one.is_connected = True
        one.read()
        two.start_runner()
        await until(46)
        assert two.failures == [f"job-failed:{name}.service/20270115T080020Z" for name in NAMES]
        assert all(map(is_momentary, two.failures))
        text = "the run of {}.service that began on n1 at 2027-01-15 08:00:20 UTC was interrupted"
        assert sorted(world.history) == [("interrupted", text.format(name)) for name in NAMES]
        first, second = two.failures
        world.definition = replace(world.definition, acknowledged=(first,))
        await until(59)
        assert world.ran((1, 20), (2, 40))
        assert two.failures == [second]


@pytest.mark.trio
async def test_interruptions_and_a_failure_do_not_hide_each_other(cluster, autojump_clock):
    async with cluster(status=3) as (world, one, two):
        await until(21)
        await one.release()
        two.take()
        await until(61)
        await two.release()
        one.take()
        await until(70)
        ends = "", "/20270115T080020Z", "/20270115T080100Z"
        assert one.failures == [f"job-failed:{name}.service{end}" for name in NAMES for end in ends]
        assert len(world.history) == 4


@pytest.mark.trio
@pytest.mark.parametrize("back_at", [30, 50])
async def test_a_host_that_returns_tells_that_its_run_has_ended(cluster, autojump_clock, back_at):
    async with cluster() as (_, one, two):
        await until(21)
        one.is_connected = False
        await until(25)
        await one.release()
        two.take()
        await until(back_at)
        assert len(two.failures) == 2
        one.is_connected = True
        one.read()
        await until(back_at + 4)
        assert two.failures == []


@pytest.mark.trio
@pytest.mark.parametrize(("gone_at", "back_at", "began_at"), [(19, 22, 22), (21, 22, 20), (21, 27, 20)])
async def test_a_run_outlasts_a_restart_of_the_runner(cluster, autojump_clock, gone_at, back_at, began_at):
    async with cluster() as (world, one, _):
        await until(gone_at)
        one.runner.cancel()
        await until(back_at)
        one.start_runner()
        await until(35)
        assert world.ran((1, began_at))
        assert [record.last.result for record in world.stored.jobs] == ["success"] * 2
        assert world.history == []


@pytest.mark.trio
async def test_no_run_begins_while_a_move_waits(cluster, autojump_clock):
    async with cluster() as (world, one, two):
        await until(10)
        one.jobs.hold(is_held=True)
        await until(25)
        await one.release()
        await until(30)
        two.take()
        await until(39)
        assert world.ran((2, 30))


@pytest.mark.trio
@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_only_a_persistent_timer_catches_up_after_a_stop_or_beside_the_previous_release(
    cluster, autojump_clock, is_upgraded
):
    async with cluster(is_upgraded=is_upgraded) as (world, one, two):
        await until(10)
        await one.release()
        await until(30)
        if is_upgraded:
            world.definition = replace(world.definition, request=2, started_since=2)
        two.take()
        await until(39)
        assert world.runs == {"a": [], "b": [(2, 30)]}


@asynccontextmanager
async def removed(world, has_other_writes):
    """Remove the service, and add it again on exit."""
    await world.hosts[0].release()
    definition = world.files.pop(f"{DEFINITIONS}/web")
    world.files[f"{DEFINITIONS}/db"] = 1, encode(Definition(Resources(("db.timer",))))
    for host in world.hosts:
        host.read()
    if has_other_writes:
        shared = world.hosts[0].shared
        other = shared.record("db", "db.service", ["db.timer"])
        shared.propose(other, replace(other, served_us=now_us()))
    yield
    world.files[f"{DEFINITIONS}/web"] = definition


@pytest.mark.trio
@pytest.mark.parametrize("has_other_writes", [False, True])
@pytest.mark.parametrize(("added_at", "runs"), [(30, []), (45, [(2, 45)])])
async def test_an_old_stamp_repeats_no_run_of_a_removed_service(
    cluster, autojump_clock, has_other_writes, added_at, runs
):
    async with cluster(persistent=NAMES) as (world, _, two):
        await until(26)
        async with removed(world, has_other_writes):
            await until(added_at)
        two.take()
        for unit in two.units.values():
            unit.fire()
        await until(added_at + 9)
        assert world.ran((1, 20), *runs)


@pytest.mark.trio
@pytest.mark.parametrize("has_other_writes", [False, True])
@pytest.mark.parametrize("removed_at", [22, 26], ids=["running", "failed"])
@pytest.mark.parametrize("added_at", [35, 45])
async def test_a_service_that_is_added_again_has_no_failure_and_catches_up_only_from_then_on(
    cluster, autojump_clock, has_other_writes, removed_at, added_at
):
    async with cluster(status=3) as (world, one, two):
        await until(removed_at)
        async with removed(world, has_other_writes):
            await until(added_at)
        two.take()
        await trio.sleep(2)
        assert world.ran((1, 20))
        assert two.failures == []
        await two.release()
        await until(65)
        one.take()
        await until(70)
        assert world.ran((1, 20), (1, 65))


@pytest.mark.trio
@pytest.mark.parametrize("listed", ["a.timer", "app.service"])
async def test_a_rename_keeps_an_interrupted_run_even_if_the_timer_is_not_listed(cluster, autojump_clock, listed):
    async with cluster() as (world, one, two):
        definition = encode(replace(world.definition, resources=Resources((listed,))))
        world.put(f"{DEFINITIONS}/web", definition, 1)
        await until(22)
        await one.release()
        await until(26)
        before = world.stored.jobs
        assert all(record.interrupted for record in before)
        del world.files[f"{DEFINITIONS}/web"]
        world.put(f"{DEFINITIONS}/www", definition, 0)
        await until(30)
        two.read()
        await until(35)
        assert world.stored.jobs == before
        del world.files[f"{DEFINITIONS}/www"]
        two.read()
        await until(39)
        assert [record.is_retired for record in world.stored.jobs] == [True, True]


@pytest.mark.trio
async def test_stamps_pass_to_and_from_the_previous_release(cluster, autojump_clock):
    async with cluster(is_upgraded=False, persistent=NAMES) as (world, one, two):
        await until(26)
        await one.release()
        assert [(stamp.timer, stamp.at_us // S - EPOCH_S) for stamp in world.stored.stamps] == [
            ("a.timer", 20),
            ("b.timer", 20),
        ]
        await until(45)
        stamps = Stamp("web", "a.timer", (EPOCH_S + 40) * S), Stamp("web", "b.timer", (EPOCH_S + 20) * S)
        world.put(JOBS, encode({"stamps": stamps}), world.files[JOBS][0])
        two.take()
        await until(55)
        assert world.runs == {"a": [(1, 20)], "b": [(1, 20), (2, 45)]}


@pytest.mark.trio
async def test_a_standby_whose_gates_are_down_leaves_the_owners_run_alone(cluster, autojump_clock):
    async with cluster() as (world, one, two):
        for name in NAMES:
            two.states[host_files.gate_of(f"{name}.service")].update("inactive", "dead", has_job=False)
        await until(22)
        two.wake()
        await until(30)
        assert world.ran((1, 20))
        assert (world.history, one.failures) == ([], [])


@pytest.mark.trio
async def test_a_job_without_a_gate_fails_if_its_dependency_keeps_it_from_starting(cluster, autojump_clock):
    async with cluster(has_gates=False) as (_, one, _two):
        await until(5)
        one.states["a.service"].finish_job("dependency")
        await until(10)
        assert one.failures == ["job-failed:a.service"]


@pytest.mark.trio
async def test_a_failure_moves_with_the_service(cluster, autojump_clock):
    async with cluster(status=3) as (_, one, two):
        await until(26)
        await one.release()
        two.take()
        await until(30)
        assert (one.failures, two.failures) == ([], ["job-failed:a.service", "job-failed:b.service"])
        assert "exit status 3" in two.jobs.conditions[0].evidence
        assert not is_momentary(two.failures[0])


@pytest.mark.trio
async def test_a_missed_run_that_systemd_refuses_to_start_is_a_failure(cluster, autojump_clock):
    async with cluster(refuses_starts=True) as (_, one, two):
        await until(10)
        await one.release()
        await until(25)
        two.take()
        await until(30)
        assert two.failures == ["job-failed:a.service", "job-failed:b.service"]


@pytest.mark.parametrize(
    ("shown", "job_failure", "result"),
    [
        ({"InactiveExitTimestamp": 0}, "", ""),
        ({}, "", "success"),
        ({"ActiveState": "active", "SubState": "exited"}, "", "success"),
        ({"ActiveState": "deactivating"}, "", "running"),
        ({"ActiveState": "activating", "SubState": "auto-restart", "Result": "timeout"}, "", "timeout"),
        ({"ExecMainCode": 2}, "", "interrupted"),
        ({"Result": "exec-condition"}, "", "skipped"),
        ({"ConditionTimestamp": 6, "Result": "exit-code"}, "", "skipped"),
        ({"AssertTimestamp": 6}, "assert", "assert"),
        ({"ConditionTimestamp": 6, "Result": "start-limit-hit"}, "failed", "start-limit-hit"),
    ],
)
def test_the_result_that_systemd_shows(shown, job_failure, result):
    assert jobs.last_run(NEVER_RAN | {"InactiveExitTimestamp": 5} | shown, job_failure, 1).result == result


@pytest.mark.parametrize(("active", "sub"), [("active", "active"), ("inactive", "dead")])
def test_a_target_that_was_reached_has_succeeded(active, sub):
    shown = {key: value for key, value in NEVER_RAN.items() if key.endswith("Timestamp")}
    shown |= {"ActiveState": active, "SubState": sub, "InactiveExitTimestamp": 5}
    assert jobs.last_run(shown, "", 1).result == "success"


def test_a_timers_job_has_a_gate_and_what_only_jobs_pull_in_waits_for_all_their_gates():
    edges = [("a.timer", "Triggers", "a.target"), ("b.timer", "Triggers", "b.service")]
    edges += [("c.timer", "Triggers", "c.service"), ("app.service", "Requires", "c.service")]
    edges += [("a.target", "Wants", "a1.service"), ("a1.service", "Requires", "a2.service")]
    edges += [("app.service", "Wants", "b.service"), ("app.service", "Wants", "common.service")]
    edges += [("a.target", "Wants", "common.service"), ("d.timer", "Triggers", "d.service")]
    edges += [("d.service", "Wants", "a2.service"), ("a.target", "Wants", "d.service")]
    edges += [("e.path", "Triggers", "e.service"), ("a.target", "Wants", "e.service")]

    async def describe(name):
        unit = await describer(edges)(name)
        unit.enabled = name == "a1.service"
        return unit

    listed = ("app.service", "a.timer", "b.timer", "c.timer", "d.timer", "e.path")
    scope = trio.run(resolve, [Request("web", Resources(listed))], describe)["web"]
    assert scope.start_order == list(listed)
    guards = dict(inventory._guards_for("web", scope, waits_for_mount=False))
    assert {unit: lines for unit in guards if (lines := re.findall(r".*=totemd-gate-.*", guards[unit].text))} == {
        "a.target": ["Requires=totemd-gate-a.target.service", "After=totemd-gate-a.target.service"],
        "a1.service": ["After=totemd-gate-a.target.service"],
        "a2.service": ["After=totemd-gate-a.target.service totemd-gate-d.service"],
        "b.service": ["Requires=totemd-gate-b.service", "After=totemd-gate-b.service"],
        "d.service": [
            "Requires=totemd-gate-d.service",
            "After=totemd-gate-d.service",
            "After=totemd-gate-a.target.service",
        ],
    }


ANALYSIS = """\
Normalized form: 2020-01-01 00:00:00 UTC
    Next elapse: never

Normalized form: *-*-* 09:30:00
    Next elapse: Fri 2027-01-15 09:30:00 CET
       (in UTC): Fri 2027-01-15 08:30:00 UTC
       From now: 30min left

Normalized form: *-*-* 09:00:00 UTC
    Next elapse: Fri 2027-01-15 09:00:00 UTC
"""


def test_the_first_moment_of_several_calendars(monkeypatch):
    def elapse_us(status, output):
        monkeypatch.setattr(programs, "run", lambda *_: programs.Outcome(status, output, ""))
        return jobs.next_elapse_us.__wrapped__(("any",), 0)

    assert elapse_us(0, ANALYSIS) == (EPOCH_S + 1800) * S
    assert elapse_us(0, ANALYSIS.partition("\n\n")[0]) == inf
    for status, output in ((1, ANALYSIS), (0, "Next: soon")):
        with pytest.raises(OperatorError):
            elapse_us(status, output)
