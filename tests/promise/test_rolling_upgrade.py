"""A hand-configured ring of the previous release is upgraded node by node, while clients use it."""

import re
from collections.abc import Iterator
from dataclasses import replace

import pytest
from by_hand import check_logs, ordered, ring_settings, wait_quorate
from recorded import Recorders, recorded
from traffic import traffic

from managed import check_equal, start_stores
from totemd_lab.clients import connect
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, Store, wait_writable
from totemd_lab.released import PRESENT, Installed
from totemd_lab.waiting import wait_until

pytestmark = [
    pytest.mark.parametrize("settings", ["open", "sealed", "knet"]),
    pytest.mark.slow,
    pytest.mark.realtime,
    pytest.mark.long,
    pytest.mark.forked,
]


@pytest.fixture
def lab(
    settings: str, previous_release: Installed, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[LoopbackCluster]:
    """Three released nodes, one ring, configured by hand."""
    directory = tmp_path_factory.mktemp("u")
    with LoopbackCluster(directory, previous_release.python) as lab:
        lab.configure_by_hand(3, ring_settings(settings, directory))
        lab.start()
        wait_quorate(lab, lab.nodes)
        yield lab


@pytest.fixture
def replicas(lab: LoopbackCluster) -> dict[LoopbackNode, Store]:
    """A file store on each node."""
    return dict(zip(lab.nodes, lab.start_stores(), strict=True))


def restart(
    lab: LoopbackCluster,
    recorders: Recorders,
    replicas: dict[LoopbackNode, Store],
    node: LoopbackNode,
    installed: Installed,
) -> None:
    """Restart a node with another version, on its own files, while the others carry traffic."""
    others = [other for other in lab.nodes if other is not node]
    stores = [replicas[other].socket for other in others]
    with traffic([other.socket for other in others], stores) as running:
        replicas[node].stop_cleanly()
        recorders.stop(node)
        wait_quorate(lab, others)
        running.wait_progress()
        node.python = installed.python
        lab.start([node])
        start_stores([replicas[node]], installed)
        wait_quorate(lab, lab.nodes)
        wait_writable(list(replicas.values()))
    for replica in replicas.values():
        running.check_stored(replica.socket)
    ordered(lab)
    recorders.wait_progress()


def tell(node: LoopbackNode, words: str) -> None:
    """Run a command with the totemctl of the node's own version."""
    node.ctl(*words.split())


def change_votes(lab: LoopbackCluster) -> None:
    """Check that runtime vote changes reach all nodes, whichever version receives the command."""
    for asked, words, known in (
        (lab.node(1), "node votes n2 2", (4, 4)),
        (lab.node(3), "node votes n2 1", (4, 3)),
        (lab.node(3), "expected 3", (3, 3)),
    ):
        tell(asked, words)
        in_vain = f"{words} on {asked}"
        assert wait_until(lambda known=known: {votes_of(node) for node in lab.nodes} == {known}, 10), in_vain  # type: ignore[misc]


def edit_and_reload(lab: LoopbackCluster, token_ms: int) -> None:
    """Edit the token timeout in all configuration files, and check that a reload applies it on every node."""
    for node in lab.nodes:
        lab.configure(node, replace(lab.settings, token_ms=token_ms))
    tell(lab.node(1), "reload")
    assert wait_until(lambda: {token_of(node) for node in lab.nodes} == {token_ms}, 10), lab.describe()


def votes_of(node: LoopbackNode) -> tuple[int, int]:
    """Return the node's expected and total votes."""
    with connect(node) as client:
        votes = client.status().votes
    return votes.expected, votes.total


def token_of(node: LoopbackNode) -> object:
    """Return the node's effective token timeout."""
    with connect(node) as client:
        return client.cmap_get("runtime.config.totem.token").value


def check_last_will(lab: LoopbackCluster, recorders: Recorders, crashing: LoopbackNode, witness: LoopbackNode) -> None:
    """A released node understands a present node's last will."""
    mark = len(witness.log_text())
    recorders.kill(crashing)
    notice = re.compile(rf"crashed: {crashing.nodeid}")
    assert wait_until(lambda: bool(notice.search(witness.log_text(), mark)), 10), lab.describe()
    lab.start([crashing])
    wait_quorate(lab, lab.nodes)
    ordered(lab)


def test_a_ring_is_upgraded_node_by_node_and_one_goes_back(
    lab: LoopbackCluster, replicas: dict[LoopbackNode, Store], previous_release: Installed
) -> None:
    ordered(lab)
    first, second, third = lab.nodes
    with recorded(lab) as recorders:
        for node in (first, second):
            restart(lab, recorders, replicas, node, PRESENT)
            change_votes(lab)
            edit_and_reload(lab, 1000 + node.nodeid)
        restart(lab, recorders, replicas, second, previous_release)
        # Unicasts go out in the nodelist's order. A later recipient may hear of the crash from an earlier one.
        check_last_will(lab, recorders, first, second)
        wait_writable(list(replicas.values()))
        for node in (second, third):
            restart(lab, recorders, replicas, node, PRESENT)
        change_votes(lab)
        edit_and_reload(lab, 1000 + third.nodeid)
    check_equal(list(replicas.values()))
    check_logs(lab)
