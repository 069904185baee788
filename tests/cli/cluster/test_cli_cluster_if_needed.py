"""`totemctl cluster create --if-needed` and `join --if-needed` on a host that has a node's files."""

import json
import re
import time

import pytest

from totemd.cli import ctl
from totemd.cli.cluster import join
from totemd.managed.join.ticket import Ticket

pytestmark = pytest.mark.realtime


@pytest.fixture(params=["create", "join"])
def repeat(request, tmp_path, capsys):
    """Create the cluster "sea". Return a function that runs the command there and checks that no file changes."""

    def run(*words):
        paths = [f"--{name}={tmp_path / name}" for name in ("socket", "config", "state-dir", "keyfile")]
        status = ctl.main(["--json", "cluster", *words, "--if-needed", *paths])
        return status, json.loads(capsys.readouterr().out)

    def files():
        return {path: path.stat().st_mtime_ns for path in tmp_path.rglob("*")}

    def repeat(cluster, *options):
        expired = Ticket((("127.0.0.1", 1),), bytes(32), bytes(32), cluster, expires=1)
        before = files()
        result = run(request.param, cluster if request.param == "create" else expired.to_text(), *options)
        assert files() == before
        return result

    assert run("create", "sea", "--address=127.0.0.1", "--node-name=hake", "--transport=udpu")[1]["changed"] is True
    return repeat


def test_a_node_of_the_cluster_is_left_alone(repeat):
    status, result = repeat("sea", "--address=127.0.0.1", "--node-name=hake")
    assert (status, result["changed"], result["nodeid"], result["warnings"]) == (0, False, 1, [])
    status, result = repeat("sea", "--address=127.0.0.2", "--node-name=ling")
    assert (status, result["name"], len(result["warnings"])) == (0, "hake", 2)


@pytest.mark.parametrize(
    ("pattern", "replacement", "message"),
    [
        ("name: sea", "name: lake", 'node of cluster "lake", not of "sea"'),
        ("cluster_id: .*", "", "cluster adopt"),
        ("uuid: .*", "uuid: " + "1" * 32, "was removed"),
        ("name: hake", "leaving: yes", "has left"),
        ("name: hake", "joining_votes: 1", "not finished joining"),
    ],
)
def test_a_host_that_is_not_in_the_cluster_is_an_error(repeat, tmp_path, pattern, replacement, message):
    config = tmp_path / "config"
    config.write_text(re.sub(pattern, replacement, config.read_text()))
    status, result = repeat("sea")
    assert status == 1
    assert message in result["error"]


@pytest.mark.parametrize("lost", ["keyfile", "state-dir/identity", "config"])
def test_a_missing_file_is_an_error(repeat, tmp_path, lost):
    (tmp_path / lost).unlink()
    assert repeat("sea")[0] == 1


@pytest.mark.parametrize(("options", "expected_s"), [([], 165), (["--timeout=120"], 120), (["--timeout=5"], 5)])
def test_a_shared_ticket_extends_only_the_default_timeout(tmp_path, monkeypatch, options, expected_s):
    deadlines = []

    def give_up(attempt, deadline):
        deadlines.append(deadline)
        raise join.JoinFailed("no reply")

    monkeypatch.setattr(join, "_join_in_time", give_up)
    ticket = Ticket((("127.0.0.1", 1),), bytes(32), bytes(32), "sea", expires=1, uses=4)
    paths = [f"--{name}={tmp_path / name}" for name in ("socket", "config", "state-dir", "keyfile")]
    began = time.monotonic()
    assert ctl.main(["cluster", "join", ticket.to_text(), "--no-start", "--node-name=ling", *paths, *options]) == 1
    assert began <= deadlines[0] - expected_s <= time.monotonic()
