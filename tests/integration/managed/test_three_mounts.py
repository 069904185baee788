"""Writes to one node's mount are visible in the others at every stage of a node's failure and return."""

import itertools
import os
import signal
import subprocess
import time
from contextlib import ExitStack, suppress

import pytest

from totemd.client import TotemdClientError, blocking, open_files
from totemd.files.mount.calls import CONFIRMED_MAX_S
from totemd_lab import faults
from totemd_lab.configuration import RingSettings
from totemd_lab.requirements import require_mounts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.gate, pytest.mark.forked]

WAIT_S = 30.0


class Files:
    """A node's mount."""

    def __init__(self, node):
        self.node = node
        self.directory = node.directory / "shared"
        self.mount = None

    def start_mount(self):
        # Outside the node's mount namespace, so that the test can see it.
        words = ["mount", str(self.directory), f"--socket={self.node.store_socket}"]
        self.mount = subprocess.Popen([self.node.python, "-m", "totemd.cli.files_daemon", *words])
        assert wait_until(self.directory.is_mount, WAIT_S)

    def takes_part(self):
        with suppress(TotemdClientError), open_files(self.node.store_socket) as files:
            files.barrier(timeout_s=2)
            return True
        return False

    def close(self):
        if self.mount:
            self.mount.terminate()
            self.mount.wait(WAIT_S)


def test_a_write_on_one_mount_is_visible_on_the_others(make_lab):
    require_mounts()
    lab = make_lab("TTT", RingSettings())
    lab.start()
    lab.wait_formed()
    everyone = first, second, third = [Files(node) for node in lab.nodes]
    numbers = itertools.count()

    def exchange(*those):
        assert wait_until(lambda: all(one.takes_part() for one in those), WAIT_S)
        for writer in those:
            text = str(next(numbers))
            (writer.directory / "file").write_text(text)
            assert [(one.directory / "file").read_text() for one in those] == [text] * len(those)
        return text

    with ExitStack() as opened:
        for one in everyone:
            opened.callback(one.close)
            one.node.start_store()
        for one in everyone:
            assert wait_until(one.takes_part, WAIT_S)
            one.start_mount()
        exchange(*everyone)

        # A cable is pulled: for a failure timeout the node still believes that it has quorum.
        opened_before = os.open(third.directory / "log", os.O_WRONLY | os.O_CREAT)
        os.write(opened_before, b"written before")
        with faults.unplugged(lab, third.node):
            time.sleep(CONFIRMED_MAX_S)
            shell = subprocess.run(
                ["sh", "-c", "echo lost > file"], cwd=third.directory, capture_output=True, text=True
            )
            assert (shell.returncode != 0, "Read-only file system" in shell.stderr) == (True, True)
            with pytest.raises(OSError, match="Read-only"):
                os.close(opened_before)
            (saved,) = (third.node.directory / "files" / "rescued").iterdir()
            assert saved.read_bytes() == b"written before"
        lab.wait_formed()
        exchange(*everyone)
        with blocking.connect(first.node.socket) as client:
            assert wait_until(lambda: any(str(saved) in event.text for event in client.history()), WAIT_S)

        third.node.store.signal(signal.SIGSTOP)
        exchange(first, second)
        third.node.store.signal(signal.SIGCONT)
        assert wait_until(third.takes_part, WAIT_S)
        known = exchange(first, second)
        assert wait_until(lambda: (third.directory / "file").read_text() == known, WAIT_S)

        third.node.kill()
        exchange(first, second)
        # Without its daemon, the mount serves the last known data and rejects writes.
        assert (third.directory / "file").read_text() == known
        with pytest.raises(OSError, match="Read-only"):
            (third.directory / "file").write_text("lost")

        third.node.store.close()
        exchange(first, second)
        lab.start([third.node])
        exchange(first, second)
        lab.wait_formed()
        known = exchange(first, second)
        third.node.start_store()
        assert wait_until(third.takes_part, WAIT_S)
        assert (third.directory / "file").read_text() == known
        exchange(*everyone)
