"""Start, query, stop and kill corosync and totemd daemons through a common interface."""

import os
import re
import signal
from abc import ABC, abstractmethod
from dataclasses import dataclass
from pathlib import Path

from totemd_lab.configuration import Member
from totemd_lab.places import PYTHON, LabError, Place, Process, run

STANDBY = """\
import os, signal, sys
import totemd.cli.daemon, totemd.cli.running, totemd.daemon.main, totemd.daemon.managed.tasks
os.kill(os.getpid(), signal.SIGSTOP)
sys.exit(totemd.cli.daemon.main(sys.argv[1:]))
"""


@dataclass(frozen=True)
class View:
    """A node's view of its cluster."""

    ring: str
    """ "<representative>.<sequence number>", both hexadecimal."""
    members: tuple[int, ...]
    quorate: bool


class Node(ABC):
    """One member of the ring. Its directory keeps its configuration, state, log and whatever its clients write."""

    def __init__(self, member: Member, place: Place, directory: Path) -> None:
        self.member = member
        self.nodeid = member.nodeid
        self.place = place
        self.directory = directory
        self.log = directory / "log"
        self.conf = directory / "corosync.conf"
        self.state = directory / "state"
        self.state.mkdir(parents=True, exist_ok=True)
        self.log.touch()
        self._process: Process | None = None
        self._log_mark = 0

    @property
    @abstractmethod
    def kind(self) -> str:
        """ "C" for corosync, "T" for totemd."""

    @abstractmethod
    def _argv(self) -> list[str]: ...

    @abstractmethod
    def view(self) -> View | None:
        """Return the current view, or None while the daemon is starting, synchronizing or down."""

    def start(self) -> None:
        """Start the daemon, appending to its log."""
        if self.running():
            raise LabError(f"node {self.nodeid} runs already")
        self._log_mark = self.log.stat().st_size
        self._process = self._launch()

    def _launch(self) -> Process:
        return Process(self.place, self._argv(), self.log)

    def running(self) -> bool:
        """Whether the daemon runs."""
        return self._process is not None and self._process.running()

    @property
    def started(self) -> bool:
        """Whether the daemon has logged anything since its last start."""
        return self.log.stat().st_size > self._log_mark

    @property
    def pid(self) -> int:
        """The daemon's process id."""
        assert self._process is not None
        return self._process.pid

    def terminate(self, timeout_s: float = 10.0) -> int:
        """SIGTERM: a clean leave. Returns its exit status."""
        assert self._process is not None
        self._process.signal(signal.SIGTERM)
        return self._process.wait(timeout_s)

    def kill(self) -> None:
        """SIGKILL: a crash."""
        if self._process is not None:
            self._process.close()

    def wait_end(self, timeout_s: float) -> int:
        """Wait until the daemon ends by itself. Returns its exit status."""
        assert self._process is not None
        return self._process.wait(timeout_s)

    def log_text(self, whole: bool = False) -> str:
        """Return the log since the last start, or all of it with `whole`."""
        with self.log.open("rb") as file:
            file.seek(0 if whole else self._log_mark)
            return file.read().decode(errors="replace")

    def rss_bytes(self) -> int:
        """Resident memory of the daemon."""
        status = Path(f"/proc/{self.pid}/status").read_text()
        found = re.search(r"^VmRSS:\s+(\d+) kB", status, re.MULTILINE)
        return int(found[1]) * 1024 if found else 0

    def cpu_s(self) -> float:
        """CPU time used by the daemon."""
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / 100

    def close(self) -> None:
        """Kill the daemon if it runs. Idempotent."""
        self.kill()

    def __repr__(self) -> str:
        return f"<{self.kind}{self.nodeid}>"


class CorosyncNode(Node):
    """Debian's corosync. Only one can run per namespace, because its sockets and pid file have fixed names."""

    kind = "C"

    def _argv(self) -> list[str]:
        return ["corosync", "-f", "-c", str(self.conf)]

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


class TotemdNode(Node):
    """A totemd daemon."""

    kind = "T"
    python = PYTHON
    """The interpreter whose environment provides the node's totemd and totemctl."""

    _standby: Process | None = None

    def prepare_start(self) -> None:
        """Import the daemon's modules now, in a process that then waits, so that the next `start` takes little time."""
        self._standby = Process(self.place, [self.python, "-c", STANDBY, *self._options()], self.log)
        os.waitid(os.P_PID, self._standby.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def _launch(self) -> Process:
        standby, self._standby = self._standby, None
        if standby is None:
            return super()._launch()
        standby.signal(signal.SIGCONT)
        return standby

    def close(self) -> None:
        if self._standby is not None:
            self._standby.close()
        super().close()

    @property
    def run_dir(self) -> Path:
        return self.directory / "run"

    @property
    def socket(self) -> Path:
        """The native socket. It is a file, so it is reachable from every namespace."""
        return self.run_dir / "totemd.sock"

    def _argv(self) -> list[str]:
        return [self.python, "-m", "totemd.cli.daemon", *self._options()]

    def _options(self) -> list[str]:
        directories = ["--state-dir", str(self.state), "--run-dir", str(self.run_dir)]
        identity = ["--node", str(self.nodeid)]
        return ["-f", "-c", str(self.conf), *identity, *directories]

    def control(self, *argv: str, timeout_s: float = 10.0) -> tuple[int, str]:
        """Run totemctl against the node. Returns its exit status and what it printed."""
        command = [self.python, "-m", "totemd.cli.ctl", "--socket", str(self.socket), *argv]
        result = run(self.place, command, check=False, timeout_s=timeout_s)
        return result.returncode, result.stdout + result.stderr

    def view(self) -> View | None:
        if not self.running():
            return None
        from totemd_lab import native

        status = native.status(self.socket)
        if status is None or status["ring"] is None or status["syncing"]:
            return None
        members = tuple(sorted(member["nodeid"] for member in status["members"]))
        ring = status["ring"]
        return View(f"{ring['rep']:x}.{ring['seq']:x}", members, status["quorate"])
