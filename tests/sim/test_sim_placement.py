"""Services spread evenly in simulated clusters whose runners and boots are late by generated times."""

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import Faults
from simulator.schedules.schedule import decode_schedule
from simulator.schedules.service_runs import service_run


def test_a_handover_waits_for_no_node_without_a_store():
    lines = ["seed 1", "nodes 3", "locks 1", "link delay_s 0.001", "calm 7"]
    lines += [f"at 0 start {nodeid}" for nodeid in (1, 2, 3)]
    lines += ["at 2 service_add 0 3 0.5 0 1 0", "at 4 respawn 2 2.5 0", "at 5 service_policy 0 1"]
    schedule = decode_schedule("\n".join([*lines, "at 5 service_leaves 1 0.9"]))
    assert not run_seed(0, nodes=(3, 3), faults=Faults(), schedule=schedule).violations


@pytest.mark.slow
@pytest.mark.simulation
@pytest.mark.parametrize("index", range(10))
def test_late_nodes_get_their_share(index):
    schedules = (service_run(seed, (3, 5)) for seed in range(600))
    late = [schedule for schedule in schedules if any(action.verb == "runner_lag" for action in schedule.actions)]
    assert not run_seed(0, nodes=(3, 5), faults=Faults(), schedule=late[index]).violations
