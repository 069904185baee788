"""The numbered rules of cluster management. protocol/, chapter "Proof", lists where each is tested.

This module covers those that need no scenario of their own: quorum arithmetic, the configuration of many nodes, and the
effect of a daemon's crash on its clients.
"""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from totemd.client.errors import ConnectionLost
from totemd.config import Configuration, load
from totemd.config.model import QuorumSettings
from totemd.errors import ConfigError
from totemd.managed.editing.nodelist import ListedNode, add_node, new_cluster, remove_node, set_votes
from totemd.managed.text import digest, with_version
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, managed_cluster, retry_until
from worlds.voting_cluster import VotingCluster

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

CLUSTER_ID = bytes(range(16))
EXIT_ERROR = 1


@settings(max_examples=150)
@given(st.data())
def test_r01_one_quorate_component_at_most(data: st.DataObject) -> None:
    """For any splits, crashes and restarts of up to seven nodes with zero to three votes each."""
    votes = data.draw(st.lists(st.integers(0, 3), min_size=1, max_size=7).filter(any), label="votes")
    cluster = VotingCluster(len(votes), votes=dict(enumerate(votes, 1)))
    for _ in range(data.draw(st.integers(1, 4), label="changes")):
        places = data.draw(st.lists(st.integers(-1, 3), min_size=len(votes), max_size=len(votes)), label="places")
        components = [
            [nodeid for nodeid, place in enumerate(places, 1) if place == component] for component in range(4)
        ]
        cluster.form(*filter(None, components))
        quorate = {cluster[nodeid].members for nodeid in cluster.quorate()}
        assert len(quorate) <= 1
        for members in {node.members for node in cluster.nodes.values()}:
            present = sum(votes[nodeid - 1] for nodeid in members)
            assert (members in quorate) == (present >= (sum(votes) + 2) // 2)


def test_r02_quorum_formula() -> None:
    """Quorum is max((E + 2) div 2, (T + 2) div 2): a majority of the expected or of the present votes."""
    # Subsets of these votes add up to every number up to 31.
    votes = {1: 1, 2: 2, 3: 4, 4: 8, 5: 16, 6: 1}
    for expected in range(1, 33):
        cluster = VotingCluster(len(votes), QuorumSettings(expected_votes=expected), votes)
        for present in {1, expected - 1, expected, expected + 1, (expected + 33) // 2, 32} & set(range(1, 33)):
            members = [nodeid for nodeid in votes if present == 32 or (nodeid < 6 and present & votes[nodeid])]
            _check_quorum(cluster, members, expected, present)
    _check_quorum(VotingCluster(32), list(range(1, 33)), 32, 32)


def _check_quorum(cluster: VotingCluster, members: list[int], expected: int, present: int) -> None:
    """Check the quorum of a ring of these nodes, all freshly started."""
    cluster.form()
    cluster.form(members)
    quorum = max((expected + 2) // 2, (present + 2) // 2)
    assert {cluster[nodeid].votes.get_info(nodeid).quorum for nodeid in members} == {quorum}
    assert cluster.quorate() == (members if present >= quorum else [])


def _node(nodeid: int) -> ListedNode:
    return ListedNode(nodeid, f"n{nodeid}", f"192.0.2.{nodeid}", bytes([nodeid]) * 16, bytes([nodeid]) * 32)


def _load(text: str, address: str) -> Configuration:
    return load(
        text,
        file="corosync.conf",
        resolve=lambda name, _: [name],
        local_addresses=[address],
        hostname="host",
        local_override=None,
        uidgid_files={},
        resolve_user=lambda name: 0,
        resolve_group=lambda name: 0,
    )


def test_r05_thirty_one_joins_raise_the_version_once_for_each_change() -> None:
    """Each join is two changes, and every node loads the same text under its own identity."""
    text = new_cluster(name="sea", cluster_id=CLUSTER_ID, node=_node(1))
    version = 1
    for nodeid in range(2, 33):
        before = digest(text)
        joining = replace(_node(nodeid), votes=0, joining_votes=1)
        version += 1
        text = with_version(add_node(text, joining), version)
        assert _load(text, "192.0.2.1").config_version == version
        version += 1
        text = with_version(set_votes(text, nodeid, 1), version)
        assert _load(text, "192.0.2.1").config_version == version
        assert digest(text) != before
    assert version == 63
    for nodeid in range(1, 33):
        seen = _load(text, f"192.0.2.{nodeid}")
        assert seen.local.nodeid == nodeid
        assert seen.quorum.expected_votes == 32
        assert [node.nodeid for node in seen.nodes] == list(range(1, 33))


def test_r08_the_id_of_a_removed_node_is_not_reused() -> None:
    text = add_node(new_cluster(name="sea", cluster_id=CLUSTER_ID, node=_node(1)), _node(2))
    removed = with_version(remove_node(text, 2, 2), 2)
    assert _load(removed, "192.0.2.1").removed[0].nodeid == 2
    with pytest.raises(ConfigError, match="2"):
        _load(add_node(removed, _node(2)), "192.0.2.1")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackCluster]:
    with managed_cluster(tmp_path_factory.mktemp("m"), token_ms=300) as made:
        yield made


def test_r03_all_members_show_the_same(cluster: LoopbackCluster) -> None:
    """Only the local identity differs. Views must be of one ring, which can change between queries on a busy host."""
    views: list[Any] = []

    def look() -> bool:
        views.clear()
        cluster.wait_quorate()
        first = _ring_of(cluster.nodes[0])
        views.extend(map(_view_of, cluster.nodes))
        return all(_ring_of(node) == first for node in cluster.nodes)

    retry_until("three looks at one ring", look)
    assert views[0] == views[1] == views[2]


def _ring_of(node: LoopbackNode) -> object:
    with node.client() as client:
        return client.status().ring


def _view_of(node: LoopbackNode) -> object:
    """Return the node's view without its own identity and its link quality to peers."""
    # The exit status differs without quorum.
    nodes, status = (node.json(*words, check=None) for words in (("cluster", "nodes", "--all"), ("status",)))
    for entry in nodes if isinstance(nodes, list) else nodes["nodes"]:
        entry.pop("local", None)
        entry.pop("hearing", None)
    votes = {key: status[key] for key in ("cluster_name", "ring", "quorate", "votes", "flags")}
    return nodes, votes, [{**member, "local": None, "hearing": None} for member in status["members"]]


def test_r11_a_client_that_lost_the_daemon_can_change_nothing(cluster: LoopbackCluster, tmp_path: Path) -> None:
    """Calls fail immediately: none assumes quorum, and none waits for the dead daemon."""
    node = cluster.nodes[0]
    file = tmp_path / "corosync.conf"
    file.write_text(node.config.read_text().replace("token: 300", "token: 310"))
    before = file.read_text()
    cluster.wait_quorate()
    with node.client() as client:
        assert client.status().quorate
        node.kill()
        # Neither the client nor totemctl reports a timeout.
        with pytest.raises(ConnectionLost, match="the daemon closed the connection"):
            client.status()
        told = node.ctl("cluster", "config", "apply", str(file), check=None)
        assert told.returncode == EXIT_ERROR, told.stdout + told.stderr
        assert "nothing is listening" in told.stderr
        assert "Traceback" not in told.stderr
    assert file.read_text() == before
    node.start()
    cluster.wait_quorate()
    assert "token: 310" not in node.config.read_text()
