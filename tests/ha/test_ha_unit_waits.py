"""OWN-39: the starts and stops of units end, whatever happens to the scope and however systemd treats the jobs."""

from types import SimpleNamespace

import pytest
import trio
from hypothesis import example, given
from hypothesis import strategies as st
from trio.testing import MockClock
from unit_models import make_unit

from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.ports import Purpose
from totemd.ha.runner import cgroups, patience, unit_group
from totemd.ha.runner.activation.stopping import Stopper
from totemd.ha.runner.guests.qemu.attendant import LEAVE_S
from totemd.ha.runner.patience import KILL_WAIT_S
from totemd.ha.runner.scope import Member, Role, Scope
from totemd.ha.runner.systemd import Systemd, _path
from totemd.ha.runner.unit_group import RECHECK_S, SELF_TIMED_MAX_S, UnitGroup
from totemd.ownership.states import State

NAMES = ("a.service", "b.service")
LIMIT_S = 120.0
HOURS_S = 3 * 3600.0


class TimedSystemd(Systemd):
    """Each job takes its unit's time. Only the bus is replaced, so the watched states are the real ones."""

    def __init__(self, tasks, job_s, active):
        super().__init__(lambda: None, lambda _: None)
        self._tasks = tasks
        self._job_s = job_s
        self.active = dict.fromkeys(NAMES, active)
        self.requests = []

    async def refresh(self, names):
        await trio.lowlevel.checkpoint()
        for name in names:
            self._show(name)

    def _show(self, name):
        for state in self._watched.get(_path(name), ()):
            state.update(self.active[name], "", self.active[name].endswith("ing"))

    async def is_shutting_down(self):
        return False

    async def start(self, name, mode="replace"):
        self._queue(name, "activating", "active")

    def stop(self, name, mode="replace"):
        self._queue(name, "deactivating", "inactive")

    def _queue(self, name, during, result):
        async def job():
            await trio.sleep(self._job_s[name])
            self.active[name] = result
            self._show(name)

        self.requests.append((name, trio.current_time()))
        self.active[name] = during
        self._tasks.start_soon(job)


def scope_of(names, timeout_us=90_000_000):
    scope = Scope()
    scope.members = {name: Member(make_unit(name, TimeoutStopUSec=timeout_us), "", Role.WORKER) for name in names}
    scope.listed = list(names)
    scope.start_order = list(names)
    return scope


def play(action, job_s, change_at_s, later_scope, first_scope):
    """Run a start or stop while the scope changes. Return its duration, systemd's requests, and the kills."""
    kills = []

    async def main():
        async with trio.open_nursery() as tasks:
            systemd = TimedSystemd(tasks, job_s, "active" if action == "stop" else "inactive")
            group = UnitGroup(systemd)
            group.follow(first_scope)
            tasks.start_soon(change, group)
            with trio.fail_after(3 * SELF_TIMED_MAX_S):
                if action == "stop":
                    await stop(group, tasks)
                else:
                    await group.start(group.scope.start_order, trio.lowlevel.checkpoint)
            tasks.cancel_scope.cancel()
        return trio.current_time(), systemd.requests, kills

    async def change(group):
        await trio.sleep(change_at_s)
        group.follow(later_scope)

    async def stop(group, tasks):
        group.patience.begin()
        tasks.start_soon(act_as_core, group)
        await group.wait_for_systemd()
        for unit in group.scope.stop_order():
            await group.stop(unit, LIMIT_S, LIMIT_S)

    async def act_as_core(group):
        while True:
            await trio.sleep_until(group.patience.ends_by)
            assert trio.current_time() < group.patience.ends_by, "the core would kill a stop that goes on"

    with pytest.MonkeyPatch.context() as patch:
        for module in (unit_group, patience):
            patch.setattr(module, "clock", trio.current_time)
        # Hours of waiting would otherwise cost thousands of rounds.
        patch.setattr(unit_group, "RECHECK_S", 50 * RECHECK_S)
        patch.setattr(cgroups, "find", lambda names: kills.extend((name, trio.current_time()) for name in names) or ())
        patch.setattr(cgroups, "populated", lambda _names: ())
        return trio.run(main, clock=MockClock(autojump_threshold=0))


@given(
    st.sampled_from(["start", "stop"]),
    st.fixed_dictionaries(dict.fromkeys(NAMES, st.sampled_from([1.0, 6.0, 200.0, HOURS_S]))),
    st.sampled_from([0.5, 3.0, 9.0, 150.0]),
    st.sets(st.sampled_from(NAMES)),
)
@example("stop", dict.fromkeys(NAMES, 6.0), 3.0, {"a.service"})
@example("stop", dict.fromkeys(NAMES, 6.0), 3.0, {"b.service"})
@example("start", dict.fromkeys(NAMES, 6.0), 3.0, {"a.service"})
@example("stop", dict.fromkeys(NAMES, HOURS_S), 3.0, set(NAMES))
def test_a_unit_that_leaves_the_scope_is_neither_awaited_nor_touched(action, job_s, change_at_s, kept):
    took_s, requests, kills = play(action, job_s, change_at_s, scope_of(sorted(kept)), scope_of(NAMES))
    needed_s = sum(job_s[name] for name in kept)
    assert needed_s <= took_s <= needed_s + change_at_s + 50 * RECHECK_S
    assert {name for name, _ in requests} >= kept
    assert [name for name, at in (*requests, *kills) if name not in kept and at >= change_at_s] == []


@pytest.mark.parametrize(
    ("timeout_us", "later_timeout_us", "limit_s"),
    [(0, 0, LIMIT_S), (1, 0, LIMIT_S), (1, 1, SELF_TIMED_MAX_S), (1, 10**11, 10**5 + SELF_TIMED_MAX_S)],
    ids=["no timeout", "a reload removes the timeout", "the unit extends its timeout", "a timeout of days"],
)
def test_a_stop_that_systemd_never_ends_is_ended_by_a_kill(timeout_us, later_timeout_us, limit_s):
    name = NAMES[0]
    scopes = scope_of([name], later_timeout_us), scope_of([name], timeout_us)
    took_s, _, kills = play("stop", {name: 5 * SELF_TIMED_MAX_S}, 10.0, *scopes)
    assert limit_s <= took_s <= limit_s + 50 * RECHECK_S + KILL_WAIT_S
    assert kills == [(name, took_s)]


@pytest.mark.trio
@pytest.mark.parametrize(("target", "limit_s"), [(2, HOURS_S), (0, len(NAMES) * LEAVE_S)], ids=["migration", "save"])
async def test_guests_get_all_of_their_time_to_leave(target, limit_s, monkeypatch, nursery, autojump_clock):
    monkeypatch.setattr(patience, "clock", trio.current_time)
    systemd = TimedSystemd(nursery, {}, "active")
    group = UnitGroup(systemd)
    group.follow(scope_of(NAMES))

    async def refuse_at_last(*_):
        await trio.sleep(limit_s)
        assert trio.current_time() < group.patience.ends_by, "the core would have killed the guests"
        return "it took too long"

    guests = SimpleNamespace(units=NAMES, migration_limit_s=HOURS_S, migrate=refuse_at_last, leave=refuse_at_last)
    presence = SimpleNamespace(group=group, addresses=None, is_killed=False)
    stopper = Stopper(presence, systemd, None, pytest.fail, pytest.fail)
    stopper.purpose = Purpose.MOVE
    stopper.may_refuse = True
    stopper.target = target
    state, _ = await stopper.run(Definition(Resources(NAMES)), guests, {})
    assert state is State.HALTED


def test_a_start_may_use_the_timeouts_of_all_its_units():
    units = (
        make_unit("a.service", TimeoutStartUSec=10**12, TimeoutStopUSec=1),
        make_unit("b.service", TimeoutStartUSec=2**64 - 1),
        make_unit("c.mount", TimeoutUSec=5 * 10**6),
    )
    scope = Scope()
    scope.members = {unit.name: Member(unit, "") for unit in units}
    group = UnitGroup(Systemd(lambda: None, lambda _: None))
    group.follow(scope)
    assert group.start_timeouts_s == 10**6 + 5


def test_a_short_step_does_not_shorten_the_deadline_but_a_new_stop_does(monkeypatch):
    monkeypatch.setattr(patience, "clock", lambda: 1000.0)
    stop = patience.Patience()
    stop.allow()
    assert stop.ends_by == 1000 + patience.SLACK_S
    stop.allow(HOURS_S)
    stop.allow(1.0)
    assert stop.ends_by == 1000 + HOURS_S + patience.SLACK_S
    stop.begin()
    assert stop.ends_by == 1000 + patience.SLACK_S
