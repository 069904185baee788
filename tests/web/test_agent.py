"""`totemctl web login --act` runs its operations in its own process."""

import time

import pytest

from totemd.testing import Cluster
from totemd.web import agent


def run(command, nodeid=None):
    return agent.carry_out({"number": 1, "command": f"totemctl {command}", "nodeid": nodeid})["text"]


def test_a_slow_operation_is_abandoned(monkeypatch):
    monkeypatch.setattr(agent, "COMMAND_S", 0.01)
    monkeypatch.setattr(agent, "perform", lambda *_: time.sleep(5))
    assert "abandoned" in run("reload")


def test_the_agent_understands_a_server_of_the_previous_release(monkeypatch):
    monkeypatch.setattr(agent, "_run", lambda request, words: print(request["command"], words))
    assert run("kill NODE", 3) == "totemctl node kill NODE ['node', 'kill', '3']\n"


def test_an_unexpected_error_gets_a_reply(monkeypatch):
    monkeypatch.setattr(agent, "perform", lambda *_: __import__("totemd.gone"))
    assert "No module named" in run("reload")


@pytest.mark.slow
@pytest.mark.realtime
def test_every_operation_runs(monkeypatch, tmp_path):
    def use(node):
        for name, value in node.environment.items():
            monkeypatch.setenv(name, value)

    monkeypatch.chdir(tmp_path)
    with Cluster(3, managed=True, failure_timeout_s=5) as cluster:
        first, second, third = cluster.nodes
        use(first)
        assert "Exit status" not in run("node pause 15")
        assert "totemctl cluster join" in run("cluster invite")
        assert "Wrote totemd-report-1-" in run("report")
        assert "Confirmed" in run("cluster rotate-key")
        assert "is in effect" in run("reload")
        assert "Confirmed" in run("cluster config rollback")
        assert "node2 is in the ring" in run("doctor")
        assert "node2 is not quarantined" in run("node readmit NODE", 2)
        assert "node3" in run("node kill NODE", 3)
        third.stop()
        cluster.wait()
        assert "Removed node3" in run("node remove NODE", 3)
        use(second)
        assert "is leaving the cluster" in run("cluster leave")
        use(first)
        # The server's node id counts only where the request has NODE.
        assert "Exit status" not in run("node shutdown", 2)
