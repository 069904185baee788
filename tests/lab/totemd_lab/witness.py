"""A real witness server on loopback, without root.

with ManagedCluster(directory, 2) as cluster, Witness(directory) as witness:
    cluster.start()
    witness.enrol(*(node.socket for node in cluster.nodes))
"""

import json
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any, Self

from totemd.client import blocking
from totemd.errors import TotemdError
from totemd.witness.control import ask_server
from totemd_lab import fork_server
from totemd_lab.machines import COMMAND_TIMEOUT_S, wait_until
from totemd_lab.network.reservations import reserve_network, reserve_port
from totemd_lab.places import PYTHON


class Witness:
    """A witness with its own loopback address. As a context manager, it is started on entry and killed on exit."""

    def __init__(self, directory: Path, name: str = "witness", python: str = PYTHON) -> None:
        self.address, self.port = f"{reserve_network()}.1", reserve_port()
        self.state, self.log = directory / name, directory / f"{name}.log"
        self.python = python
        self.process: subprocess.Popen[bytes] | None = None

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
        print(f"--- witness\n{self.logged()[-4000:]}")

    def start(self) -> None:
        """Start the server with its existing state, and wait until it answers."""
        command = self._command("serve", "--listen", self.address, "--port", str(self.port))
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(self.status, 30, "the witness answers")

    def stop(self) -> int:
        """Send SIGTERM and return the exit status."""
        assert self.process is not None
        self.process.terminate()
        return self.process.wait(COMMAND_TIMEOUT_S)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to end."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def pause(self, paused: bool = True) -> None:
        """Stop or continue the process. To the nodes, a paused witness looks like one that is cut off."""
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP if paused else signal.SIGCONT)

    def enrol(self, *sockets: Path) -> str:
        """Join the cluster of the daemons at `sockets`, wait until each reports "ready", and return the witness id."""
        with blocking.connect(sockets[0]) as client:
            ticket = client.cluster_invite_witness(600)["ticket"]
        witness_id: str = json.loads(self.ctl("join", "--json", text=ticket))["id"]
        wait_for_state("ready", *sockets)
        return witness_id

    def ctl(self, *words: str, status: int = 0, text: str = "") -> str:
        """Run `totemctl witness WORDS` with `text` as input, check the exit status, and return all output."""
        done = fork_server.run(self._command(*words), timeout_s=2 * COMMAND_TIMEOUT_S, text_in=text)
        output = done.stdout + done.stderr
        assert done.returncode == status, output
        assert "Traceback" not in output, output
        return output

    def status(self) -> Any:
        """Return the result of `totemctl witness status --json`, or None if the server does not answer."""
        with suppress(TotemdError):
            return ask_server(self.state, "status")
        return None

    def logged(self) -> str:
        return self.log.read_text(errors="replace")

    def _command(self, *words: str) -> list[str]:
        return [self.python, "-m", "totemd.cli.ctl", "witness", *words, "--state-dir", str(self.state)]


def witness_state(socket: Path) -> str | None:
    """Return the witness state that a daemon reports, or None if it has no witness or does not answer."""
    with suppress(TotemdError), blocking.connect(socket) as client:
        witness = client.status().witness
        return None if witness is None else witness.state
    return None


def wait_for_state(state: str, *sockets: Path) -> None:
    """Wait until all these daemons report the witness state `state`."""
    wait_until(lambda: all(witness_state(socket) == state for socket in sockets), 30, f"witness state {state}")
