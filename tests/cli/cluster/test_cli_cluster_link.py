"""`totemctl cluster link`, and addresses on several networks for `create`, without a cluster."""

import json

import pytest

from fake_daemon import NODES, FakeDaemon, FakeRefusal
from totemd.cli import ctl
from totemd.cli.cluster import create as cluster_create

pytestmark = pytest.mark.realtime


@pytest.fixture
def daemon(tmp_path):
    with FakeDaemon(tmp_path / "totemd.sock") as started:
        yield started


@pytest.fixture
def run(daemon):
    daemon.on("config_show", {})
    return lambda *words: ctl.main(["--socket", str(daemon.path), "cluster", "link", *words])


def with_links(node):
    """Add two links to a node's entry. The second link is down for n3."""
    up = node["name"] != "n3"
    more = {"reason": None if up else "the other end does not answer", "latency_ms": 0.25 if up else None}
    first = {"number": 0, "address": node["address"], "up": True, "reason": None, "latency_ms": 1.0, "mtu_bytes": None}
    second = {"number": 1, "address": f"198.51.100.{node['nodeid']}", "up": up, "mtu_bytes": None, **more}
    return node | {"links": [first, second]}


@pytest.mark.parametrize("words", [(), ("list",)])
def test_each_link_is_shown_with_its_reachable_nodes(run, daemon, capsys, words):
    daemon.on("nodes", {"nodes": [with_links(node) for node in NODES["nodes"]]})
    assert run(*words) == 0
    first, second = capsys.readouterr().out.split("Link 1\n")
    assert "  n1              192.0.2.1        this node\n" in first
    assert "  n2              198.51.100.2     up, 0.2 ms\n" in second
    assert "  n3              198.51.100.3     DOWN: the other end does not answer\n" in second
    assert run(*words, "--json") == 0
    links = json.loads(capsys.readouterr().out)["links"]
    assert [(link["number"], [node["up"] for node in link["nodes"]]) for link in links] == [
        (0, [True, True, True, True]),
        (1, [True, True, False, True]),
    ]


def test_single_link_status_comes_from_ring_membership(run, daemon, capsys):
    daemon.on("nodes", NODES)
    assert run() == 0
    shown = capsys.readouterr().out
    assert "  n2              192.0.2.2        up\n" in shown
    assert "  n4              192.0.2.4        DOWN: the node is not in the ring\n" in shown
    assert "Add one: totemctl cluster link add" in shown


def test_a_network_is_added(run, daemon, capsys):
    daemon.on("cluster_add_link", {"number": 1, "version": 7, "problems": []})
    assert run("add", "n1=198.51.100.1", "2=2001:db8::2") == 0
    asked = {"addresses": {"n1": "198.51.100.1", "2": "2001:db8::2"}, "force": False}
    assert ("cluster_add_link", asked) in daemon.seen
    assert "All members reach each other on the new link." in capsys.readouterr().out
    daemon.on("cluster_add_link", {"number": 1, "version": 7, "problems": ["n1 does not reach n2"]})
    assert run("add", "--force", "n1=198.51.100.1") == 0
    assert "The link was added despite these problems:\n  n1 does not reach n2\n" in capsys.readouterr().out


def test_a_network_that_was_added_is_not_shown_as_down(run, daemon, capsys):
    """The command waits for the first ping replies, so the link can also be removed again at once."""
    shown = [{"nodes": [with_links(node) for node in NODES["nodes"][:count]]} for count in (3, 3, 2)]
    daemon.on("cluster_add_link", {"number": 1, "version": 7, "problems": []})
    daemon.handlers["nodes"] = lambda connection, ident, arguments: shown.pop(0) if shown[1:] else shown[0]
    assert run("add", "n1=198.51.100.1") == run() == 0
    assert "DOWN" not in capsys.readouterr().out


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (("add",), "NODE=ADDRESS"),
        (("add", "n1"), '"n1" is not NODE=ADDRESS'),
        (("add", "n1="), "is not NODE=ADDRESS"),
        (("add", "n1=198.51.100.1", "n1=198.51.100.2"), "n1 is named twice"),
        (("remove", "8"), "invalid link number"),
        (("remove",), "NUMBER"),
    ],
)
def test_wrong_usage(run, daemon, capsys, words, told):
    assert run(*words) == 64
    assert told in capsys.readouterr().err
    assert daemon.seen == []


@pytest.mark.parametrize(("code", "status"), [("failed_operation", 1), ("no_resources", 2)])
def test_a_rejection_is_reported_with_its_exit_status(run, daemon, capsys, code, status):
    def refuse(*_):
        raise FakeRefusal(code, "link 0 cannot go")

    daemon.handlers["cluster_remove_link"] = refuse
    assert run("remove", "0", "--json") == status
    assert json.loads(capsys.readouterr().out) == {"error": "link 0 cannot go", "code": status}


@pytest.fixture
def create(tmp_path, monkeypatch):
    own = [("127.0.0.1", 8), ("192.0.2.1", 24), ("192.0.2.7", 24), ("198.51.100.1", 24)]
    monkeypatch.setattr(cluster_create, "machine_subnets", lambda: own)
    monkeypatch.setattr("totemd.host.addresses.machine_subnets", lambda: own)
    monkeypatch.setattr(cluster_create, "_other_sender", lambda *_: "")
    where = ["--config", f"{tmp_path}/c", "--state-dir", f"{tmp_path}/s", "--keyfile", f"{tmp_path}/k"]
    return lambda *words: ctl.main(["cluster", "create", "sea", "--node-name", "n1", *words, *where])


@pytest.mark.parametrize(
    "words", [("--link", "192.0.2.1", "--link", "198.51.100.1"), ("--link", "198.51.100.1", "--address", "192.0.2.1")]
)
def test_create_with_two_links(create, tmp_path, capsys, words):
    assert create(*words, "--dry-run") == 0
    shown = capsys.readouterr().out
    assert "ring0_addr: 192.0.2.1\n" in shown
    assert "ring1_addr: 198.51.100.1\n" in shown
    assert create(*words, "--json") == 0
    told = json.loads(capsys.readouterr().out)
    assert told["links"] == ["192.0.2.1", "198.51.100.1"]
    assert told["warnings"] == []
    assert (tmp_path / "c").read_text().count("ring") == 2


@pytest.mark.parametrize(
    ("addresses", "told"),
    [
        (["192.0.2.1", "192.0.2.1"], "192.0.2.1 is given twice"),
        (["192.0.2.1", "203.0.113.1"], "no interface has the address 203.0.113.1"),
        (["192.0.2.1"] * 9, "at most 8 links"),
        (["127.0.0.1", "::1"], "have different IP versions"),
    ],
)
def test_invalid_link_addresses_are_rejected(create, tmp_path, capsys, addresses, told):
    assert create(*(word for address in addresses for word in ("--link", address))) == 1
    assert told in capsys.readouterr().err
    assert not (tmp_path / "c").exists()


def test_two_addresses_in_one_subnet_are_pointed_out(create, capsys):
    assert create("--link", "192.0.2.1", "--link", "192.0.2.7") == 0
    said = capsys.readouterr().out
    assert "warning: 192.0.2.1 and 192.0.2.7 are in the same subnet, 192.0.2.0/24: if they share a network" in said
