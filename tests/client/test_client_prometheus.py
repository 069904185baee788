"""Exported metrics survive a round trip through the Prometheus library's parser."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from fake_daemon import NODES, STATUS
from totemd.client import prometheus
from totemd.client.metrics import decode_metrics
from totemd.client.records import ClusterWarning, NodeLink, decode_nodes, decode_status
from worlds.node_world import World

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]


def read(text):
    """Parse the values by name and labels. A duplicate name or sample is an error."""
    families = list(text_string_to_metric_families(text.decode()))
    assert len({family.name for family in families}) == len(families)
    samples = [(sample.name, sample.labels, sample.value) for family in families for sample in family.samples]
    found = {(name, *sorted(labels.items())): value for name, labels, value in samples}
    assert len(found) == len(samples)
    return found


@pytest.fixture(scope="module")
def world():
    world = World(3)
    for nodeid in (1, 2, 3):
        world.start(nodeid)
    assert world.run(5, lambda: all(not life.node.synchronizing for life in world.lives.values()))
    return world


def test_all_node_counters_are_exported(world):
    node = world.lives[1].node
    node.machine_statistics = lambda: {"send_errors": {"Network is down": 2}, "stalls": {"count": 1, "longest_ms": 9.5}}
    metrics = decode_metrics({"metrics": node.metrics()})
    found = read(prometheus.text(decode_status(node.status()), metrics, decode_nodes({"nodes": node.nodes()})))
    assert found["totemd_up",] == found["ha_cluster_corosync_quorate",] == 1
    assert found["totemd_ring_state", ("state", "operational")] == 1
    assert found["totemd_ring_orf_token_tx_total",] == node.ring.stats.orf_token_tx > 0
    assert found["totemd_ring_gather_cause_total", ("cause", "started")] == 1
    assert found["totemd_send_errors_total", ("error", "Network is down")] == 2
    assert (found["totemd_stalls_total",], found["totemd_stalls_longest_seconds",]) == (1, 0.0095)
    names = {name for name, *_ in found}
    empty = {metric.name for metric in metrics if metric.by and not metric.value}
    assert {prometheus.name_of(metric) for metric in metrics if metric.name not in empty} <= names


def test_a_daemon_that_does_not_answer():
    assert read(prometheus.text(None)) == {("totemd_up",): 0}


def test_metrics_match_ha_cluster_exporter():
    """The expected metrics come from ha_cluster_exporter's documentation."""
    status = decode_status(STATUS)
    ours, other, third = status.members
    ends = (NodeLink(0, "10.0.0.1", up=True), NodeLink(1, "10.1.0.1", up=True))
    ways = (NodeLink(0, "10.0.0.2", up=True), NodeLink(1, "10.1.0.2", up=False, reason="no answer"))
    members = (replace(ours, links=ends), replace(other, links=ways), third)
    votes = replace(status.votes, total=4)
    text = prometheus.text(replace(status, members=members, votes=votes, flags=("Quorate", "Qdevice"))).decode()
    lines = {line for line in text.splitlines() if line.startswith("ha_cluster_corosync_")}
    assert lines == {
        "ha_cluster_corosync_quorate 1.0",
        'ha_cluster_corosync_quorum_votes{type="expected_votes"} 3.0',
        'ha_cluster_corosync_quorum_votes{type="highest_expected"} 3.0',
        'ha_cluster_corosync_quorum_votes{type="total_votes"} 4.0',
        'ha_cluster_corosync_quorum_votes{type="quorum"} 2.0',
        'ha_cluster_corosync_member_votes{local="true",node="n1",node_id="1"} 1.0',
        'ha_cluster_corosync_member_votes{local="false",node="n2",node_id="2"} 1.0',
        'ha_cluster_corosync_member_votes{local="false",node="n3",node_id="3"} 1.0',
        'ha_cluster_corosync_member_votes{local="false",node="Qdevice",node_id="0"} 1.0',
        'ha_cluster_corosync_rings{address="10.0.0.1",node_id="1",number="0",ring_id="1.9"} 1.0',
        'ha_cluster_corosync_rings{address="10.1.0.1",node_id="1",number="1",ring_id="1.9"} 0.0',
        "ha_cluster_corosync_ring_errors 1.0",
    }


words = st.text(st.characters(exclude_categories=["Cs"]), min_size=1)


@given(names=st.lists(words, min_size=4, max_size=4), kind=words, cluster=words)
def test_user_supplied_text_is_escaped(names, kind, cluster):
    """This includes text that looks like a line of the exposition format."""
    status = replace(decode_status(STATUS), cluster_name=cluster, warnings=(ClusterWarning(kind, (1,), "text"),) * 2)
    nodes = [replace(node, name=name) for node, name in zip(decode_nodes(NODES), names, strict=True)]
    found = read(prometheus.text(status, (), nodes))
    members = {tuple(labels): value for (family, *labels), value in found.items() if family == "totemd_member"}
    assert members == {
        (("node", name), ("node_id", str(number))): float(number < 4) for number, name in enumerate(names, 1)
    }
    assert found["totemd_warnings", ("kind", kind)] == 2
    assert [labels for name, *labels in found if name == "totemd_info"] == [
        [("cluster", cluster), ("node", "n1"), ("node_id", "1"), ("version", "0.1.0")]
    ]
