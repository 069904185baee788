"""One node's objection to an unchecked definition holds the service back on all nodes (OWN-44)."""

import pytest
from test_ha_crashes import crash
from test_ha_decisions import RunnerWorld, running
from test_ha_readdressing import beside_s1, change, give_address_to_s1, resources

from totemd.ha.core.model.conditions import Effect, if_any
from totemd.ha.core.model.observation import CLEAR, Observation, unable
from totemd.ha.core.model.warning_kinds import OBJECTION
from totemd.ownership.states import State

OBJECTS = unable("ssh would stop", OBJECTION)
HAS_YET_TO_LOOK = Observation(conditions=if_any(OBJECTION, "not checked", Effect.PENDING, is_certain=False))


@pytest.mark.parametrize("nodeid", [1, 3])
def test_no_node_starts_the_service_while_one_objects(nodeid):
    cluster = RunnerWorld()
    cluster.nodes[nodeid].probed = OBJECTS
    assert cluster.run(200, 200) == []
    assert cluster.placement.sightings.objections.keys() == {nodeid}
    cluster.nodes[nodeid].probed = CLEAR
    assert len(cluster.run(10, 50)) == 1


@pytest.mark.parametrize("nodeid", [1, 3])
def test_a_running_service_neither_adds_nor_records_an_address_while_a_node_objects(nodeid):
    cluster, owner = running()
    cluster.nodes[nodeid].probed = OBJECTS
    change(cluster, 1)
    assert (cluster.run(200, 200), owner.state, owner.resources) == ([], State.RUNNING, resources())
    assert cluster.record.ran_with.parts == resources().checksum
    assert "ssh would stop" in cluster.record.reason
    cluster.nodes[nodeid].probed = CLEAR
    assert (cluster.run(), owner.resources) == ([], resources(1))


@pytest.mark.parametrize("finding", [OBJECTS, HAS_YET_TO_LOOK])
def test_a_running_service_keeps_its_address_while_its_node_objects_to_the_replacement(finding):
    cluster, owner = running()
    change(cluster, 1)
    cluster.run()
    owner.probed = finding
    change(cluster, 2)
    assert (cluster.run(200, 200), owner.state, owner.resources) == ([], State.RUNNING, resources(1))
    crash(owner)
    assert (cluster.run(200, 200), owner.state, owner.resources) == ([], State.RUNNING, resources(1))
    assert cluster.record.ran_with.parts == resources(1).checksum
    assert finding.conditions[0].evidence in cluster.record.reason
    owner.probed = CLEAR
    assert (cluster.run(), owner.resources) == ([1], resources(2))


def test_it_does_not_keep_an_address_that_another_service_is_given():
    cluster = beside_s1()
    change(cluster, 1)
    cluster.run()
    owner = cluster.nodes[1]
    owner.probed = OBJECTS
    change(cluster, 2)
    cluster.run()
    give_address_to_s1(cluster)
    # The runner repeats its examination.
    owner.probed = OBJECTS
    cluster.run()
    assert (owner.state, cluster.nodes[2].workloads["s1"].resources.addresses) == (State.STOPPED, ("192.0.2.1/24",))


def test_it_does_not_keep_a_unit_that_the_other_nodes_no_longer_guard():
    cluster, owner = running()
    owner.probed = OBJECTS
    cluster.change(resources=resources(unit="b.service"), revision=2)
    assert (cluster.run(), owner.state) == ([], State.STOPPED)


def test_an_owner_that_has_yet_to_look_does_not_restart_the_service():
    cluster, owner = running()
    owner.probed = HAS_YET_TO_LOOK
    owner.state = State.FAILED
    assert cluster.run() == []
    assert owner.state is not State.RUNNING
