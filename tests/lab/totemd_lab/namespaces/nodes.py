"""Start, query, stop and kill corosync and totemd daemons through a common interface."""

import os
import re
from abc import abstractmethod
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from signal import SIGCONT, SIGSTOP, SIGTERM, Signals
from subprocess import CompletedProcess
from typing import Any

from totemd.client import TotemdClientError, open_files
from totemd_lab import native, proc
from totemd_lab.cluster import Node, View
from totemd_lab.configuration import Member
from totemd_lab.places import PYTHON, LabError, Place, Process, run

STANDBY = """\
import os, signal, sys
import totemd.cli.daemon, totemd.cli.running, totemd.daemon.main, totemd.daemon.managed.tasks
os.kill(os.getpid(), signal.SIGSTOP)
sys.exit(totemd.cli.daemon.main(sys.argv[1:]))
"""


class NamespaceNode(Node):
    """One member of the ring. Its directory keeps its configuration, state, log and whatever its clients write."""

    def __init__(self, member: Member, place: Place, directory: Path) -> None:
        self.member = member
        self.nodeid, self.name, self.address = member.nodeid, member.name, member.address
        self.place = place
        self.directory = directory
        self.log = directory / "log"
        self.conf = directory / "corosync.conf"
        self.state = directory / "state"
        self.state.mkdir(parents=True, exist_ok=True)
        self.log.touch()
        self.until_start = ExitStack()
        """Faults that end when the daemon starts."""
        self._process: Process | None = None
        self._log_mark = 0

    @property
    @abstractmethod
    def kind(self) -> str:
        """ "C" for corosync, "T" for totemd."""

    @abstractmethod
    def _argv(self) -> list[str]: ...

    def start(self) -> None:
        if self.running():
            raise LabError(f"node {self.nodeid} runs already")
        self.until_start.close()
        self._log_mark = self.log.stat().st_size
        self._process = self._launch()

    def _launch(self) -> Process:
        return Process(self.place, self._argv(), self.log)

    def running(self) -> bool:
        return self._process is not None and self._process.running()

    @property
    def started(self) -> bool:
        return self.log.stat().st_size > self._log_mark

    @property
    def pid(self) -> int:
        """The daemon's process id."""
        assert self._process is not None
        return self._process.pid

    def signal(self, number: Signals) -> None:
        """Send a signal to the daemon, unless it has ended."""
        if self._process is not None:
            self._process.signal(number)

    def stop(self, timeout_s: float = 10.0) -> int:
        """Shut the daemon down cleanly, and return its exit status."""
        self.signal(SIGTERM)
        return self.wait_end(timeout_s)

    def pause(self) -> None:
        self.signal(SIGSTOP)

    def resume(self) -> None:
        self.signal(SIGCONT)

    def kill(self) -> None:
        if self._process is not None:
            self._process.close()

    def wait_end(self, timeout_s: float) -> int:
        """Wait until the daemon ends by itself. Returns its exit status."""
        assert self._process is not None
        return self._process.wait(timeout_s)

    def log_text(self, whole: bool = False) -> str:
        with self.log.open("rb") as file:
            file.seek(0 if whole else self._log_mark)
            return file.read().decode(errors="replace")

    def rss_bytes(self) -> int:
        """Resident memory of the daemon."""
        return proc.kilobytes(Path(f"/proc/{self.pid}/status").read_text(), "VmRSS")

    def cpu_s(self) -> float:
        """CPU time used by the daemon."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / 100

    def close(self) -> None:
        """Kill the daemon if it runs. Idempotent."""
        self.kill()

    def __repr__(self) -> str:
        return f"<{self.kind}{self.nodeid}>"


class CorosyncNode(NamespaceNode):
    """Debian's corosync. Only one can run per namespace, because its sockets and pid file have fixed names."""

    kind = "C"

    def _argv(self) -> list[str]:
        return ["corosync", "-f", "-c", str(self.conf)]

    def _totemctl(self, words: Sequence[str], text_in: str, timeout_s: float) -> CompletedProcess[str]:
        raise LabError(f"{self.name} runs corosync, which totemctl cannot query")

    def tool(self, *argv: str, timeout_s: float = 5.0) -> tuple[int, str]:
        """Run a corosync tool in the node's namespace. Return its exit status and output."""
        result = run(self.place, argv, check=False, timeout_s=timeout_s)
        return result.returncode, result.stdout + result.stderr

    def view(self) -> View | None:
        if not self.running():
            return None
        status, text = self.tool("corosync-quorumtool", "-s")
        ring = re.search(r"^Ring ID: +(\S+)$", text, re.MULTILINE)
        if ring is None or status not in (0, 2):
            return None
        # Node 0 is the quorum device.
        members = re.findall(r"^ +([1-9]\d*) +\d+ +\S+", text.partition("Membership information")[2], re.MULTILINE)
        return View(ring[1], tuple(sorted(map(int, members))), "Quorate:          Yes" in text)


class TotemdNode(NamespaceNode):
    """A totemd daemon."""

    kind = "T"
    python = PYTHON
    """The interpreter whose environment provides the node's totemd and totemctl."""

    store: Process | None = None
    """The file store that was started last."""

    _standby: Process | None = None

    def prepare_start(self) -> None:
        """Import the daemon's modules now, in a process that then waits, so that the next `start` takes little time."""
        self._standby = Process(self.place, [self.python, "-c", STANDBY, *self._options()], self.log)
        os.waitid(os.P_PID, self._standby.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def _launch(self) -> Process:
        standby, self._standby = self._standby, None
        if standby is None:
            return super()._launch()
        standby.signal(SIGCONT)
        return standby

    def close(self) -> None:
        for process in filter(None, (self._standby, self.store)):
            process.close()
        super().close()

    @property
    def run_dir(self) -> Path:
        return self.directory / "run"

    @property
    def socket(self) -> Path:
        """The native socket. It is a file, so it is reachable from every namespace."""
        return self.run_dir / "totemd.sock"

    @property
    def store_state(self) -> Path:
        return self.directory / "files"

    @property
    def store_socket(self) -> Path:
        return self.directory / "files-run" / "files.sock"

    def start_store(self, *options: str, env: dict[str, str] | None = None) -> Process:
        """Start the node's file store, after killing an earlier one. It outlives the daemon, but not `close`."""
        if self.store is not None:
            self.store.close()
        argv = [self.python, "-m", "totemd.cli.files_daemon", "serve", "--socket", str(self.socket), *options]
        argv += ["--state-dir", str(self.store_state), "--run-dir", str(self.store_socket.parent)]
        self.store = Process(self.place, argv, self.directory / "store.log", env)
        return self.store

    def store_status(self) -> dict[str, Any]:
        """Return the store's status, which is empty while it does not answer."""
        with suppress(TotemdClientError), open_files(self.store_socket) as files:
            return files.status()
        return {}

    def _argv(self) -> list[str]:
        return [self.python, "-m", "totemd.cli.daemon", *self._options()]

    def _options(self) -> list[str]:
        directories = ["--state-dir", str(self.state), "--run-dir", str(self.run_dir)]
        identity = ["--node", str(self.nodeid)]
        return ["-f", "-c", str(self.conf), *identity, *directories]

    def _totemctl(self, words: Sequence[str], text_in: str, timeout_s: float) -> CompletedProcess[str]:
        argv = [self.python, "-m", "totemd.cli.ctl", "--socket", str(self.socket), *words]
        return run(self.place, argv, text_in=text_in, check=False, timeout_s=timeout_s)

    def view(self) -> View | None:
        return View.of(native.status(self.socket)) if self.running() else None
