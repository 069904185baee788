"""Faults in the files of a hand-configured cluster, and a mount that was started by hand, seen from two nodes."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from totemd.cli import ctl
from totemd_lab.configuration import RingSettings
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


@pytest.fixture
def expect(capsys):
    def wait_for(lab, check, result, words=""):
        def seen(node):
            ctl.main(["--socket", str(node.socket), "health", "--json"])
            return [each for each in json.loads(capsys.readouterr().out)["checks"] if each["id"] == check]

        def matches(node):
            return any(each["result"] == result and words in each["evidence"] for each in seen(node))

        for node in lab.nodes:
            assert wait_until(lambda node=node: matches(node), 30, 0.5), seen(node)

    return wait_for


@pytest.mark.parametrize("transport", ["udpu", "knet"])
def test_files_that_would_fail_the_next_start(make_loopback, tmp_path, expect, transport):
    key = tmp_path / "key"
    key.touch(0o600)
    key.write_bytes(os.urandom(128))
    lab = make_loopback(2, RingSettings(transport, totem={"secauth": "on", "keyfile": str(key)}))
    lab.start()
    lab.wait_formed()
    config = lab.nodes[1].config
    edited = config.read_bytes().replace(b"totem {", b"totem {\n    token_retransmits_before_loss_const: 7", 1)
    for file, content, words in [
        (config, config.read_bytes() + b"totem {\n", "node 2 would not start again"),
        (config, b"", "node 2 would not start again"),
        (config, None, "node 2 would not start again"),
        (config, edited, "on node 2 differs from what the daemon runs with"),
        (key, os.urandom(128), "no longer holds the key"),
        (key, None, "no key file"),
    ]:
        expect(lab, "restart", "passed")
        file.rename(tmp_path / "saved")
        if content is not None:
            file.write_bytes(content)
        expect(lab, "restart", "failed", words)
        (tmp_path / "saved").rename(file)
    config.write_bytes(edited)
    lab.nodes[1].ctl("reload")
    expect(lab, "restart", "passed")


@pytest.mark.root
@pytest.mark.skipif(not Path("/dev/fuse").exists(), reason="needs FUSE")
def test_a_hung_mount_is_reported_and_blocks_nothing(make_loopback, tmp_path, monkeypatch, expect):
    lab = make_loopback(2)
    lab.start()
    lab.wait_formed()
    local, other = lab.start_stores()
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(local.socket))
    argv = [sys.executable, "-m", "totemd.cli.files_daemon", "mount", f"--socket={other.socket}", tmp_path / "shared"]
    with subprocess.Popen(["unshare", "--mount", *argv]) as mount:
        try:
            expect(lab, "files_mount", "passed")
            server = int(Path(f"/proc/{mount.pid}/task/{mount.pid}/children").read_text())
            os.kill(server, signal.SIGSTOP)
            expect(lab, "files_mount", "failed", "on node 2 does not answer")
            # The main thread, one probe that hangs, the reclaim of removed files, and the search for directory locks.
            assert len(os.listdir(f"/proc/{mount.pid}/task")) == 4
            os.kill(server, signal.SIGCONT)
            expect(lab, "files_mount", "passed")
            os.kill(server, signal.SIGSTOP)
            expect(lab, "files_mount", "failed")
        finally:
            mount.terminate()
            assert mount.wait(30) == 0
    expect(lab, "files_mount", "not_applicable")
