"""Hosts of a managed cluster on loopback, without root. Each runs totemd and totemctl in its directory."""

import json
import os
import random
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

from totemd_lab import fork_server, native, waiting
from totemd_lab.network.reservations import reserve_port
from totemd_lab.places import PYTHON, SLOWNESS

STOP_TIMEOUT_S = 10.0
COMMAND_TIMEOUT_S = 60.0 * SLOWNESS


class Machine:
    """One simulated host: its files and its daemon."""

    def __init__(self, directory: Path, name: str, number: int, python: str = PYTHON) -> None:
        """The host's address is 127.0.0.`number`. It runs the totemd that is installed for `python`."""
        self.name = name
        self.python = python
        self.address = f"127.0.0.{number}"
        self.directory = directory / name
        self.config = self.directory / "corosync.conf"
        self.state = self.directory / "state"
        self.key = self.directory / "authkey"
        self.socket = self.directory / "run" / "totemd.sock"
        self.log = self.directory / "log"
        self.daemon: fork_server.Running | None = None
        (self.directory / "run").mkdir(parents=True)

    @property
    def files(self) -> list[str]:
        """The options that name this machine's files."""
        return ["--config", str(self.config), "--state-dir", str(self.state), "--keyfile", str(self.key)]

    @property
    def daemon_command(self) -> list[str]:
        command = [self.python, "-m", "totemd.cli.daemon", "-c", str(self.config), "--state-dir", str(self.state)]
        return [*command, "--keyfile", str(self.key), "--run-dir", str(self.socket.parent), "--node", self.name]

    @property
    def start_command(self) -> str:
        """The command for `join --start`. It writes the daemon's process id to a file."""
        log, pid = shlex.quote(str(self.log)), shlex.quote(str(self.directory / "pid"))
        return f"{shlex.join(self.daemon_command)} >>{log} 2>&1 & echo $! >{pid}"

    def start(self) -> None:
        """Start the daemon."""
        self.daemon = fork_server.start(self.daemon_command, self.log)

    def command(self, *words: str) -> list[str]:
        """Return the argv of `totemctl cluster WORDS` for this host."""
        return [self.python, "-m", "totemd.cli.ctl", "--socket", str(self.socket), "cluster", *words]

    def run(self, *words: str, status: int | None = 0, text: str | None = None) -> str:
        """Run `totemctl cluster WORDS`, assert the exit status, and return stdout and stderr."""
        done = fork_server.run(self.command(*words), timeout_s=COMMAND_TIMEOUT_S, text_in=text or "")
        output = done.stdout + done.stderr
        assert status is None or done.returncode == status, f"{words}: {done.returncode}: {output}\n{self.log_tail()}"
        assert "Traceback" not in output, output
        return output

    def ask(self, *words: str) -> Any:
        """Run `totemctl cluster WORDS` and return its JSON output."""
        return json.loads(self.run(*words, "--json"))

    def ctl(self, *words: str) -> Any:
        """Run `totemctl WORDS` and return its JSON output, or None if there is none."""
        command = [self.python, "-m", "totemd.cli.ctl", "--socket", str(self.socket), *words, "--json"]
        done = fork_server.run(command, timeout_s=COMMAND_TIMEOUT_S)
        return json.loads(done.stdout) if done.stdout else None

    def join_words(self, ticket: str, *more: str) -> list[str]:
        """Return the arguments of a `join` that also starts this host's daemon."""
        words = ["join", ticket, "--node-name", self.name, "--address", self.address, *self.files]
        return [*words, "--start", self.start_command, "--timeout", "40", *more]

    def join(self, ticket: str, *more: str, status: int = 0) -> str:
        """Join the cluster, letting the command start the daemon."""
        try:
            return self.run(*self.join_words(ticket, *more), status=status)
        finally:
            self.adopt()

    def adopt(self) -> None:
        """Read the process id of the daemon that `join` started."""
        file = self.directory / "pid"
        if file.exists() and file.read_text().strip():
            self.pid = int(file.read_text())

    pid = 0
    """The process id of a daemon started by `join`."""

    @property
    def running(self) -> bool:
        if self.daemon is not None:
            return self.daemon.poll() is None
        return self.pid > 0 and Path(f"/proc/{self.pid}").exists() and self._is_daemon()

    def _is_daemon(self) -> bool:
        try:
            command = Path(f"/proc/{self.pid}/cmdline").read_bytes()
            state = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[0]
        except OSError:
            return False
        return str(self.config).encode() in command and state != "Z"

    def signal(self, number: int) -> None:
        """Send a signal to the daemon."""
        if self.running:
            os.kill(self.daemon.pid if self.daemon is not None else self.pid, number)

    def stop(self, number: int = 15) -> None:
        """Signal the daemon and wait for it to exit."""
        self.signal(number)
        wait_until(lambda: not self.running, STOP_TIMEOUT_S, f"{self.name} ends")
        if self.daemon is not None:
            self.daemon.wait()
        self.daemon, self.pid = None, 0
        (self.directory / "pid").unlink(missing_ok=True)

    def log_tail(self, lines: int = 40) -> str:
        """Return the last lines of the daemon's log."""
        text = self.log.read_text(errors="replace") if self.log.exists() else ""
        return "\n".join([f"--- {self.name}:", *text.splitlines()[-lines:]])

    def logged(self, words: str) -> bool:
        """Whether the daemon's log contains `words`."""
        return self.log.exists() and words in self.log.read_text(errors="replace")

    def status(self) -> Any:
        """Return the daemon's status, or None if it does not answer."""
        return native.ask(self.socket, "status", timeout_s=5)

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


class Machines:
    """A set of hosts. Closing it stops all their daemons."""

    def __init__(self, directory: Path, python: str = PYTHON) -> None:
        self.directory = directory
        self.python = python
        self.all: dict[str, Machine] = {}
        self.port = reserve_port()

    def add(self, name: str, number: int) -> Machine:
        machine = self.all[name] = Machine(self.directory, name, number, self.python)
        return machine

    def create(self, machine: Machine, *more: str, token_ms: int = 1000) -> None:
        """Create a cluster with `machine` as its first node, and start the daemon.

        The default `token_ms` detects failures quickly. In tests without failures, a longer one keeps the ring stable
        on a busy host.
        """
        group = f"239.255.{random.randrange(1, 255)}.{random.randrange(1, 255)}"
        options = ["--node-name", machine.name, "--address", machine.address, "--token-ms", str(token_ms)]
        options += ["--mcast-addr", group, "--mcast-port", str(self.port), *machine.files, *more]
        machine.run("create", "sea", *options)
        text = machine.config.read_text()
        # Edit the file before the first start, as an operator would.
        text = text.replace("totem {\n", f"totem {{\n    join_port: {self.port}\n    token_coefficient: 0\n", 1)
        text += "system {\n    sched_rr: no\n    qb_ipc: no\n}\n"
        machine.config.write_text(text)
        machine.start()
        wait_until(lambda: machine.is_settled(1), 15, f"{machine.name} is quorate\n{machine.log_tail()}")

    def close(self) -> None:
        for machine in self.all.values():
            machine.adopt()
            machine.signal(9)
        for machine in self.all.values():
            machine.stop(9)

    def log_tails(self) -> str:
        return "\n".join(machine.log_tail() for machine in self.all.values())


def settled(members: list[Machine], timeout_s: float = 20) -> None:
    """Wait until all members have the same configuration, vote in one ring, and none is joining or leaving."""

    def done() -> bool:
        texts = {machine.config.read_text() for machine in members}
        half_in = any(word in text for text in texts for word in ("joining_votes", "leaving"))
        return len(texts) == 1 and not half_in and all(machine.is_settled(len(members)) for machine in members)

    wait_until(done, timeout_s, "\n".join(machine.log_tail() for machine in members))


def ticket(machine: Machine, *more: str) -> str:
    text: str = machine.ask("invite", *more)["ticket"]
    return text


def cluster_of(machines: Machines, *names: str) -> list[Machine]:
    """Create a cluster of the named hosts, numbered from 1."""
    first, *others = [machines.add(name, number) for number, name in enumerate(names, 1)]
    machines.create(first)
    for machine in others:
        machine.join(ticket(first))
    settled([first, *others])
    return [first, *others]


def wait_until(condition: Callable[[], object], timeout_s: float, what: str) -> None:
    """AssertionError if `condition` does not come true in time."""
    assert waiting.wait_until(lambda: bool(condition()), timeout_s), f"not within {timeout_s * SLOWNESS:.0f} s: {what}"
