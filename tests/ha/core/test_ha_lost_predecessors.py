"""OWN-41: which services wait for one that is lost for good, and which do not."""

import pytest
from test_ha_decisions import RunnerWorld
from test_ha_observation import view
from test_ha_succession import LONG_S, OTHER, PASSED, define, edit_record, pass_on, with_former

from totemd.documents import encode
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS
from totemd.ownership.rules import MANUAL, Terms
from totemd.ownership.states import State


def lose_and_delete_former(cluster):
    cluster.nodes[1].has_runner = False
    edit_record(cluster, terms=Terms(mode=MANUAL))
    del cluster.files[f"{DEFINITIONS}/former"]


def test_a_service_that_has_run_beside_a_lost_one_starts_after_a_restart_of_all_runners():
    cluster = with_former()
    define(cluster, "web", OTHER, prefer=(2,))
    assert cluster.run() == [2]
    lose_and_delete_former(cluster)
    cluster.change(started=False)
    cluster.run()
    for nodeid in (2, 3):
        cluster.nodes[nodeid].restart()
    cluster.run()
    assert view(cluster).state("web")[0] is State.STOPPED
    cluster.change(started=True)
    assert cluster.run(LONG_S, 60) == [2]


@pytest.mark.parametrize("has_owner", [False, True])
def test_a_service_that_gets_its_unit_back_waits_for_the_one_that_had_it_meanwhile(has_owner):
    cluster = RunnerWorld()
    define(cluster, "web", PASSED, prefer=(2,))
    assert cluster.run() == [2]
    cluster.nodes[2].has_runner = not has_owner
    del cluster.files[f"{DEFINITIONS}/web"]
    define(cluster, "former", PASSED, prefer=(1,))
    assert cluster.run(LONG_S, 60) == [1]
    lose_and_delete_former(cluster)
    # A release shows the order of the two records. Without one, only the new revision shows the gap.
    define(cluster, "web", PASSED, revision=2 if has_owner else 1)
    assert cluster.run(LONG_S, 60) == []


def test_a_service_that_is_edited_to_have_the_unit_waits_too():
    cluster = with_former()
    define(cluster, "web", OTHER, prefer=(2,))
    assert cluster.run() == [2]
    lose_and_delete_former(cluster)
    define(cluster, "web", PASSED, revision=2, prefer=(2,))
    assert cluster.run(LONG_S, 60) == []


def test_an_owner_that_was_lost_during_a_start_may_have_the_units_of_its_last_report():
    cluster = with_former()
    cluster.nodes[1].has_runner = False
    edit_record(cluster, terms=Terms(mode=MANUAL), state=State.STARTING.value)
    pass_on(cluster, "edited")
    assert cluster.run(LONG_S, 60) == []


def test_the_successor_waits_for_the_last_of_two_predecessors():
    cluster = with_former()
    cluster.put(f"{OWNERS}/expiring", encode(cluster.snapshot.owners["former"]))
    lose_and_delete_former(cluster)
    define(cluster, "web", PASSED)
    assert cluster.run(LONG_S, 60) == []
