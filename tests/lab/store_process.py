"""Runs a shared-file store process for each daemon."""

import sys
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from totemd.client import open_files
from totemd.client.errors import TotemdClientError
from totemd_lab import fork_server
from totemd_lab.waiting import wait_until


class StoreProcess:
    """`totemd-files serve` for the daemon at `daemon`; `directory` gets its database, its socket and its log."""

    def __init__(self, daemon: Path, directory: Path, python: str = sys.executable) -> None:
        self.python = python
        directory.mkdir(exist_ok=True)
        self.socket = directory / "run" / "files.sock"
        self._daemon = daemon
        self._directory = directory
        self.start()

    def start(self) -> None:
        places = ("--state-dir", self._directory / "state", "--run-dir", self.socket.parent)
        command = [self.python, "-m", "totemd.cli.files_daemon", "serve", "--socket", self._daemon, *places]
        self.process = fork_server.start(list(map(str, command)), self._directory / "log")

    def close(self) -> None:
        """Terminate the store and wait for it to exit."""
        self.process.terminate()
        self.process.wait()

    def status(self) -> dict[str, Any]:
        """Return its reply to `files_status`."""
        with open_files(self.socket) as files:
            return files.status()

    def is_writable(self) -> bool:
        """Whether the store accepts writes."""
        try:
            return bool(self.status()["writable"])
        except TotemdClientError:
            return False


@contextmanager
def stores(daemons: Iterable[Path], directory: Path) -> Iterator[list[StoreProcess]]:
    """Start a store for each daemon socket; yield the stores once all are writable."""
    with ExitStack() as opened:
        found = []
        for number, daemon in enumerate(daemons, 1):
            found.append(StoreProcess(daemon, directory / f"f{number}"))
            opened.callback(found[-1].close)
        assert wait_until(lambda: all(store.is_writable() for store in found), 60)
        yield found
