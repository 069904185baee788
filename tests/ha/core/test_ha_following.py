"""Addresses that follow a check: who holds them, how soon, and at what cost in writes."""

from random import Random

import pytest
from test_ha_decisions import RunnerWorld

from markers import slow
from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.local.following import DAMPING_S, RECOVERIES_MAX
from totemd.ha.core.model.definitions import Definition, Policy, Resources
from totemd.ha.core.model.paths import POLICY
from totemd.limits import SERVICE_RELATIONS_MAX
from totemd.ownership.states import State

URL = "http://127.0.0.1:8008/primary"
ADDRESSES = Resources(addresses=("192.0.2.10/24", "2001:db8::10/64"))


def following(*passing, **settings):
    cluster = RunnerWorld()
    cluster.change(resources=ADDRESSES, follow=URL, revision=1, **settings)
    passes_on(cluster, *passing)
    return cluster


def passes_on(cluster, *nodeids, cause="HTTP status 503"):
    for nodeid, node in cluster.nodes.items():
        node.check_result = "" if nodeid in nodeids else cause


def holders(cluster):
    return [nodeid for nodeid, node in cluster.nodes.items() if node.state is not State.STOPPED]


def test_the_address_follows_switchovers_back_and_forth_without_a_restart_or_a_ban():
    cluster = following(2, prefer=(3,))
    assert cluster.run() == [2]
    for primary in (1, 2) * (RECOVERIES_MAX - 1):
        passes_on(cluster, primary)
        assert cluster.run(0.5, 10) == holders(cluster) == [primary]
    fitness = cluster.placement.sightings.fitness
    assert [(one.failures, one.check_fails) for one in fitness.values()] == [(0, True), (0, False), (0, True)]


def test_units_follow_a_check_too():
    cluster = following(2)
    cluster.change(resources=Resources(("a.service",)), revision=2)
    cluster.run()
    assert holders(cluster) == [2]
    passes_on(cluster, 3)
    assert cluster.run() == holders(cluster) == [3]


def test_nobody_holds_the_address_while_nobody_passes():
    cluster = following(1)
    assert cluster.run() == [1]
    passes_on(cluster)
    assert cluster.run(1000, 200) == holders(cluster) == []
    assert (cluster.record.owner.instance, "HTTP status 503" in cluster.record.reason) == ("", True)
    passes_on(cluster, 1)
    assert cluster.run(0.5, 10) == [1]


def test_a_node_without_a_result_is_awaited_and_not_eligible():
    cluster = following(1, prefer=(3,))
    cluster.nodes[3].check_result = None
    assert cluster.run(3) == []
    cluster.nodes[3].check_result = ""
    assert cluster.run() == [3]
    passes_on(cluster, cause=None)
    assert (cluster.run(100), holders(cluster)) == ([], [3]), "a changed check alone moves nothing"
    cluster.nodes[3].check_result = "refused"
    assert cluster.run(100) == holders(cluster) == []


def test_another_problem_of_a_standby_is_not_hidden_by_its_check():
    cluster = following(1)
    cluster.nodes[2].problem = "no interface"
    cluster.run()
    fitness = cluster.placement.sightings.fitness[2]
    assert (fitness.problem, fitness.check_fails) == ("no interface", False)


def test_maintenance_keeps_the_address_in_place_and_shows_the_failure():
    cluster = following(1)
    cluster.run()
    cluster.put(POLICY, encode(Policy(maintenance=True)))
    cluster.run()
    passes_on(cluster, 2)
    assert (cluster.run(60), holders(cluster), cluster.record.state) == ([], [1], "failed")
    cluster.put(POLICY, encode(Policy()))
    assert cluster.run() == holders(cluster) == [2]


def test_failback_and_moves_choose_only_among_the_nodes_that_pass():
    cluster = following(1, 2, prefer=(3,), failback=True)
    assert cluster.run() + cluster.run(2 * FAILBACK_S) == [1]
    cluster.change(request=1, target=3)
    assert cluster.run(10) == []
    cluster.change(request=2, target=2)
    assert cluster.run() == [2]
    passes_on(cluster, 1, 2, 3)
    assert (cluster.run(FAILBACK_S - 1, 300), cluster.run(3)) == ([], [3])


@pytest.mark.parametrize(("seed", "seconds"), [(0, 100), *slow(*((seed, 300) for seed in range(5)))])
def test_a_flapping_check_costs_few_writes_and_never_gives_two_holders(seed, seconds):
    cluster, random = following(), Random(seed)
    for _ in range(seconds * 5):
        passes_on(cluster, *random.sample((1, 2, 3), random.randint(0, 3)), cause=f"cause {random.randrange(9)}")
        cluster.run(0.2, 4)
        assert len(holders(cluster)) <= 1
        assert all(cluster.nodes[nodeid].check_result == "" for nodeid in holders(cluster))
    # For each recovery of a node: two reports, a changed cause, and four owner records.
    assert cluster.version <= 7 * len(cluster.nodes) * (RECOVERIES_MAX + seconds / DAMPING_S)
    passes_on(cluster, 2)
    cluster.run(DAMPING_S + 1, 100)
    assert holders(cluster) == [2]


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"follow": "localhost:80"}, "invalid check"),
        ({"follow": "tcp://192.0.2.10:80"}, "asks the floating address"),
        ({"follow": "https://[2001:DB8:0::10]/"}, "asks the floating address"),
        ({"follow": "check-command"}, "no check command to follow"),
        ({"follow": URL, "resources": Resources((), ADDRESSES.addresses, check=URL)}, "both --follow and --check"),
        ({"apart_from": ("../x",)}, "invalid name"),
        ({"apart_from": ("x",) * (SERVICE_RELATIONS_MAX + 1)}, "at most"),
    ],
)
def test_contradictory_settings_are_invalid(settings, error):
    with pytest.raises(InvalidDocument, match=error):
        decode(Definition, encode(Definition(**{"resources": ADDRESSES, **settings})))
