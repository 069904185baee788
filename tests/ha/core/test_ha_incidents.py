"""When a failure leads to a restart, and when to a move."""

import pytest
from test_ha_decisions import RunnerWorld
from test_ha_following import ADDRESSES, following, holders, passes_on

from totemd.ha.core.local.check_times import Standbys, standbys_of
from totemd.ha.core.local.incidents import FAILURE_EXPIRY_S, LAST_RESORT_S, QUICK_RESORT_S, Incidents
from totemd.ha.core.model.reports import Exposure
from totemd.ha.core.ports import Purpose
from totemd.ha.core.timer import Timer
from totemd.ownership.states import State


def test_a_service_without_units_moves_at_its_first_failure_and_the_next_node_learns_of_it():
    cluster = RunnerWorld(allow=(1, 2))
    cluster.change(resources=ADDRESSES, revision=1)
    assert cluster.run() == [1]
    for workload in cluster.nodes[1].workloads.values():
        workload.exposure = Exposure(exceeded_startup_s=240.0)
    cluster.nodes[1].state = State.FAILED
    assert cluster.run() == [2]
    assert standbys_of(cluster.placement, 1) == Standbys(can_take=True)
    assert standbys_of(cluster.placement, 2) == Standbys(can_retry=True, exceeded_s=240)


def test_the_only_node_takes_an_address_back_soon_unless_it_keeps_failing():
    cluster = RunnerWorld(allow=(1,))
    cluster.change(resources=ADDRESSES, revision=1)
    assert cluster.run() == [1]
    for pause_s in (QUICK_RESORT_S, LAST_RESORT_S, LAST_RESORT_S):
        cluster.nodes[1].state = State.FAILED
        assert cluster.run(pause_s - 1) == []
        assert cluster.run(4) == [1]


@pytest.mark.parametrize("moved", [False, True])
def test_a_restart_that_outlasts_its_failure_is_not_repeated(moved):
    timer = Timer()
    incidents = Incidents(timer)
    for now in (0, FAILURE_EXPIRY_S + 1):
        timer.begin(now)
        incidents.expire(stopped=False, moved=moved, can_move=True)
        incidents.fail("down")
    assert bool(incidents.problem) is not moved


def test_rare_failures_never_move_a_service():
    cluster = RunnerWorld()
    for _ in range(3):
        assert cluster.run() + cluster.run(FAILURE_EXPIRY_S) == [1]
        cluster.nodes[1].state = State.FAILED


def test_a_move_for_a_followed_check_cannot_be_refused():
    cluster = following(1)
    cluster.run()
    owner = cluster.nodes[1]
    owner.is_slow = True
    passes_on(cluster, 2)
    cluster.run()
    owner.is_slow = False
    owner.state = State.HALTED
    cluster.run()
    assert (owner.purpose, holders(cluster)) == (Purpose.SHUTDOWN, [2])
