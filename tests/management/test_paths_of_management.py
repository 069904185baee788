"""Paths in the cluster configuration: no change can make a node overwrite or modify an unrelated file."""

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from managed_nodes import ManagedCluster, ManagedNode, wait
from totemd.seal.keys import KeyRing

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

EXIT_ERROR = 1


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[ManagedCluster]:
    with ManagedCluster(tmp_path, 2) as cluster:
        cluster.start()
        yield cluster


def apply(node: ManagedNode, text: str, file: Path, check: int = 0) -> str:
    """Apply a configuration and return the command's output."""
    file.write_text(text)
    ended = node.ctl("cluster", "config", "apply", str(file), check=check)
    return ended.stdout + ended.stderr


def test_every_node_rejects_a_log_file_outside_var_log(pair: ManagedCluster, tmp_path: Path) -> None:
    node = pair.nodes[0]
    cron = tmp_path / "cron.d"
    cron.mkdir()
    here = "to_stderr: yes\n    to_logfile: yes\n    logfile: "
    text = node.text().replace("to_stderr: yes", f"{here}{cron}/job")
    told = apply(node, text, tmp_path / "new", EXIT_ERROR)
    assert f"{cron}/job is not below /var/log" in told
    # A change aborts at the first rejection; validation waits for every node's reply.
    checked = node.ctl("cluster", "config", "validate", str(tmp_path / "new"), check=EXIT_ERROR)
    for name in ("hake", "ling"):
        assert f"{name}: logging.logfile: {cron}/job is not below /var/log" in checked.stdout + checked.stderr
    told = apply(node, node.text() + "\nsystem {\n    state_dir: /etc\n}\n", tmp_path / "new", EXIT_ERROR)
    assert "system.state_dir" in told
    assert os.listdir(cron) == []
    assert node.text() == pair.cluster_text


def test_a_new_key_file_must_be_valid_and_overwrites_nothing(tmp_path: Path) -> None:
    with ManagedCluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        node.has_own_keyfile = False
        text = cluster.cluster_text.replace("    version: 2\n", f"    version: 2\n    keyfile: {node.keyfile}\n", 1)
        node.config.write_text(text)
        cluster.start()
        other = tmp_path / "other"
        moved = text.replace(str(node.keyfile), str(other))
        assert f"there is no key file {other}" in apply(node, moved, tmp_path / "new", EXIT_ERROR)
        other.write_bytes(b"precious, and longer than thirty-two bytes\n")
        assert "does not contain this cluster's key" in apply(node, moved, tmp_path / "new", EXIT_ERROR)
        assert other.read_bytes().startswith(b"precious")
        shutil.copy(node.keyfile, other)
        apply(node, moved, tmp_path / "new")
        cluster.wait_version(4)
        before = KeyRing.parse(other.read_bytes()).sending
        node.ctl("cluster", "rotate-key")
        wait(lambda: KeyRing.parse(other.read_bytes()).sending != before, "the new key under the new name")
        # An unrelated file that replaces the key file must not be overwritten.
        node.stop()
        other.write_bytes(b"precious, and longer than thirty-two bytes\n")
        node.start()
        wait(lambda: "was not overwritten" in node.logged(), "the reason")
        assert node.process is not None
        assert node.process.wait(10) == EXIT_ERROR
        assert other.read_bytes().startswith(b"precious")
        other.unlink()
        cluster.start()
        assert KeyRing.parse(other.read_bytes()).sending != before
