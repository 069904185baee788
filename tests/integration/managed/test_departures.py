"""Real daemons and stores on loopback: votes, replicas and the witness change together ([JOIN-14], [MOVE-8])."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from totemd.client import open_files
from totemd.client.blocking import connect
from totemd_lab.loopback import Witness, settled, wait_for_state
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


@pytest.fixture
def start(lab):
    """Returns a function that starts nodes n1, n2 ... and their stores."""
    return lambda count: (lab.form(*(f"n{number + 1}" for number in range(count)), token_ms=2000), lab.start_stores())


def counted(store):
    return [copy["nodeid"] for copy in store.status()["copies"]]


def assert_writes(store):
    wait_for("the files are writable", store.is_writable, 20)
    with open_files(store.socket) as files:
        files.put("/file", b"x")


@pytest.mark.parametrize("way", ["leave", "remove"])
@pytest.mark.parametrize(("going", "staying"), [(0, 1), (1, 0)])
def test_from_two_nodes_to_one(start, way, going, staying):
    nodes, replicas = start(2)
    with connect(nodes[going if way == "leave" else staying].socket) as client:
        reply = client.cluster_leave() if way == "leave" else client.cluster_remove(nodes[going].name, force=True)
    assert (counted(replicas[staying]), reply["advice"]) == ([staying + 1], "")
    settled([nodes[staying]])
    assert_writes(replicas[staying])


@pytest.mark.parametrize("at_once", [1, 2])
def test_two_of_four_leave(start, at_once):
    nodes, replicas = start(4)
    with ThreadPoolExecutor(at_once) as pool:
        list(pool.map(lambda node: node.run("leave"), nodes[::2]))
    settled(nodes[1::2])
    assert counted(replicas[1]) == [2, 4]
    assert_writes(replicas[1])


def test_stopped_stores_hold_a_departure_up_also_after_a_restart(start):
    (first, second), replicas = start(2)
    wait_for("the replicas are recorded", (second.state / "replicas").exists, 10)
    before = first.config.read_text()
    for store in replicas:
        store.stop()
    second.stop()
    second.start()
    settled([first, second])
    assert "on n1, n2, run: systemctl start totemd-files" in second.run("leave", status=1)
    replicas[0].start()
    wait_for("the store runs", lambda: replicas[0].socket.exists(), 20)
    assert "run: systemctl start totemd-files" in first.run_node("remove", "n2", "--force", status=1)
    assert first.config.read_text() == before
    replicas[1].start()
    assert_writes(replicas[1])
    second.run("leave")
    assert_writes(replicas[0])


def test_a_node_that_crashes_halfway_returns_and_leaves_again(start):
    (first, second), replicas = start(2)
    replicas[0].pause()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(second.run, "leave", status=None)
        try:
            wait_for("the node has given up its vote", lambda: "leaving" in first.config.read_text(), 20)
            second.kill()
            wait_for("the ring has formed", lambda: len(first.members()) == 1, 20)
        finally:
            replicas[0].resume()
    wait_for("the replica is missed", lambda: replicas[0].status()["reason"] == "no_majority", 20)
    assert "may need the replica on n2" in first.run_node("remove", "n2", status=1)
    second.start()
    assert_writes(replicas[0])
    second.run("leave")
    settled([first])
    assert_writes(replicas[0])


def test_leaving_retires_the_witness(start):
    (first, second), replicas = start(2)
    with Witness(first.directory.parent) as witness:
        witness.enrol(first.socket, second.socket)
        wait_for("the files are covered", lambda: all(store.status()["witness"] == "ready" for store in replicas), 30)
        replicas[1].stop()
        wait_for_state("holding", first.socket)
        assert_writes(replicas[0])
        for node, words in (first, ["leave"]), (second, ["leave"]), (first, ["witness", "remove"]):
            assert "on n2, run: systemctl start totemd-files" in node.run(*words, status=1)
        replicas[1].start()
        assert_writes(replicas[1])
        assert first.ask("leave")["advice"] == ""
        settled([second])
        assert_writes(replicas[1])


def test_a_removal_returns_when_the_witness_has_recorded_it(start):
    (first, second), replicas = start(2)
    with Witness(first.directory.parent) as witness:
        witness.enrol(first.socket, second.socket)
        wait_for("the files are covered", lambda: all(store.status()["witness"] == "ready" for store in replicas), 30)
        second.stop()
        wait_for_state("holding", first.socket)
        assert first.ask_node("remove", "n2")["advice"] == ""
        (record,) = witness.status()["clusters"]
        assert (counted(replicas[0]), len(record["nodes"])) == ([1], 1)
        assert_writes(replicas[0])


def test_the_replicas_follow_the_votes(start):
    nodes, replicas = start(3)
    first = nodes[0]
    replicas[2].stop()
    assert "on n3, run: systemctl start totemd-files" in first.run_node("set", "n2", "--votes", "0", status=1)
    nodes[1].stop()
    wait_for("the files are read-only", lambda: replicas[0].status()["reason"] == "no_majority", 20)
    assert "may need the replica on n2" in first.run("invite", "--replace", "n2", status=1)
    nodes[1].start()
    settled(nodes)
    assert_writes(replicas[0])
    for name, votes, expected in ("n3", 0, [1, 2]), ("n2", 0, [1]), ("n2", 1, [1, 2]):
        assert first.ask_node("set", name, "--votes", str(votes))["warnings"] == []
        assert counted(replicas[0]) == expected
    assert "n1 alone would have quorum, but only 1 of 2" in first.run_node("set", "n1", "--votes", "2")
    text = first.config.read_text().replace("quorum_votes: 2", "quorum_votes: 3")
    (first.directory / "new").write_text(text)
    assert "n1 alone would" in first.run("config", "apply", str(first.directory / "new"), "--dry-run")
