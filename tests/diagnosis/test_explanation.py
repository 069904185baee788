"""How `totemctl why` explains faults, most of which are injected into complete simulated nodes."""

from dataclasses import replace

import pytest

from simulator.verbs import HOST_ACTIONS, NETWORK_ACTIONS
from totemd.client.records import ClusterWarning, HistoryEvent, QuorumLease, Refusal, Votes
from totemd.diagnosis.explanation import current_problems, explain
from worlds.node_world import lose
from worlds.noting import HistoryWorld


@pytest.fixture
def cluster():
    return HistoryWorld()


def first(cluster, nodeid=1):
    """Return the first item of a node's `totemctl why`."""
    return cluster.explained(nodeid)[0]


def event(node, number, kind, *, time=0.0, nodes=(), text="", **details):
    return HistoryEvent(node, number, time, kind, nodes, text or kind, details)


def test_all_is_well(cluster):
    (found,) = cluster.explained(1)
    assert found.cause == "quorum_gained"
    assert found.sentence.startswith("all is well; the last change: there is quorum")
    assert not found.remedy


def test_a_crashed_daemon(cluster):
    cluster.crash(3)
    cluster.run(8.0)
    (found,) = cluster.explained(1)
    assert (found.cause, found.nodes, found.undecided) == ("crash", (3,), "")
    assert found.sentence == "node 3 has crashed: its host is up, but its daemon exited unexpectedly"
    cluster.start(3)
    cluster.settle()
    found = first(cluster)
    assert found.sentence == "all is well again: node 3 is back; its daemon had crashed, or was killed"
    assert [each.kind for each in found.evidence] == ["membership", "crashed", "membership"]


def test_repeated_crashes_are_reported_while_the_node_runs(cluster):
    crashes = [event(3, number, "crashed", time=100.0 * number) for number in (1, 2, 3)]
    assert [(each.cause, each.nodes) for each in current_problems(*cluster.seen(1), crashes, 301.0)] == [
        ("crash_loop", (3,))
    ]
    assert current_problems(*cluster.seen(1), crashes, 701.0) == ()


@pytest.mark.parametrize(("withheld_by", "root_cause"), [((), "unknown"), ((2,), "")])
def test_a_lapsed_lease_is_not_given_as_a_cause(cluster, withheld_by, root_cause):
    status, nodes = cluster.seen(1)
    lease = QuorumLease((1,), withheld_by, 0.0, "votes are not granted")
    (found,) = current_problems(replace(status, quorate=False, lease=lease), nodes, (), 0.0)
    assert (found.cause, found.root_cause) == ("lease", root_cause)


def test_too_many_expected_votes(cluster):
    status, nodes = cluster.seen(1)
    (found,) = current_problems(replace(status, quorate=False, votes=Votes(9, 9, 3, 5)), nodes, (), 0.0)
    assert "expected_votes exceeds the votes of all nodes" in found.sentence


def test_a_clean_leave(cluster):
    cluster.leave(3)
    cluster.run(5.0)
    assert (
        first(cluster).sentence == "node 3 has left the ring: its daemon was stopped, or stopped itself after an error"
    )


def test_cable_fault_and_power_loss_look_the_same_at_first(cluster):
    NETWORK_ACTIONS["split"](cluster.network, "1,2|3")
    cluster.run(12.0)
    found = first(cluster)
    assert found.sentence == "node 3 is unreachable (no reply from daemon or host)"
    assert found.undecided == (
        "the node may have lost power, stalled or been disconnected; the cause will be known when it is back"
    )
    alone = first(cluster, 3)
    assert (alone.cause, alone.nodes) == ("isolated", (3,))
    assert "either its own network is cut, or nodes 1, 2 are down" in alone.sentence
    assert "expected" not in alone.remedy
    NETWORK_ACTIONS["heal"](cluster.network)
    cluster.settle()
    found = first(cluster, 2)
    assert found.sentence.endswith("node 3 is back; its network had been cut: its daemon kept running alone")
    assert not found.undecided


def test_a_power_loss_is_identified_when_the_node_returns(cluster):
    node = cluster.lives[1].node
    went = event(1, 5, "membership", nodes=(3,), left={"machine_silent": [3]})
    crashed = event(3, 9, "crashed", time=50.0, nodes=(3,), machine="restarted")
    back = event(1, 6, "membership", time=52.0, nodes=(3,), joined=[3])
    status, nodes = cluster.seen(1)
    (found,) = explain(status, nodes, (went, crashed, back), node.now)
    assert found.sentence == (
        "all is well again: node 3 is back; its host had lost power, or was rebooted without a clean shutdown"
    )
    assert found.evidence == (went, crashed, back)


@pytest.mark.slow
def test_a_one_way_link_failure(cluster):
    NETWORK_ACTIONS["oneway"](cluster.network, "3>1")
    cluster.run(20.0)
    sentence = "node 3 is excluded because its link is cut in one direction: node 1 does not hear node 3"
    for nodeid in (1, 2):
        (found,) = cluster.explained(nodeid)
        assert (found.cause, found.sentence) == ("cut", sentence)
    found, excluded = cluster.explained(3)
    assert excluded.sentence == "node 3 is quarantined by nodes 1, 2"
    assert found.sentence == f"there is no quorum (1 of 3 votes present, 2 needed): {sentence}"
    assert "expected" not in found.remedy


@pytest.mark.slow
def test_loss_at_one_node(cluster):
    lose(cluster, 3, 0.3)
    cluster.run(60.0)
    for nodeid in (1, 3):
        found = next(found for found in cluster.explained(nodeid) if found.cause == "loss")
        assert found.sentence.startswith("node 3 loses packets, ")
        assert found.remedy.startswith("check the cable")
        assert (found.nodes, found.undecided) == ((3,), "")
        assert [event.kind for event in found.evidence] == ["warning"]


def test_rings_that_break_before_a_node_joins_are_no_sign_of_loss(cluster):
    events = [event(1, number, "membership", time=8.0, times=2) for number in (1, 2)]
    events.append(event(1, 3, "membership", time=9.0, nodes=(3,), joined=[3]))
    assert "loss" not in [found.cause for found in explain(*cluster.seen(1), events, 10.0)]


def test_rings_that_break_without_a_reason(cluster):
    events = [event(1, number, "membership", time=9.0, times=2) for number in (1, 2)]
    status, nodes = cluster.seen(1)
    assert explain(status, nodes, events, 10.0)[0].cause == "loss"
    assert explain(status, nodes, events, 10000.0)[0].cause == "membership"


def test_a_frozen_guest(cluster):
    HOST_ACTIONS["stall"](cluster, cluster.hosts[3], 6.0)
    cluster.run(5.0)
    assert first(cluster).cause == "silence"
    cluster.run(2.0)
    cluster.lives[3].node.stood_still(
        6.0, "the process was not scheduled", {"cpu": 1.0}, cluster.hosts[3].clock(cluster.now)
    )
    cluster.settle()
    found = first(cluster)
    assert found.sentence == (
        "all is well again: node 3 is back; it had stalled: the daemon of node 3 was unresponsive for 6.0 s "
        "(the process was not scheduled)"
    )
    assert "totemctl node pause" in found.remedy


def test_an_overloaded_machine(cluster):
    pressure = {"cpu": 97.0, "io": 50.0, "memory": 0.0}
    cluster.lives[2].node.stood_still(0.5, "the process was not scheduled", pressure, cluster.now)
    cluster.run(1.0)
    assert [found.cause for found in cluster.explained(1)] == ["quorum_gained"]
    cluster.lives[2].node.stood_still(2.5, "the process was not scheduled", pressure, cluster.now)
    cluster.run(1.0)
    found, last = cluster.explained(1)
    assert found.sentence == (
        "the host of node 2 was overloaded (processes waited for the CPU): "
        "the daemon of node 2 was unresponsive for 2.5 s (the process was not scheduled)"
    )
    assert last.cause == "quorum_gained"


def test_a_returning_node_restores_quorum(cluster):
    cluster.crash(2)
    cluster.crash(3)
    cluster.run(8.0)
    assert "nodes 2, 3 have crashed" in first(cluster).sentence
    cluster.start(3)
    cluster.run(8.0)
    cluster.start(2)
    cluster.settle()
    assert first(cluster).sentence.startswith("all is well again: node 2 is back; ")


def test_the_remedy_for_a_failed_write_does_not_depend_on_its_words(cluster):
    reporter = cluster.lives[2].node.reporter
    reporter.write_error = {"errno": "EPERM", "directory": "/state"}
    reporter.disk("write", "any words")
    assert cluster.explained(2)[0].remedy == "run `chattr -R -i /state` on node 2"


def test_a_full_disk_and_a_bad_config_are_reported_until_fixed(cluster):
    node = cluster.lives[2].node
    node.disk_looked_at("No space left on device", cluster.now)
    node.configuration_read("line 3: no section totme", cluster.now)
    cluster.run(1.0)
    disk, file = cluster.explained(1)
    assert (disk.cause, disk.nodes, disk.remedy) == (
        "disk",
        (2,),
        "free up disk space on node 2; to see which disk is full: df -h; df -i",
    )
    assert (file.cause, file.nodes) == ("file", (2,))
    assert file.sentence.endswith("line 3: no section totme")
    node.disk_looked_at(None, cluster.now)
    # A new token timeout on one node would rightly cause a warning of its own.
    cluster.set_totem(2, "window_size", "60")
    node.configuration_read(cluster.configuration(2), cluster.now)
    cluster.run(1.0)
    assert first(cluster).cause == "configuration"


def test_a_changed_key(cluster):
    cluster.leave(3)
    cluster.run(5.0)
    status, nodes = cluster.seen(1)
    warning = ClusterWarning("neighbour", (3,), "packets that cannot be decrypted come from 10.0.0.3; give all nodes …")
    (found,) = explain(replace(status, warnings=(warning,)), nodes, (), 0.0)
    assert found.sentence == "node 3 uses a different key: its packets cannot be decrypted here"
    # The node that cannot decrypt any peer's packets is the one with the wrong key.
    members = tuple(member for member in status.members if member.nodeid == 1)
    warnings = (replace(warning, nodes=(2, 3)),)
    (found,) = explain(replace(status, members=members, warnings=warnings), nodes, (), 0.0)
    assert (found.cause, found.nodes) == ("key", (1,))


def test_a_node_that_not_all_files_list(cluster):
    cluster.leave(3)
    cluster.run(5.0)
    status, nodes = cluster.seen(1)
    problem = "node 3 is not in the file of node 2; add it there"
    warning = ClusterWarning("nodelist", (3,), f"{problem}; and reload", problem, "and reload")
    (found,) = explain(replace(status, warnings=(warning,)), nodes, (), 0.0)
    assert (found.cause, found.sentence) == ("file", problem)
    assert found.remedy == "and reload"


def test_a_cold_start_without_quorum():
    cluster = HistoryWorld(started=(1,))
    cluster.run(5.0)
    (found,) = cluster.explained(1)
    assert found.sentence == (
        "there is no quorum (1 of 3 votes present, 2 needed): "
        "nodes 2, 3 have not been seen since the daemon here started"
    )


def test_a_rejected_node_learns_the_reason(cluster):
    status, nodes = cluster.seen(1)
    refusal = Refusal(2, "old", "speaks an older protocol", "update it")
    found = explain(replace(status, refused_by=(refusal,)), nodes, (), 0.0)[0]
    assert found.sentence == "node 2 refuses node 1: node 1 speaks an older protocol"
    assert found.remedy == "update it"


def test_a_short_stall_that_cost_the_token(cluster):
    status, nodes = cluster.seen(1)
    stall = event(3, 4, "stalled", time=100.0, nodes=(3,), text="it stood still", seconds=0.9, pressure={"cpu": 90.0})
    lost = event(1, 7, "membership", time=101.0, text="the token was lost")
    assert [found.cause for found in explain(status, nodes, (stall, lost), 110.0)] == ["overload", "membership"]
    assert [found.cause for found in explain(status, nodes, (stall,), 110.0)] == ["nothing"]


def test_a_link_failure_between_two_other_nodes_is_reported(cluster):
    status, nodes = cluster.seen(1)
    words = [event(2, 1, "link_down", nodes=(2, 3), text="link 1 from node 2 to node 3 does not work", link=1, to=[3])]
    words.append(event(3, 1, "link_down", nodes=(2, 3), link=1, to=[2]))
    (found,) = explain(status, nodes, words, 0.0)
    assert (found.cause, found.nodes, found.undecided) == (
        "link_down",
        (2, 3),
        "the fault may be at either end of the link",
    )
    assert found.sentence == "link 1 from node 2 to node 3 does not work"
    assert found.remedy.startswith("check the cables")
    words += [event(node, 2, "link_up", nodes=(2, 3), link=1, to=[5 - node]) for node in (2, 3)]
    assert explain(status, nodes, words, 0.0)[0].cause == "link_up"


def test_a_restored_config_file_clears_the_problem(cluster):
    node = cluster.lives[2].node
    node.configuration_read("line 3: no section totme", cluster.now)
    cluster.run(1.0)
    assert first(cluster).cause == "file"
    node.configuration_read(cluster.configuration(2), cluster.now)
    cluster.run(1.0)
    assert first(cluster).sentence.endswith("node 2 has reloaded its configuration")
