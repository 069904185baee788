"""What keeps an idle runner cheap: few modules, and few wake-ups. `bench/services.py --footprint` has the figures."""

import subprocess
import sys
from math import inf

import pytest
import trio
from watching import Watching, watched

from totemd.ha.runner.pacing import with_poll
from totemd.ha.runner.sources.scheduler import Scheduler
from totemd.ha.runner.sources.source import HostSource
from totemd.ownership.rules import POLL_MAX_S

IMPORTS = """
import sys
import totemd.ha.runner.command
print(*sys.modules)
import totemd.ha.runner.process
from totemd.ha.runner.hazards import all_hazards
list(all_hazards())
print(*sys.modules)
"""


def test_the_runner_loads_neither_the_store_nor_the_configuration_but_all_that_stops_a_service():
    output = subprocess.run([sys.executable, "-c", IMPORTS], capture_output=True, text=True, check=True).stdout
    of_switch, of_runner = (set(line.split()) for line in output.splitlines())
    assert not of_switch & {"trio", "totemd.client"}
    assert "totemd.ha.runner.enforcer" in of_switch
    assert not of_runner & {"totemd.config", "totemd.files.core.state", "totemd.files.core.tree", "decimal"}
    stoppers = ("fencing.agent", "agents.ocf", "runner.supervisors.engines", "runner.guests.qemu.attendant")
    assert of_runner >= {f"totemd.ha.{name}" for name in stoppers}


@pytest.mark.trio
@pytest.mark.parametrize(("pause_s", "at"), [(0.5, 0.63), (1, 1), (5, 5), (5.07, 5.2), (inf, inf)])
async def test_a_long_pause_ends_with_a_poll_and_never_late(autojump_clock, pause_s, at):
    await trio.sleep(0.13)
    assert with_poll(pause_s) == pytest.approx(at)


@pytest.mark.trio
async def test_an_examination_of_the_host_takes_no_wake_up_of_its_own(autojump_clock, nursery):
    class Quick(HostSource):
        topic = "nothing"

        async def examine(self, services):
            return {}

    class Steps(trio.abc.Instrument):
        def before_task_step(self, task):
            times.add(trio.current_time())

    times = set()
    await trio.sleep(POLL_MAX_S / 2)
    scheduler = Scheduler(nursery, pytest.fail)
    scheduler.add(Quick())
    Watching(nursery, None, watched(), scheduler)
    await trio.sleep_until(1)
    trio.lowlevel.add_instrument(Steps())
    await trio.sleep_until(16)
    assert sorted(times) == pytest.approx([5, 10, 15, 16])
