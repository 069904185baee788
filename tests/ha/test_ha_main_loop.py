"""When the runner's process takes a step. Each step feeds the watchdog and passes the deadlines on."""

from math import inf
from unittest.mock import AsyncMock, Mock, call

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from totemd.ha import host_files
from totemd.ha.runner import process
from totemd.ha.runner.activation.presence import Leftover
from totemd.ha.runner.footprint import Footprint
from totemd.ownership.rules import Contender, LeaseState

pytestmark = pytest.mark.trio

QUORATE = LeaseState("term", True, present={})


class World:
    """A runner's process with one service, a scripted core, and no IO."""

    def __init__(self):
        self.steps = []
        self.pause_s = 10
        self.deadman = Mock()
        self.core = Mock(services={"web": Mock()}, awake=["web"], stepped=[], step=self._step, feeds_until=None)
        self.core.shutdown = Mock(may_exit=False, must_power_off=False, is_ending=False)

    def _step(self, now):
        self.steps.append(now)
        return now + self.pause_s

    async def poll(self, at):
        await trio.sleep_until(at)
        self.process._polled(QUORATE, at, at)
        await wait_all_tasks_blocked()


@pytest.fixture
async def world(monkeypatch, nursery):
    made = World()
    monkeypatch.setattr(process, "clock", trio.current_time)
    monkeypatch.setattr(process, "sleep_s", float)
    monkeypatch.setattr(process, "Runner", lambda *_, **__: made.core)
    monkeypatch.setattr(process, "retry_in_thread", AsyncMock(return_value={}))
    monkeypatch.setattr(process, "all_hazards", list)
    for name in ("_boot_id", "Network", "Inventory", "Inquiries", "Scheduler", "Surveyor", "StoredWarnings"):
        monkeypatch.setattr(process, name, Mock())
    monkeypatch.setattr(process.RunnerProcess, "_show_status", Mock())
    made.process = process.RunnerProcess(Contender("me", 1, "host"), Mock(timeout_s=5), made.deadman, Mock(), Mock())
    made.service = made.process._workloads["web"] = Mock(deadline=200)
    nursery.start_soon(made.process.run)
    await made.poll(at=1)
    assert made.steps == [0, 1]
    made.steps.clear()
    return made


async def test_a_repeated_reply_causes_one_step_and_passes_the_deadline_on(autojump_clock, world):
    world.service.deadline = 22
    await world.poll(at=2)
    assert world.steps == [2]
    world.deadman.set.assert_called_with(22, watchdog_s=5)


@pytest.mark.parametrize("pause_s", [3, 15])
async def test_the_step_after_a_repeated_reply_sets_the_timer(autojump_clock, world, pause_s):
    world.pause_s = pause_s
    await world.poll(at=2)
    await trio.sleep(2.5 * pause_s)
    assert world.steps == [2, 2 + pause_s, 2 + 2 * pause_s]


async def test_a_deadline_that_the_core_misses_ends_only_that_service(autojump_clock, world):
    other = world.process._workloads["db"] = Mock(deadline=200)
    world.core.awake.append("db")
    world.core.services["db"] = Mock()
    world.service.deadline = 5
    world.service.kill.side_effect = lambda: setattr(world.service, "deadline", inf)
    await world.poll(at=2)
    await trio.sleep_until(6)
    assert (world.steps, world.service.kill.call_count, other.kill.call_count) == ([2, 5], 1, 0)


async def test_a_predecessors_watchdog_is_fed_from_the_takeover_until_the_core_has_it(autojump_clock, world):
    watchdog = world.process._watchdog
    await world.poll(at=2)
    assert not watchdog.prolong.called
    world.process._snapshot = Mock()
    await world.poll(at=3)
    world.core.feeds_until = 7
    await world.poll(at=4)
    assert watchdog.mock_calls == [call.prolong(), call.allow_feeding(7)]


@pytest.mark.parametrize("has_watchdog", [False, True])
async def test_a_leaving_runner_exits_at_a_repeated_reply_and_takes_no_further_step(
    autojump_clock, world, has_watchdog
):
    world.core.feeds_until = -inf if has_watchdog else None
    world.process._leave("it was stopped")
    await wait_all_tasks_blocked()
    world.core.shutdown.may_exit = True
    await world.poll(at=2)
    assert world.process._watchdog.disarm.call_count == has_watchdog
    await world.poll(at=3)
    assert world.steps == [1, 2]


async def test_a_service_without_a_definition_keeps_the_watchdog_until_its_kill_is_noted(
    autojump_clock, world, monkeypatch, tmp_path
):
    monkeypatch.setattr(host_files, "RUN", tmp_path)
    runner = world.process
    world.deadman.release = AsyncMock(return_value=True)
    for name, deadline in (("gone", 5), ("frozen", inf)):
        host_files.ServiceFiles(name).resources.touch()
        runner._leftovers[name] = Leftover(None, Footprint(name), Mock(at=deadline))
    async with trio.open_nursery() as tasks:
        for name, leftover in runner._leftovers.items():
            tasks.start_soon(runner._clear_away, name, leftover)
        await trio.sleep_until(4)
        runner.feed_watchdog(0)
        assert not runner._notes.add.called
    runner.feed_watchdog(0)
    assert runner._watchdog.feed.mock_calls == [call(5), call(0)]
    assert (runner._notes.add.call_args.args[::2], host_files.active_services()) == (
        ("service_stopped", "gone"),
        ["frozen"],
    )
