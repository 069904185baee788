"""Event recording on complete nodes in the simulator."""

from types import SimpleNamespace

import pytest

from simulator.verbs import LIFE_ACTIONS, NETWORK_ACTIONS
from worlds.noting import HistoryWorld


@pytest.fixture
def cluster():
    return HistoryWorld()


def test_cluster_startup_is_one_shared_event(cluster):
    assert [(event.node, event.text) for event in cluster.events(2, "membership", "quorum_gained")] == [
        (1, "nodes 1, 2, 3 formed a ring"),
        (1, "there is quorum: 3 of 3 votes present, 2 needed"),
    ]
    assert {event.node: event.details["machine"] for event in cluster.events(3, "started")} == dict.fromkeys(
        (1, 2, 3), "unknown"
    )


def test_crash_leave_and_silence_are_distinguished(cluster):
    cluster.crash(3)
    cluster.settle()
    event = cluster.last(2)
    assert event.details["left"] == {"no_daemon": [3]}
    assert event.text == "node 3 has no running daemon, though its host answers; nodes 1, 2 are in the ring now"
    cluster.start(3)
    cluster.settle()
    assert [event.kind for event in cluster.events(1) if event.node == 3] == ["started", "crashed", "started"]
    assert cluster.last(1, "crashed").details["machine"] == "same"
    cluster.leave(3)
    cluster.settle()
    assert cluster.last(1).details["left"] == {"left": [3]}
    cluster.start(3)
    cluster.settle()
    assert cluster.last(1, "stopped").node == 3
    assert len(cluster.events(1, "crashed")) == 1
    LIFE_ACTIONS["off"](cluster, cluster.lives[3], 1.0)
    cluster.settle()
    assert cluster.last(1).details["left"] == {"machine_silent": [3]}


def test_an_isolated_node_records_its_own_events_and_shares_them_later(cluster):
    NETWORK_ACTIONS["split"](cluster.network, "1,2|3")
    cluster.run(15.0)
    assert cluster.last(1).details["left"] == {"machine_silent": [3]}
    assert cluster.last(3).text == "nodes 1, 2 are unreachable (no reply from daemons or hosts); node 3 is alone"
    assert cluster.last(3, "quorum_lost").node == 3
    NETWORK_ACTIONS["heal"](cluster.network)
    cluster.settle()
    assert cluster.events(1) == cluster.events(2) == cluster.events(3)
    assert [event.node for event in cluster.events(1, "quorum_lost")] == [3]
    assert cluster.last(1).text == "node 3 joined; nodes 1, 2, 3 are in the ring now"


@pytest.mark.slow
def test_a_link_that_works_one_way_is_named(cluster):
    NETWORK_ACTIONS["oneway"](cluster.network, "3>1")
    cluster.run(20.0)
    event = next(event for event in cluster.events(1, "membership") if "cut_off" in event.details["left"])
    assert [3, 1] in event.details["cuts"]
    assert "is cut off from node" in event.text


def test_configuration_and_host_events(cluster):
    node = cluster.lives[2].node
    cluster.set_totem(2, "token", "1100")
    node.configuration_read(cluster.configuration(2), cluster.now)
    node.configuration_read("line 3 is wrong", cluster.now)
    node.stood_still(2.5, "the process was not scheduled", {"cpu": 99.0}, cluster.now)
    for problem in ("no space left", "no space left", None, None):
        node.disk_looked_at(problem, cluster.now)
    cluster.run(1.0)
    told = {event.kind: event for event in cluster.events(1) if event.node == 2}
    assert told["configuration"].details["keys"] == ["totem.token"]
    assert told["configuration_refused"].details["why"] == "line 3 is wrong"
    assert told["stalled"].text == "the daemon of node 2 was unresponsive for 2.5 s (the process was not scheduled)"
    assert told["stalled"].details["pressure"] == {"cpu": 99.0}
    assert len(cluster.events(1, "disk_failed", "disk_works")) == 2


def test_disk_recovery_is_detected(cluster):
    cluster.hosts[2].disk_refuses = True
    cluster.reporter(2).history.store_own_events()
    cluster.run(1.0)
    assert cluster.last(1, "disk_failed").node == 2
    cluster.hosts[2].disk_refuses = False
    cluster.run(2.0)
    assert cluster.last(1, "disk_works").node == 2


def test_one_node_reports_a_warning_and_its_end(cluster):
    cluster.set_nodelist(1, (2,), 2)
    for nodeid in (1, 2, 3):
        cluster.lives[nodeid].node.request_reload(lambda error: None)
    cluster.run(15.0)
    warnings = [event for event in cluster.events(2, "warning") if event.details["warning"] == "nodelist"]
    assert [event.nodes for event in warnings] == [(3,)]
    cluster.set_nodelist(1, (2, 3), 3)
    cluster.lives[1].node.request_reload(lambda error: None)
    cluster.run(15.0)
    assert cluster.last(2, "warning_over").node == warnings[0].node


def test_links_that_fail_together_are_one_event(cluster):
    reporter = cluster.reporter(1)

    def link(nodeid, number, up):
        return SimpleNamespace(nodeid=nodeid, number=number, up=up, reason="no answer")

    links = {nodeid: [link(nodeid, 0, up=True), link(nodeid, 1, up=True)] for nodeid in (2, 3)}

    def change(number, up):
        for of_node in links.values():
            of_node[number].up = up
            reporter.link_changed(of_node[number], of_node)
        cluster.run(2.0)

    change(1, up=True)
    change(1, up=False)
    change(0, up=False)
    change(0, up=True)
    change(1, up=True)
    assert [event.text for event in cluster.events(3, "link_down", "link_up")] == [
        "link 1 from node 1 to nodes 2, 3 does not work: no answer",
        "link 1 from node 1 to nodes 2, 3 works again",
    ]


def test_a_host_reboot_is_distinguished_from_a_daemon_restart(cluster):
    reporter = cluster.reporter(1)
    for boot, machine in (("1", "same"), ("b", "restarted"), ("", "unknown")):
        reporter._boot = boot
        reporter.started()
        assert cluster.last(1, "started").details["machine"] == machine
    assert (
        cluster.events(1, "crashed")[1].text
        == "the host of node 1 was powered off or rebooted while the daemon was running"
    )
