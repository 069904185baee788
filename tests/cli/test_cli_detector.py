"""What commands say about the failure timeout, the quorum lease and quarantine.

Simulated nodes produce the states; a fake daemon hands their answers to the commands.
"""

import json
import os
import sys
from dataclasses import replace

import pytest

from fake_daemon import STATUS, FakeDaemon, FakeRefusal
from simulator.verbs import NETWORK_ACTIONS
from totemd.cli import ctl
from totemd.cli.monitoring.top_page import Sample, page
from totemd.client import ProtocolError
from totemd.client.records import FailureTimeout, decode_status
from totemd.diagnosis.doctor.checks import check_daemon, check_timeouts
from totemd.diagnosis.failure_timeout import timeout_lines
from totemd.node.reporting import metrics
from totemd.node.reporting.status import summary
from worlds.node_world import World, lose
from worlds.noting import HistoryWorld
from worlds.small_configuration import small_configuration

pytestmark = pytest.mark.realtime

SILENCE = (("silence", "1000"), ("quarantine_wait", "300000"))
CONFIGURATION = small_configuration("192.0.2.1", "192.0.2.2", "192.0.2.3")


@pytest.fixture
def daemon(tmp_path):
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("history", {"events": []})
        yield daemon


@pytest.fixture
def run(daemon, capsys):
    """Run a command, at a simulated node if one is given; return its exit status, output and errors."""

    def named(nodes):
        return [node | {"name": f"n{node['nodeid']}"} for node in nodes]

    def run(line, node=None):
        if node is not None:
            status = node.status()
            daemon.on("status", status | {"members": named(status["members"])})
            daemon.on("nodes", {"nodes": named(node.nodes())})
        return ctl.main(["--socket", str(daemon.path), *line.split()]), *capsys.readouterr()

    return run


def node_of(cluster, nodeid):
    return cluster.lives[nodeid].node


def top_text(cluster, nodeid):
    lines = page(Sample(1e9, 0.0, *cluster.seen(nodeid), {}), None)
    return " ".join(" ".join(piece for line in lines for piece, _ in line).split())


def with_lossy_node():
    """Return a cluster in which node 3 waits in quarantine, and knows it."""
    cluster = HistoryWorld(totem=SILENCE)
    usual = cluster.network.arrivals
    lose(cluster, 3, 0.7)

    def is_known():
        cases = cluster.seen(1)[0].quarantined
        waits = cases and cases[0].reason == "loss" and cases[0].next_attempt_in_s > 3
        return waits and not node_of(cluster, 1).synchronizing and cluster.seen(3)[0].excluded_by == (1, 2)

    for _ in range(300):
        cluster.run(0.2)
        if is_known():
            break
    assert is_known()
    cluster.network.arrivals = usual
    return cluster


@pytest.fixture(scope="module")
def healthy():
    return HistoryWorld(totem=SILENCE)


@pytest.fixture(scope="module")
def lossy():
    return with_lossy_node()


@pytest.fixture(scope="module")
def restarted():
    """Node 2 has restarted while node 3 is down, and still withholds its vote."""
    cluster = HistoryWorld(totem=SILENCE)
    cluster.crash(3)
    cluster.crash(2)
    cluster.run(8.0)
    cluster.start(2)
    assert cluster.run(5.0, lambda: len(node_of(cluster, 1).membership.members) == 2)
    cluster.run(0.2)
    return cluster


def test_status_prints_the_timeout_outside_the_layout_for_scripts(run, healthy):
    lines = [
        "failure timeout: 1 s (set by totem.silence)",
        "failover: about 1.6 s after a host fails, at once after a daemon crashes",
    ]
    status, out, err = run("status", node_of(healthy, 1))
    assert (status, err.splitlines()) == (0, [*lines, "health: OK: all applicable checks passed"])
    assert "failover" not in out
    assert f"Detector:       {lines[0]}\n                {lines[1]}\n" in run("cluster status")[1]
    assert "failover" not in "".join(run("cluster status --compat")[1:])
    found = json.loads(run("status --json")[1])
    assert (found["failure_timeout"]["ring_seconds"], found["lease"]["granted_by"]) == (1.0, [1, 2, 3])


def test_status_is_quiet_when_only_its_exit_status_is_wanted(run, healthy, lossy, monkeypatch):
    with open(os.devnull, "w") as discarded, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", discarded)
        assert run("status", node_of(healthy, 1)) == (0, "", "")
        assert run("status", node_of(lossy, 1))[2].startswith("warning: n3 is quarantined")


@pytest.mark.parametrize("key", ["failure_timeout", "lease", "quarantined", "excluded_by"])
def test_a_malformed_answer_is_a_protocol_error(key):
    with pytest.raises(ProtocolError):
        decode_status({**STATUS, key: [{}]})


def test_the_member_that_prevents_a_lease_is_named(run, daemon):
    timeout = {"seconds": 1, "source": "managed", "ring_seconds": None, "failover_seconds": 8, "without_lease": [2]}
    daemon.on("status", {**STATUS, "failure_timeout": timeout})
    text = "runs corosync, or has heartbeats turned off (totem.silence: 0)"
    assert f"n2 {text}" in run("status")[2]
    assert f"n2 {text}" in run("cluster status")[1]
    (finding,) = check_timeouts(CONFIGURATION, decode_status({**STATUS, "failure_timeout": timeout}))
    assert finding.code == "time-outs.no_lease"
    assert "about 8.0 s" in finding.sentence
    assert f"node 2 {text}" in finding.sentence


def test_a_ring_with_silence_0_has_no_lease():
    status, _ = HistoryWorld(totem=(("silence", "0"),)).seen(1)
    assert (status.lease, status.failure_timeout.without_lease) == (None, (1, 2, 3))
    assert "because totem.silence is 0." in [*timeout_lines(status.failure_timeout)][-1]


def test_a_node_without_a_ring_does_not_blame_a_member():
    timeout = HistoryWorld(started=(1,), totem=SILENCE).seen(1)[0].failure_timeout
    assert (timeout.ring_seconds, timeout.without_lease) == (1.0, ())


def test_the_longest_timeout_of_the_members_applies():
    first, _ = timeout_lines(FailureTimeout(1.0, "managed", 5.0, 5.6, ()))
    assert first.endswith("; the ring uses 5 s, the longest timeout of any member")


@pytest.mark.parametrize("line", ["status", "cluster status", "why"])
def test_the_majority_names_the_node_the_evidence_and_the_next_attempt(run, lossy, line):
    text = "".join(run(line, node_of(lossy, 1))[1:])
    assert text.count("is quarantined: ") == 1
    assert "% of the packets between it and n" in text
    assert "are lost; next attempt in " in text


@pytest.mark.parametrize("line", ["status", "cluster status", "why"])
def test_the_excluded_node_names_the_nodes_that_exclude_it(run, lossy, line):
    text = "".join(run(line, node_of(lossy, 3))[1:])
    assert "n3 is quarantined by n" in text
    assert text.count("is quarantined") == text.count("n3 is quarantined by n"), "it blames no other node"


def test_causes_top_summary_and_gauge_of_a_quarantine(lossy, healthy):
    (majority,), (excluded,) = lossy.explained(1), lossy.explained(3)
    assert [(each.cause, each.nodes) for each in (majority, excluded)] == [("quarantined", (3,)), ("excluded", (3,))]
    assert "totemctl node readmit 3" in majority.remedy
    assert "totemctl node readmit 3" in excluded.remedy
    assert "are lost; next attempt in " in top_text(lossy, 1)
    assert "is quarantined by" in top_text(lossy, 3)
    assert summary(node_of(lossy, 3)).endswith("; quarantined by node 1, 2")
    nodes = node_of(healthy, 1), node_of(lossy, 1), node_of(lossy, 3)
    assert [metrics.stats(node)["ring"]["quarantined_nodes"] for node in nodes] == [0, 1, 0]


def test_a_broken_link_excludes_only_the_minority():
    cluster = HistoryWorld(totem=SILENCE)
    NETWORK_ACTIONS["oneway"](cluster.network, "3>1")
    cluster.run(20.0)
    assert [cluster.seen(nodeid)[0].excluded_by for nodeid in (1, 2)] == [(), ()]
    assert "node 3 is quarantined; the node is on probation" in cluster.explained(2)[0].remedy


@pytest.mark.parametrize("line", ["status", "cluster status", "why"])
@pytest.mark.parametrize(("nodeid", "reason"), [(1, "n2 withholds its vote"), (2, "withholds its vote for another")])
def test_a_withheld_vote_is_the_reason_for_no_quorum(run, restarted, line, nodeid, reason):
    text = "".join(run(line, node_of(restarted, nodeid))[1:])
    assert reason in text
    assert "needed" not in text


def test_summary_top_and_doctor_name_a_withheld_vote(restarted):
    (finding,) = check_daemon(CONFIGURATION, replace(restarted.seen(2)[0], configuration=None), "")
    for text in (summary(node_of(restarted, 2)), top_text(restarted, 2), finding.sentence):
        assert "this node withholds its vote for another" in text
        assert "needed" not in text
    assert [each.cause for each in restarted.explained(1)] == ["lease", "crash"]


def test_a_lapsed_lease_is_the_reason_until_the_minority_forms_a_ring():
    world = World(5, totem=SILENCE)
    for nodeid in range(1, 6):
        world.start(nodeid)
    assert world.run(20.0, world.whole)
    world.run(3.0)
    NETWORK_ACTIONS["split"](world.network, "1,2,3|4,5")
    node = node_of(world, 5)
    # The minority may have its ring a few milliseconds later.
    assert any(world.run(0.001, lambda: not node.quorum.get_quorate()) for _ in range(5000))
    assert "count towards quorum" in summary(node)
    world.run(3.0)
    assert summary(node).endswith("votes: 2, needed: 3")


def test_readmit_ends_the_wait(run, daemon):
    cluster = with_lossy_node()
    node = node_of(cluster, 1)
    daemon.handlers["readmit"] = lambda connection, ident, given: node.readmissions.request(given["nodeid"]) or {}
    status, out, _ = run("node readmit n3", node)
    assert status == 0
    assert out.startswith("n3 may leave quarantine now.")
    assert json.loads(run("node readmit 3 --json")[1]) == {
        "nodeid": 3,
        "name": "n3",
        "changed": True,
        "warnings": [],
    }
    cluster.run(0.5)
    assert [cluster.seen(nodeid)[0].quarantined[0].state for nodeid in (1, 2)] == ["probation"] * 2
    assert cluster.run(30.0, cluster.whole)


@pytest.mark.parametrize(
    ("line", "code", "status", "text"),
    [
        ("n4", "not_exist", 1, "n4 is not quarantined"),
        ("n4", "access", 1, "(access)"),
        ("n2", "", 1, "it is a member of this node's ring"),
        ("n9", "", 1, "is not a node of this cluster"),
        ("", "", 64, "NODE"),
    ],
)
def test_readmit_errors(run, daemon, line, code, status, text):
    def refuse(connection, ident, given):
        raise FakeRefusal(code)

    daemon.handlers["readmit"] = refuse
    found, _, err = run(f"node readmit {line} --json")
    assert (found, json.loads(err)["code"]) == (status, status)
    assert text in json.loads(err)["error"]


def test_readmit_on_the_excluded_node_says_where_to_run_it(run, lossy):
    status, _, err = run("node readmit n3", node_of(lossy, 3))
    advice = "run totemctl node readmit on a node that imposed the quarantine"
    cause = "n3 is quarantined by n1, n2"
    assert (status, err) == (1, f"totemctl: cannot run this command on a quarantined node ({cause}): {advice}\n")
