"""A host on loopback: a directory with a node's files, and the daemon, store and commands that use them."""

import json
import os
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from totemd.client import blocking
from totemd.testing.processes import daemon_arguments
from totemd_lab import fork_server, native
from totemd_lab.cluster import Node, View
from totemd_lab.loopback.programs import STOP_TIMEOUT_S, Program, Store
from totemd_lab.places import PYTHON, SLOWNESS, LabError, Machine
from totemd_lab.waiting import wait_for


class Detached:
    """A daemon that a shell command has started. It is not our child, so its exit status is unknown, and given as 0."""

    def __init__(self, pid: int, config: Path) -> None:
        self.pid = pid
        self._config = config

    def poll(self) -> int | None:
        # A zombie's command line is empty.
        with suppress(OSError):
            if bytes(self._config) in Path(f"/proc/{self.pid}/cmdline").read_bytes():
                return None
        return 0

    def wait(self, timeout: float | None = None) -> int:
        wait_for(f"process {self.pid} ends", lambda: self.poll() is not None, timeout or STOP_TIMEOUT_S)
        return 0

    def send_signal(self, sig: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, sig)


class LoopbackNode(Node):
    """A host, which need not be a member yet. The methods of `Node` act on its daemon, and not on its `store`."""

    def __init__(self, directory: Path, nodeid: int, address: str, python: str = PYTHON) -> None:
        self.nodeid, self.name, self.address, self.place = nodeid, directory.name, address, Machine()
        self.python = python
        """The interpreter whose environment provides totemctl, and the daemon from its next start on."""
        self.environment: dict[str, str] = {}
        """Further variables for the daemon."""
        self.directory = directory
        self.config = directory / "corosync.conf"
        self.state = directory / "state"
        self.key = directory / "authkey"
        self.has_own_keyfile = True
        """False: the daemon's key file is not `key`, but the one that the configuration names."""
        self.socket = directory / "run" / "totemd.sock"
        self.socket.parent.mkdir(parents=True, exist_ok=True)
        self.log = directory / "log"
        self.log.touch()
        self.daemon = Program(self.name, self._arguments(), self.log)
        self.store = Store(self.socket, directory, python)
        self._log_mark = 0

    def __repr__(self) -> str:
        return f"<{self.name}>"

    def _arguments(self) -> list[str]:
        keyfile = ["--keyfile", self.key] if self.has_own_keyfile else []
        return [*map(str, (*daemon_arguments(self.name, self.config, self.directory), *keyfile))]

    def start(self, crash_at: str = "") -> None:
        """Start the daemon. `crash_at` names the step of crashing_daemon.py at which it crashes."""
        if self.running():
            raise LabError(f"{self.name} runs already")
        self._log_mark = self.log.stat().st_size
        if crash_at:
            # The crash points patch methods, which a compiled build does not allow.
            self.daemon = Program(self.name, ["crashing_daemon", *self._arguments()[1:]], self.log, sys.executable)
            self.daemon.environment = {"CRASH_AT": crash_at, "PYTHONPATH": str(Path(__file__).parents[2])}
        else:
            self.daemon = Program(self.name, self._arguments(), self.log, self.python)
        self.daemon.environment |= self.environment
        self.daemon.start()

    def stop(self) -> int | None:
        """Shut the daemon down cleanly, and return its exit status."""
        self.daemon.stop()
        return self.daemon.exit_status

    def kill(self) -> None:
        self.daemon.kill()

    def pause(self) -> None:
        self.daemon.pause()

    def resume(self) -> None:
        self.daemon.resume()

    def running(self) -> bool:
        return self.daemon.running

    @property
    def pid(self) -> int:
        return self.daemon.pid

    def wait_end(self, timeout_s: float) -> int | None:
        """Wait until the daemon ends by itself, and return its exit status."""
        wait_for(f"{self.name} ends", lambda: not self.running(), timeout_s)
        return self.daemon.exit_status

    def log_text(self, whole: bool = False) -> str:
        return self.log.read_bytes()[0 if whole else self._log_mark :].decode(errors="replace")

    def logged(self, words: str) -> bool:
        """Whether the daemon has ever logged `words`."""
        return words in self.log_text(whole=True)

    def client(self) -> blocking.BlockingClient:
        return blocking.connect(self.socket)

    def status(self) -> Any:
        """Return the daemon's status, or None if it does not answer."""
        return native.status(self.socket, timeout_s=5)

    def view(self) -> View | None:
        return View.of(self.status())

    def members(self) -> list[dict[str, Any]]:
        """Return the ring members, without the constantly changing reachability measurements."""
        return [{**member, "hearing": None} for member in self.status()["members"]]

    def is_settled(self, members: int) -> bool:
        """Whether the node is quorate in a ring of `members` nodes, all of which vote."""
        found = self.status()
        return bool(
            found
            and found["quorate"]
            and len(found["members"]) == members
            # The file is written after the change has come into force.
            and f"config_version: {found['configuration']['version']}\n" in self.config.read_text()
            and found["votes"]["expected"] == found["votes"]["total"] == members
        )

    def command(self, *words: str) -> list[str]:
        """Return the argv of `totemctl WORDS` for this host."""
        return [self.python, "-m", "totemd.cli.ctl", "--socket", str(self.socket), *words]

    def _totemctl(self, words: Sequence[str], text_in: str, timeout_s: float) -> CompletedProcess[str]:
        return fork_server.run(self.command(*words), timeout_s=timeout_s * SLOWNESS, text_in=text_in)

    def run(self, *words: str, status: int | None = 0, text: str = "") -> str:
        """Run `totemctl cluster WORDS`, assert the exit status, and return stdout and stderr."""
        return self._output(("cluster", *words), status, text)

    def run_node(self, *words: str, status: int | None = 0) -> str:
        """Like `run`, for `totemctl node WORDS`."""
        return self._output(("node", *words), status, "")

    def _output(self, words: Sequence[str], status: int | None, text: str) -> str:
        done = self.ctl(*words, check=status, text_in=text)
        assert "Traceback" not in done.stdout + done.stderr, done
        return done.stdout + done.stderr

    def ask(self, *words: str) -> Any:
        """Run `totemctl cluster WORDS`, which must print JSON and nothing else, and return that."""
        return json.loads(self.run(*words, "--json"))

    def ask_node(self, *words: str) -> Any:
        """Like `ask`, for `totemctl node WORDS`."""
        return json.loads(self.run_node(*words, "--json"))

    @property
    def files(self) -> list[str]:
        """The options that name this host's files."""
        return ["--config", str(self.config), "--state-dir", str(self.state), "--keyfile", str(self.key)]

    @property
    def start_command(self) -> str:
        """A shell command that starts the daemon, as for `join --start`. Call `adopt` afterwards."""
        log, pid = shlex.quote(str(self.log)), shlex.quote(str(self.directory / "pid"))
        return f"{shlex.join([self.python, '-m', *self._arguments()])} >>{log} 2>&1 & echo $! >{pid}"

    def adopt(self) -> None:
        """Take charge of the daemon that `start_command` has started, if any."""
        with suppress(FileNotFoundError, ValueError):
            if not self.running():
                self.daemon.adopt(Detached(int((self.directory / "pid").read_text()), self.config))

    def join_words(self, ticket: str, *more: str) -> list[str]:
        """Return the arguments of a `join` that also starts this host's daemon."""
        words = ["join", ticket, "--node-name", self.name, "--address", self.address, *self.files]
        return [*words, "--start", self.start_command, "--timeout", "40", *more]

    def join(self, ticket: str, *more: str, status: int = 0) -> str:
        """Join the cluster, letting the command start the daemon."""
        try:
            output = self.run(*self.join_words(ticket, *more), status=status)
        finally:
            self.adopt()
        self.nodeid = (self.status() or {}).get("nodeid", self.nodeid)
        return output
