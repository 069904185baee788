"""The processes and configuration of a cluster on loopback."""

import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from textwrap import indent
from typing import IO, Final, Protocol

STOP_TIMEOUT_S: Final = 5.0
"""How long a process may take to exit before it is killed."""

LOG_TAIL_LINES: Final = 25

UNPRIVILEGED: Final = "system {\n    sched_rr: no\n    qb_ipc: no\n}\n"
"""The section of corosync.conf that lets a daemon run without root privileges."""


class Running(Protocol):
    """The part of `subprocess.Popen` that a `Process` uses."""

    pid: int

    def poll(self) -> int | None:
        """Return the exit status, or None while the process runs."""

    def wait(self, timeout: float | None = None) -> int:
        """Wait for the exit status. Raises TimeoutExpired."""

    def send_signal(self, sig: int) -> None:
        """Send a signal, unless the process has exited."""


class Process:
    """A daemon, file store or witness that can be stopped and restarted. Output is appended to the file `log`."""

    def __init__(self, name: str, arguments: Sequence[str | Path], log: Path, group: int = 0) -> None:
        """Prepare to run `python -m` with `arguments` in the Unix process group `group`, by default a new one."""
        self.name = name
        self.log = log
        self.wanted = False
        """Whether the process should be working: it was started, and has not been stopped, killed or paused."""
        self._arguments = [*map(str, arguments)]
        self._group = group
        self._process: Running | None = None

    def start(self) -> None:
        """Start the process unless it is running. Ctrl-C on the terminal does not reach it."""
        if not self.running:
            with self.log.open("ab") as log:
                self._process = self._launch(log)
            self.wanted = True

    def _launch(self, log: IO[bytes]) -> Running:
        command = [sys.executable, "-P", "-m", *self._arguments]
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=self._group)

    @property
    def pid(self) -> int:
        """The pid that the process got when it was last started."""
        assert self._process is not None
        return self._process.pid

    @property
    def running(self) -> bool:
        """Whether the process has been started and has not exited. A paused process counts as running."""
        return self._process is not None and self._process.poll() is None

    @property
    def exit_status(self) -> int | None:
        """The exit status, or the negated number of the fatal signal. None if the process has not exited."""
        return None if self._process is None else self._process.poll()

    def _signal(self, number: signal.Signals) -> None:
        self.wanted = number is signal.SIGCONT and self.running
        if self._process is not None:
            self._process.send_signal(number)

    def pause(self) -> None:
        """Freeze the process with SIGSTOP."""
        self._signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Let a paused process continue."""
        self._signal(signal.SIGCONT)

    def terminate(self) -> None:
        """Request a clean shutdown with SIGTERM, without waiting for it."""
        self.resume()
        self._signal(signal.SIGTERM)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        self._signal(signal.SIGKILL)
        if self._process is not None:
            self._process.wait()

    def stop(self) -> None:
        """Stop the process with SIGTERM, or with SIGKILL if it does not exit in time."""
        if self._process is None:
            return
        self.terminate()
        try:
            self._process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill()

    def log_tail(self) -> str:
        """Return the last lines of the log, under a heading."""
        try:
            lines = self.log.read_text(errors="replace").splitlines()
        except OSError:
            lines = []
        state = "running" if self.running else f"exited with status {self.exit_status}"
        return "\n".join([f"--- {self.name} ({state}), end of its log:", *lines[-LOG_TAIL_LINES:]])


def daemon_arguments(name: str, config: Path, directory: Path) -> list[str | Path]:
    """Return the `python -m` arguments that start totemd as node `name`, with state and socket below `directory`."""
    paths: list[str | Path] = ["-c", config, "--state-dir", directory / "state", "--run-dir", directory / "run"]
    return ["totemd.cli.daemon", "--node", name, *paths]


def store_arguments(daemon: Path, directory: Path) -> list[str | Path]:
    """Return the `python -m` arguments that start a file store, with state and socket below `directory`."""
    paths: list[str | Path] = ["--state-dir", directory / "state-files", "--run-dir", directory / "run-files"]
    return ["totemd.cli.files_daemon", "serve", "--socket", daemon, *paths]


def witness_arguments(state: Path, *words: str) -> list[str | Path]:
    """Return the `python -m` arguments of `totemctl witness WORDS`, for the witness with the directory `state`."""
    return ["totemd.cli.ctl", "witness", *words, "--state-dir", state]


def configuration_text(
    addresses: Mapping[str, str], totem: Mapping[str, object], interface: Mapping[str, object]
) -> str:
    """Return a corosync.conf for daemons that run without root privileges.

    `addresses` maps node names to addresses, in node id order. `totem` and `interface` hold those sections' options.
    """
    nodes = [
        _section("node", {"ring0_addr": address, "name": name, "nodeid": nodeid})
        for nodeid, (name, address) in enumerate(addresses.items(), 1)
    ]
    return (
        _section("totem", {"version": 2, **totem}, _section("interface", {"linknumber": 0, **interface}))
        + _section("nodelist", {}, *nodes)
        + _section("quorum", {"provider": "corosync_votequorum"})
        + _section("logging", {"to_stderr": "yes", "to_syslog": "no"})
        + UNPRIVILEGED
    )


def _section(name: str, settings: Mapping[str, object], *subsections: str) -> str:
    body = "".join([*(f"{key}: {value}\n" for key, value in settings.items()), *subsections])
    return f"{name} {{\n{indent(body, '    ')}}}\n"
