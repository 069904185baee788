"""Services spread evenly in simulated clusters whose runners and boots are late by generated times."""

import pytest

from totemd.sim.run import run_seed
from totemd.sim.schedules.faults import Faults
from totemd.sim.schedules.service_runs import service_run

pytestmark = [pytest.mark.slow, pytest.mark.simulation]


@pytest.mark.parametrize("index", range(10))
def test_late_nodes_get_their_share(index):
    schedules = (service_run(seed, (3, 5)) for seed in range(600))
    late = [schedule for schedule in schedules if any(action.verb == "runner_lag" for action in schedule.actions)]
    assert not run_seed(0, nodes=(3, 5), faults=Faults(), schedule=late[index]).violations
