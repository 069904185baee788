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
from totemd_lab.configuration import RingSettings
from totemd_lab.requirements import require_mounts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.gate, pytest.mark.forked]

WAIT_S = 30.0


class Files:
    """A node's store and mount."""

    def __init__(self, node):
        self.node = node
        self.directory = node.directory / "shared"
        self._home = node.directory / "files"
        self._socket = self._home / "files.sock"
        self.store = self.mount = None

    def _run(self, *words):
        return subprocess.Popen([self.node.python, "-m", "totemd.cli.files_daemon", *words])

    def start_store(self):
        home = self._home
        self.store = self._run("serve", f"--socket={self.node.socket}", f"--state-dir={home}", f"--run-dir={home}")

    def start_mount(self):
        self.mount = self._run("mount", str(self.directory), f"--socket={self._socket}")
        assert wait_until(self.directory.is_mount, WAIT_S)

    def takes_part(self):
        with suppress(TotemdClientError), open_files(self._socket) as files:
            files.barrier(timeout_s=2)
            return True
        return False

    def close(self):
        for process in filter(None, (self.mount, self.store)):
            process.send_signal(signal.SIGCONT)
            process.terminate()
            process.wait(WAIT_S)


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
            one.start_store()
        for one in everyone:
            assert wait_until(one.takes_part, WAIT_S)
            one.start_mount()
        exchange(*everyone)

        # A cable is pulled: for a failure timeout the node still believes that it has quorum.
        opened_before = os.open(third.directory / "log", os.O_WRONLY | os.O_CREAT)
        os.write(opened_before, b"written before")
        lab.plug(third.node, up=False)
        time.sleep(CONFIRMED_MAX_S)
        shell = subprocess.run(["sh", "-c", "echo lost > file"], cwd=third.directory, capture_output=True, text=True)
        assert (shell.returncode != 0, "Read-only file system" in shell.stderr) == (True, True)
        with pytest.raises(OSError, match="Read-only"):
            os.close(opened_before)
        (saved,) = (third.node.directory / "files" / "rescued").iterdir()
        assert saved.read_bytes() == b"written before"
        lab.plug(third.node, up=True)
        lab.wait_formed()
        exchange(*everyone)
        with blocking.connect(first.node.socket) as client:
            assert wait_until(lambda: any(str(saved) in event.text for event in client.history()), WAIT_S)

        os.kill(third.store.pid, signal.SIGSTOP)
        exchange(first, second)
        os.kill(third.store.pid, signal.SIGCONT)
        assert wait_until(third.takes_part, WAIT_S)
        known = exchange(first, second)
        assert wait_until(lambda: (third.directory / "file").read_text() == known, WAIT_S)

        third.node.kill()
        exchange(first, second)
        # Without its daemon, the mount serves the last known data and rejects writes.
        assert (third.directory / "file").read_text() == known
        with pytest.raises(OSError, match="Read-only"):
            (third.directory / "file").write_text("lost")

        third.store.kill()
        third.store.wait()
        exchange(first, second)
        lab.start([third.node])
        exchange(first, second)
        lab.wait_formed()
        known = exchange(first, second)
        third.start_store()
        assert wait_until(third.takes_part, WAIT_S)
        assert (third.directory / "file").read_text() == known
        exchange(*everyone)
