"""When the runner's process takes a step. Each step feeds the watchdog and passes the deadlines on."""

from unittest.mock import AsyncMock, Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from totemd.ha.runner import process
from totemd.ownership.rules import Contender, LeaseState

pytestmark = pytest.mark.trio

QUORATE = LeaseState("term", True, present={})


class World:
    """A runner's process with one service, a scripted core, and no IO."""

    def __init__(self):
        self.steps = []
        self.pause_s = 10
        self.deadman = Mock()
        self.core = Mock(services={"web": Mock()}, awake=["web"], stepped=[], step=self._step)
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
    monkeypatch.setattr(process, "retry_in_thread", AsyncMock())
    monkeypatch.setattr(process, "all_hazards", list)
    for name in ("_boot_id", "Network", "Inventory", "Inquiries", "Scheduler", "Surveyor"):
        monkeypatch.setattr(process, name, Mock())
    monkeypatch.setattr(process.RunnerProcess, "_show_status", Mock())
    made.process = process.RunnerProcess(Contender("me", 1, "host"), Mock(timeout_s=5), made.deadman, Mock(), Mock())
    made.service = made.process._workloads["web"] = Mock(deadline=20)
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


async def test_a_leaving_runner_exits_at_a_repeated_reply_and_takes_no_further_step(autojump_clock, world):
    world.process._leave("it was stopped")
    await wait_all_tasks_blocked()
    world.core.shutdown.may_exit = True
    await world.poll(at=2)
    world.process._watchdog.disarm.assert_called_once()
    await world.poll(at=3)
    assert world.steps == [1, 2]
