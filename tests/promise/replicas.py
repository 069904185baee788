"""File stores whose version of totemd can change at each start."""

import signal
from collections.abc import Iterable
from pathlib import Path

from totemd.client import TotemdClientError, open_files
from totemd_lab.machines import wait_until
from totemd_lab.places import Machine, Process
from totemd_lab.released import Installed


class Replica:
    """`totemd-files serve` for the daemon at `daemon`, with its database, socket and log in `directory`."""

    def __init__(self, daemon: Path, directory: Path) -> None:
        self.state = directory / "files"
        self.socket = directory / "run-files" / "files.sock"
        self.log = directory / "files.log"
        self._daemon = daemon
        self._process: Process | None = None

    def start(self, installed: Installed) -> None:
        options = [f"--socket={self._daemon}", f"--state-dir={self.state}", f"--run-dir={self.socket.parent}"]
        self._process = Process(Machine(), [installed.program("totemd-files"), "serve", *options], self.log)

    def stop(self) -> None:
        """Stop the store cleanly."""
        assert self._process is not None
        self._process.signal(signal.SIGTERM)
        assert self._process.wait(10) == 0, self.log.read_text()
        self.kill()

    def kill(self) -> None:
        """Crash the store, if it runs."""
        if self._process is not None:
            self._process.close()

    def status(self):
        """The store's status; None while it does not answer."""
        try:
            with open_files(self.socket) as files:
                return files.status()
        except TotemdClientError:
            return None


def wait_writable(replicas: Iterable[Replica]) -> None:
    for replica in replicas:
        wait_until(lambda one=replica: (one.status() or {}).get("writable"), 30, f"writable: see {replica.log}")


def check_equal(replicas: list[Replica]) -> None:
    """Check that all replicas take part and are equal, in memory and on disk."""
    wait_writable(replicas)
    with open_files(replicas[0].socket) as files:
        wait_until(lambda: len(files.verify()) == len(replicas), 20, "all replicas take part")
        copies = files.verify()
    assert {(copy.digest, copy.problem, copy.mended) for copy in copies} == {(copies[0].digest, "", 0)}
    assert "Traceback" not in "".join(replica.log.read_text() for replica in replicas)
