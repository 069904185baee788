"""OWN-10: a runner whose report is refused tells the other nodes."""

from test_ha_decisions import running

from totemd.ha.core.model.paths import NODES
from totemd.ha.core.placing.eligibility import CANNOT_REPORT


def test_a_refused_report_is_not_taken_for_a_late_one():
    cluster, _ = running()
    put = cluster.put
    cluster.put = lambda path, *rest: 0 if path == f"{NODES}/2" else put(path, *rest)
    cluster.change(revision=2)
    cluster.run(10, 100)
    assert cluster.placement.sightings.refused == {2}
    assert [cluster.placement.eligibility.obstacle(nodeid) for nodeid in (2, 3)] == [CANNOT_REPORT, ""]
    assert cluster.placement.sightings.signals == {}
    cluster.put = put
    cluster.run(5, 50)
    assert (cluster.placement.sightings.refused, cluster.placement.eligibility.obstacle(2)) == (set(), "")


def test_a_store_that_is_down_refuses_nothing():
    cluster, _ = running()
    cluster.nodes[2].has_store = False
    cluster.nodes[2].problem = "broken"
    cluster.run(10, 100)
    assert cluster.placement.sightings.refused == set()
