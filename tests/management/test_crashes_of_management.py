"""kill -9 at every step of node removal and key rotation: quorum holds, and a retry succeeds.

The node that handles the command and another node crash in turn at each step (see crashing_daemon.py). The full run
takes minutes, so only the first steps are tested unless TOTEMD_ALL_STEPS is set.
"""

import os
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from totemd.managed.editing.nodelist import ListedNode, add_node
from totemd.managed.identity import new_identity
from totemd.seal.keys import KeyRing
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, managed_cluster, retry_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

STEPS = (
    "check", "checked", "store state", "stored state", "store committed", "stored committed", "write", "keys", "written"
)  # fmt: skip
ALL_STEPS = bool(os.environ.get("TOTEMD_ALL_STEPS"))
CASES = [(step, who) for step in STEPS for who in (0, 2)]
SHORT = [("stored state", 2), ("stored committed", 0), ("keys", 2)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackCluster]:
    with managed_cluster(tmp_path_factory.mktemp("m"), token_ms=300) as made:
        yield made


def in_force(node: LoopbackNode) -> int:
    with node.client() as client:
        return client.config_show().version


def with_crash(cluster: LoopbackCluster, step: str, who: int, *command: str) -> None:
    """Run a command on the first node while node `who` crashes at `step`, then restart that node."""
    victim = cluster.nodes[who]
    others = [node for node in cluster.nodes if node is not victim]
    victim.kill()
    cluster.wait_quorate(others)
    victim.start(crash_at=step)
    cluster.wait_quorate()
    cluster.nodes[0].ctl(*command, check=None)
    retry_until(f"{victim.name} to die at the step {step!r}", lambda: not victim.running())
    cluster.wait_quorate(others)
    victim.start()
    cluster.wait_quorate()


def agreed(cluster: LoopbackCluster) -> None:
    """All nodes have the same active version, also on disk, and the same sending key."""
    retry_until("one version", lambda: len({in_force(node) for node in cluster.nodes}) == 1)
    cluster.wait_version(in_force(cluster.nodes[0]))
    retry_until("one key", lambda: len({sending(node) for node in cluster.nodes}) == 1)


def sending(node: LoopbackNode) -> bytes:
    return KeyRing.parse(node.key.read_bytes()).sending.ident


@pytest.mark.parametrize(("step", "who"), CASES if ALL_STEPS else SHORT)
def test_rotating_the_key(cluster: LoopbackCluster, step: str, who: int) -> None:
    before = sending(cluster.nodes[0])
    with_crash(cluster, step, who, "cluster", "rotate-key")
    agreed(cluster)
    if sending(cluster.nodes[0]) == before:
        cluster.nodes[0].ctl("cluster", "rotate-key")
        agreed(cluster)
    assert sending(cluster.nodes[0]) != before


@pytest.mark.parametrize(("step", "who"), CASES if ALL_STEPS else SHORT)
def test_removing_a_node(cluster: LoopbackCluster, tmp_path: Path, step: str, who: int) -> None:
    """Uses a non-voting node that never ran, so that every case has a node to remove."""
    first = cluster.nodes[0]
    number = 10 + CASES.index((step, who))
    identity = new_identity(os.urandom)
    address = first.address.rpartition(".")[0] + f".{number}"
    ghost = ListedNode(number, f"ghost{number}", address, identity.uuid, identity.public_key)
    file = tmp_path / "corosync.conf"
    file.write_text(add_node(first.config.read_text(), replace(ghost, votes=0)))
    first.ctl("cluster", "config", "apply", str(file))
    agreed(cluster)
    before = sending(first)
    with_crash(cluster, step, who, "node", "remove", ghost.name)
    agreed(cluster)
    if ghost.address in first.config.read_text():
        first.ctl("node", "remove", ghost.name)
        agreed(cluster)
    assert ghost.address not in first.config.read_text()
    assert identity.uuid.hex() in first.config.read_text(), "its tombstone"
    assert sending(first) != before, "the new key comes in the same change"
    with first.client() as client:
        assert client.status().votes.expected == 3
