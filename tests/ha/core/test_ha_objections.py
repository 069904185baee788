"""One node's objection to an unchecked definition holds the service back on all nodes (OWN-44)."""

import pytest
from test_ha_decisions import RunnerWorld, running
from test_ha_readdressing import change, resources

from totemd.ha.core.model.observation import CLEAR, unable
from totemd.ha.core.model.warning_kinds import OBJECTION
from totemd.ownership.states import State

OBJECTS = unable("ssh would stop", OBJECTION)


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
