"""Paths in the cluster configuration: no change can make a node overwrite or modify an unrelated file."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from totemd.seal.keys import KeyRing
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, managed_cluster, retry_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

EXIT_ERROR = 1


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[LoopbackCluster]:
    with managed_cluster(tmp_path, 2) as cluster:
        yield cluster


def apply(node: LoopbackNode, text: str, file: Path, check: int = 0) -> str:
    """Apply a configuration and return the command's output."""
    file.write_text(text)
    ended = node.ctl("cluster", "config", "apply", str(file), check=check)
    return ended.stdout + ended.stderr


def test_every_node_rejects_a_log_file_outside_var_log(pair: LoopbackCluster, tmp_path: Path) -> None:
    node = pair.nodes[0]
    before = node.config.read_text()
    cron = tmp_path / "cron.d"
    cron.mkdir()
    here = "to_stderr: yes\n    to_logfile: yes\n    logfile: "
    text = node.config.read_text().replace("to_stderr: yes", f"{here}{cron}/job")
    told = apply(node, text, tmp_path / "new", EXIT_ERROR)
    assert f"{cron}/job is not below /var/log" in told
    # A change aborts at the first rejection; validation waits for every node's reply.
    checked = node.ctl("cluster", "config", "validate", str(tmp_path / "new"), check=EXIT_ERROR)
    for name in ("hake", "ling"):
        assert f"{name}: logging.logfile: {cron}/job is not below /var/log" in checked.stdout + checked.stderr
    told = apply(node, node.config.read_text() + "\nsystem {\n    state_dir: /etc\n}\n", tmp_path / "new", EXIT_ERROR)
    assert "system.state_dir" in told
    assert os.listdir(cron) == []
    assert node.config.read_text() == before


def test_a_new_key_file_must_be_valid_and_overwrites_nothing(tmp_path: Path) -> None:
    with LoopbackCluster(tmp_path) as cluster:
        cluster.provision(1)
        (node,) = cluster.nodes
        node.has_own_keyfile = False
        text = node.config.read_text().replace("    version: 2\n", f"    version: 2\n    keyfile: {node.key}\n", 1)
        node.config.write_text(text)
        node.start()
        cluster.wait_quorate()
        other = tmp_path / "other"
        moved = text.replace(str(node.key), str(other))
        assert f"there is no key file {other}" in apply(node, moved, tmp_path / "new", EXIT_ERROR)
        other.write_bytes(b"precious, and longer than thirty-two bytes\n")
        assert "does not contain this cluster's key" in apply(node, moved, tmp_path / "new", EXIT_ERROR)
        assert other.read_bytes().startswith(b"precious")
        shutil.copy(node.key, other)
        apply(node, moved, tmp_path / "new")
        cluster.wait_version(4)
        before = KeyRing.parse(other.read_bytes()).sending
        node.ctl("cluster", "rotate-key")
        retry_until("the new key under the new name", lambda: KeyRing.parse(other.read_bytes()).sending != before)
        # An unrelated file that replaces the key file must not be overwritten.
        node.stop()
        other.write_bytes(b"precious, and longer than thirty-two bytes\n")
        node.start()
        retry_until("the reason", lambda: node.logged("was not overwritten"))
        assert node.wait_end(3) == EXIT_ERROR
        assert other.read_bytes().startswith(b"precious")
        other.unlink()
        node.start()
        cluster.wait_quorate()
        assert KeyRing.parse(other.read_bytes()).sending != before
