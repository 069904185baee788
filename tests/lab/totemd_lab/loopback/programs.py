"""Daemons, file stores and witnesses of any release."""

import json
import os
import subprocess
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import IO, Any, Self

from totemd.client import TotemdClientError, blocking, open_files
from totemd.errors import TotemdError
from totemd.testing.processes import Process, Running, store_arguments, witness_arguments
from totemd.witness.control import ask_server
from totemd_lab import fork_server
from totemd_lab.network.reservations import reserve_network, reserve_port
from totemd_lab.places import BOUND_TO_US, PYTHON, SLOWNESS
from totemd_lab.waiting import wait_for

STOP_TIMEOUT_S = 10.0


class Program(Process):
    """A process that uses the fork server where it can. `python` and `environment` apply from its next start."""

    may_fork = True

    def __init__(self, name: str, arguments: Sequence[str | Path], log: Path, python: str = PYTHON) -> None:
        super().__init__(name, arguments, log)
        self.python = python
        self.environment: dict[str, str] = {}

    def _launch(self, log: IO[bytes]) -> Running:
        command, environment = [self.python, "-m", *self._arguments], {**os.environ, **self.environment}
        with open(os.devnull) as nothing:
            may_fork = self.may_fork and "LD_PRELOAD" not in self.environment
            forked = fork_server.fork(command, (nothing, log, log), environment) if may_fork else None
            return forked or subprocess.Popen(
                [*BOUND_TO_US, *command], stdin=nothing, stdout=log, stderr=log, env=environment
            )

    def adopt(self, process: Running) -> None:
        """Take charge of a process that something else has started."""
        self._process = process

    def stop(self) -> None:
        """Send SIGTERM. The process must exit in time."""
        self.terminate()
        wait_for(f"{self.name} ends", lambda: not self.running, STOP_TIMEOUT_S)

    def stop_cleanly(self) -> None:
        """Stop the process, which must exit with status 0."""
        self.stop()
        assert self.exit_status == 0, self.log_tail()


class Store(Program):
    """The file store for the daemon at `daemon`, with its database, socket and log in `directory`."""

    def __init__(self, daemon: Path, directory: Path, python: str = PYTHON) -> None:
        arguments = store_arguments(daemon, directory)
        super().__init__(f"the store of {directory.name}", arguments, directory / "files.log", python)
        self.state = directory / "state-files"
        self.socket = directory / "run-files" / "files.sock"

    def status(self) -> dict[str, Any]:
        with open_files(self.socket) as files:
            return files.status()

    def is_writable(self) -> bool:
        with suppress(TotemdClientError):
            return bool(self.status()["writable"])
        return False


def wait_writable(replicas: Sequence[Store], timeout_s: float = 30) -> None:
    logs = [str(store.log) for store in replicas]
    wait_for(f"the files are writable: see {logs}", lambda: all(store.is_writable() for store in replicas), timeout_s)


@contextmanager
def stores(daemons: Iterable[Path], directory: Path) -> Iterator[list[Store]]:
    """Run a store for each daemon that is not a `LoopbackNode`. Yield the stores once all are writable."""
    found = [Store(daemon, directory / f"f{number}") for number, daemon in enumerate(daemons, 1)]
    with ExitStack() as opened:
        for store in found:
            store.log.parent.mkdir()
            store.start()
            opened.callback(store.stop)
        wait_writable(found, 60)
        yield found


class Witness(Program):
    """A witness with its own loopback address. As a context manager, it is started on entry and killed on exit."""

    # A test measures the server's memory.
    may_fork = False

    def __init__(
        self, directory: Path, python: str = PYTHON, *, address: str | None = None, port: int | None = None
    ) -> None:
        self.address = address or f"{reserve_network()}.1"
        self.port = port or reserve_port()
        self.state = directory / "witness"
        arguments = witness_arguments(self.state, "serve", "--listen", self.address, "--port", str(self.port))
        super().__init__("the witness", arguments, directory / "witness.log", python)

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        # pytest shows this only if the test fails.
        print(self.log_tail())

    def start(self) -> None:
        """Start the server with its existing state, and wait until it answers."""
        super().start()
        wait_for("the witness answers", self.status, 30)

    def enrol(self, *sockets: Path) -> str:
        """Join the cluster of the daemons at `sockets`, wait until each reports "ready", and return the witness id."""
        with blocking.connect(sockets[0]) as client:
            ticket = client.cluster_invite_witness(600)["ticket"]
        witness_id: str = json.loads(self.ctl("join", "--json", text=ticket))["id"]
        wait_for_state("ready", *sockets)
        return witness_id

    def ctl(self, *words: str, status: int = 0, text: str = "") -> str:
        """Run `totemctl witness WORDS` with `text` as input, check the exit status, and return all output."""
        command = [self.python, "-m", *map(str, witness_arguments(self.state, *words))]
        done = fork_server.run(command, timeout_s=120 * SLOWNESS, text_in=text)
        output = done.stdout + done.stderr
        assert done.returncode == status, output
        assert "Traceback" not in output, output
        return output

    def status(self) -> Any:
        """Return the result of `totemctl witness status --json`, or None if the server does not answer."""
        with suppress(TotemdError):
            return ask_server(self.state, "status")
        return None


def wait_for_state(state: str, *sockets: Path) -> None:
    """Wait until all these daemons report the witness state `state`."""

    def reports(socket: Path) -> bool:
        with blocking.connect(socket) as client:
            witness = client.status().witness
        return witness is not None and witness.state == state

    retry_until(f"witness state {state}", lambda: all(map(reports, sockets)), 30)


def retry_until(what: str, condition: Callable[[], object], timeout_s: float = 20.0) -> None:
    """Like `wait_for`, for a condition that raises while a daemon or store is down, or refuses."""

    def holds() -> object:
        with suppress(TotemdClientError, OSError):
            return condition()
        return False

    wait_for(what, holds, timeout_s)
