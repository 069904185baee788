"""How long a check may fail before a service is restarted or moved, on a virtual clock."""

from math import inf
from types import SimpleNamespace

import pytest
import trio

from totemd.documents import decode
from totemd.ha.core.local.check_times import IoCounters, Progress, Standbys, StartHistory, detection_s
from totemd.ha.core.model.definitions import FOLLOWS_COMMAND, Definition
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.runner import checks, monitor
from totemd.ha.runner.activation.supervising import Overseer
from totemd.ha.runner.systemd import UnitState
from totemd.ha.settings import BLANK, with_values

ADDRESS = with_values(BLANK, {"addresses": ("192.0.2.10/24",), "check_command": "probe"})
SERVER = with_values(ADDRESS, {"units": ("a.service",)})
READY = Standbys(can_take=True)
MIB = 1 << 20


def idle(_second):
    return IoCounters()


def reading(second):
    return IoCounters(rchar=second * MIB)


def writing(second):
    return IoCounters(wchar=second * MIB, write_bytes=second * MIB)


def serving(second):
    return IoCounters(rchar=second * MIB, wchar=second * MIB, read_bytes=second * MIB)


def patience_s(history, definition=SERVER, standbys=READY, work=idle, *, keeps_data=False):
    """Return when a start that never passes is given up."""
    progress = Progress()
    for second in range(1, 4000):
        progress.sample(second, work(second))
        if history.expire(definition, second, progress, standbys, keeps_data=keeps_data):
            return second
    return inf


def after_failed_check(*starts_s):
    history = StartHistory()
    for took_s in starts_s:
        history.started(took_s)
    history.check_failed()
    return history


@pytest.mark.parametrize(("starts_s", "expected_s"), [([0], 10), ([20, 1], 60), ([90], 120), ([20, *[4] * 5], 12)])
def test_only_the_restart_gets_a_time_that_follows_from_the_recent_starts(starts_s, expected_s):
    history = after_failed_check(*starts_s)
    assert [patience_s(history) for _ in range(3)] == [expected_s, 120, 120]


@pytest.mark.parametrize("event", [StartHistory.crashed, StartHistory.distrust_durations, StartHistory.runs])
def test_other_starts_get_the_whole_time(event):
    history = after_failed_check(0)
    event(history)
    assert patience_s(history) == 120


@pytest.mark.parametrize(
    ("standbys", "server_s", "address_s"), [(READY, 10, 5), (Standbys(can_retry=True), 10, 120), (Standbys(), 120, 120)]
)
def test_the_time_is_short_only_if_another_node_could_do_better(standbys, server_s, address_s):
    assert patience_s(after_failed_check(0), SERVER, standbys) == server_s
    assert patience_s(StartHistory(), ADDRESS, standbys) == address_s


@pytest.mark.parametrize(
    ("stored", "idle_s", "reading_s"),
    [
        (b'"startup_s": 120.0', 10, 1200),
        (b'"startup_s": 120.0, "check_failures": 40', 40, 1200),
        (b'"startup_s": 60.0', 60, 60),
        (b'"startup_s": 120.0, "fixed_startup": true', 120, 120),
    ],
)
def test_a_written_startup_time_is_exact(stored, idle_s, reading_s):
    definition = decode(Definition, b'{"resources": {"units": ["a.service"]}, "supervision": {%s}}' % stored)
    assert patience_s(after_failed_check(0), definition) == idle_s
    assert patience_s(after_failed_check(0), definition, work=reading) == reading_s


@pytest.mark.parametrize(
    ("work", "restart_s", "next_node_s"),
    [
        (reading, 1200, 1200),
        (writing, 10, 1200),
        (serving, 10, 120),
        (lambda second: reading(min(second, 3)), 10, 120),
        (lambda second: reading(min(second, 12)), 120, 120),
        (lambda second: reading(min(second, 300)), 331, 331),
    ],
)
def test_a_recovery_goes_on_while_it_works_through_its_data(work, restart_s, next_node_s):
    assert patience_s(after_failed_check(0), work=work) == restart_s
    assert patience_s(StartHistory(), work=work) == next_node_s


@pytest.mark.parametrize("keeps_data", [False, True])
def test_an_invisible_recovery_gets_twice_the_time_at_each_attempt_on_any_node(keeps_data):
    here = StartHistory()
    if not keeps_data:
        here.crashed()
    assert [patience_s(here, keeps_data=keeps_data) for _ in range(2)] == [120, 240]
    there = StartHistory()
    standbys = Standbys(exceeded_s=here.exceeded_s)
    assert [patience_s(there, standbys=standbys) for _ in range(4)] == [480, 960, 1920, 3600]
    here.runs()
    assert patience_s(here) == 120


class Program:
    """Answers the checks of a service, and records what they publish."""

    def __init__(self):
        self.is_healthy = True
        self.hangs = False
        self.work = idle
        self.history = StartHistory()
        self.changed_at = []
        self.shown = []

    async def check(self, _url, settings, _environment):
        if self.is_healthy:
            return ""
        await trio.sleep(settings.check_timeout_s if self.hangs else 0)
        failure = checks.CommandFailure("down")
        failure.output = f"secret at {trio.current_time()}"
        return failure

    async def io_counters(self, _units):
        return self.work(trio.current_time())

    def changed(self):
        self.changed_at.append(trio.current_time())

    def health_check(self, definition, managed=()):
        scope = SimpleNamespace(members=definition.resources.units, storage=(), managed=managed)
        context = monitor.CheckContext(
            lambda: definition, lambda: scope, lambda: READY, self.history, self.changed, self.shown.append
        )
        return monitor.HealthCheck(context, {})


@pytest.fixture
def program(monkeypatch):
    program = Program()
    monkeypatch.setattr(monitor, "check", program.check)
    monkeypatch.setattr(monitor, "io_counters", program.io_counters)
    monkeypatch.setattr(monitor, "clock", trio.current_time)
    return program


@pytest.mark.trio
@pytest.mark.parametrize(
    ("settings", "hangs", "expected_s"),
    [
        ({}, False, 3),
        ({}, True, 8.5),
        ({"check_timeout_s": 4}, True, 13),
        ({"check_failures": 2}, True, 7),
        ({"check_interval_s": 5}, True, 16.5),
        ({"units": ("a.service",)}, True, 10),
        ({"follow": FOLLOWS_COMMAND}, False, 1.5),
        ({"follow": FOLLOWS_COMMAND}, True, 8.5),
    ],
)
async def test_a_failure_is_found_when_the_preview_says(nursery, autojump_clock, program, settings, hangs, expected_s):
    definition = with_values(ADDRESS, settings)
    nursery.start_soon(program.health_check(definition).run)
    nursery.start_soon(monitor.CheckFollower("a", 1, definition, program.changed, program.shown.append).run)
    await trio.sleep(0.01)
    program.is_healthy = False
    program.hangs = hangs
    await trio.sleep(20)
    assert program.changed_at == [0, expected_s]
    assert detection_s(definition, is_followed=bool(definition.follow), hangs=hangs) == expected_s


@pytest.mark.trio
async def test_a_start_is_timed_for_the_restart(nursery, autojump_clock, program):
    nursery.start_soon(program.health_check(SERVER).run)
    for program.is_healthy in (False, True, False):
        await trio.sleep(10)
    assert 30 <= patience_s(program.history) <= 33


@pytest.mark.trio
async def test_a_long_recovery_shows_its_obstacle_with_few_writes(nursery, autojump_clock, program):
    program.is_healthy = False
    program.work = reading
    health = program.health_check(SERVER)
    nursery.start_soon(health.run)
    await trio.sleep(200)
    assert (health.is_pending, health.last_failure, len(program.changed_at)) == (True, "down", 1)
    assert len(program.shown) == 5
    assert program.shown[0][0].startswith("check command: secret")


@pytest.mark.trio
async def test_a_recovery_in_a_container_gets_more_time_at_the_next_attempt(nursery, autojump_clock, program):
    program.is_healthy = False
    nursery.start_soon(program.health_check(SERVER, [ManagedUnit("a.service", "", escapes=True)]).run)
    await trio.sleep(122)
    assert patience_s(program.history) >= 240


@pytest.mark.parametrize(("ending", "expected_s"), [("inactive", 10), ("failed", 120)])
def test_a_unit_that_was_killed_in_its_stop_gets_time_to_recover(ending, expected_s):
    state = UnitState()
    state.update("active", "running", False)
    state.update(ending, "dead", False)
    history = after_failed_check(0)
    parts = SimpleNamespace(units=SimpleNamespace(states={"a.service": state}))
    parts.environment = SimpleNamespace(has_new_token=False)
    Overseer.note_start(SimpleNamespace(_parts=parts, history=history, culprits=()))
    assert patience_s(history) == expected_s
