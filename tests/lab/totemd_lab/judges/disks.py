"""Judges a service's data: acknowledged writes, clean stops, and the file system. `Judge` sees a second mount."""

import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from totemd_lab.booted import NAMES
from totemd_lab.booted.shared_disk import SharedDisk
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.failover.graphs import Service
from totemd_lab.failover.storage.servers import Server
from totemd_lab.judges.services import Judge, Violation
from totemd_lab.judges.writes import lost_writes

_PAUSE_S = 0.25
_DROP_IN = """\
[Service]
ExecStartPost=sh -c 'echo started >>/lab/out/runs'
ExecStop=
ExecStop=sh -c '[ -z "$MAINPID" ] || sleep $(cat /lab/out/stop-seconds)'
{stop}
ExecStopPost=sh /lab/out/stopped
TimeoutStopSec=300
"""
_STOPPED = '{is_clean} || SERVICE_RESULT="$SERVICE_RESULT, needs recovery"\necho "$SERVICE_RESULT" >>/lab/out/runs\n'


class DiskJudge:
    """Keeps writing to a server. Create it before the service is added. Any method may raise Violation."""

    def __init__(self, stack: ExitStack, judge: Judge, disk: SharedDisk, server: Server, service: Service) -> None:
        self.judge, self.service, self._disk, self.server = judge, service, disk, server
        self.acknowledged: list[str] = []
        self.watchdogs = {node.name: Watchdog(stack, node) for node in judge.cluster.nodes}
        self._refusal, self._over = "", threading.Event()
        self._turn = threading.Lock()
        stop = server.stop_command and f"ExecStop={server.stop_command}"
        service.files[f"{server.worker}.d/judge.conf"] = _DROP_IN.format(stop=stop)
        for node in judge.cluster.nodes:
            (node.out / "stopped").write_text(_STOPPED.format(is_clean=server.is_clean))
            (node.out / "runs").touch()
        self.delay_stops(0)
        self._writer = stack.enter_context(ThreadPoolExecutor(1)).submit(self._write)
        stack.callback(self._over.set)

    def _write(self) -> None:
        keys = map(str, itertools.count())
        while not self._over.wait(_PAUSE_S):
            with self._turn:
                done = self.server.write(key := next(keys))
            if done.returncode:
                self._refusal = f"status {done.returncode}: {done.stdout}{done.stderr}"
            else:
                self.acknowledged.append(key)

    @contextmanager
    def pausing(self) -> Iterator[None]:
        """Keep the client from writing."""
        with self._turn:
            yield

    def delay_stops(self, seconds: float) -> None:
        """Make each stop of the server take this much longer."""
        for node in self.judge.cluster.nodes:
            (node.out / "new").write_text(f"{seconds:.1f}")
            (node.out / "new").replace(node.out / "stop-seconds")

    def settle(self) -> None:
        """Wait until the service runs and takes writes, and require all that it has ever acknowledged."""
        self.judge.settle()
        # The first one may have been under way.
        wanted = len(self.acknowledged) + 2

        def complaint() -> str:
            if self._writer.done():
                self._writer.result()
            return "" if len(self.acknowledged) >= wanted else f"the client cannot write: {self._refusal}"

        self.judge.wait("not running", complaint)
        owner = self.judge.cluster.node(self.judge.owner(self.service))
        for violation in lost_writes(owner.name, list(self.acknowledged), self.server.stored(owner)):
            raise Violation("lost write", violation)
        self.expect_no_reset()

    def expect_no_reset(self) -> None:
        if expired := [node for node, watchdog in self.watchdogs.items() if watchdog.expired]:
            raise Violation("host harmed", f"the watchdog would have reset {expired}")

    def check_file_system(self) -> None:
        """Judge the disk of a service that has stopped."""
        if mounted := [node.name for node in self.judge.cluster.nodes if node.attachment and node.attachment.mounted()]:
            raise Violation("unclean stop", f"the disk is still mounted on {mounted}")
        if damage := self._disk.damage():
            raise Violation("damaged disk", damage)

    @contextmanager
    def planned(self) -> Iterator[None]:
        """Require that each run of the server that ends meanwhile ends cleanly. It must run on entry and on exit."""
        first = {node: len(self._runs(node)) for node in NAMES}
        first[self.judge.owner(self.service)] -= 1
        yield
        owner = self.judge.owner(self.service)
        if self._runs(owner)[-1:] != ["started"]:
            raise Violation("unclean stop", f"the start of {self.server.worker} on {owner} was not recorded")
        for node in NAMES:
            runs = self._runs(node)[first[node] :] + ([] if node == owner else ["killed"])
            if any(one == "started" and then != "success" for one, then in itertools.pairwise(runs)):
                raise Violation("unclean stop", f"{self.server.worker} on {node}: {self._runs(node)[first[node] :]}")

    @contextmanager
    def restarting(self, cause: str) -> Iterator[None]:
        """Require that the server starts anew, on any host."""

        def starts() -> int:
            return sum(self._runs(node).count("started") for node in NAMES)

        before = starts()
        yield
        self.settle()
        if starts() == before:
            raise Violation("false status", f"{self.server.worker} was not restarted after {cause}")

    def _runs(self, node: str) -> list[str]:
        """Return "started" for each start, and systemd's result for each stop. A kill may leave no result."""
        return (self.judge.cluster.node(node).out / "runs").read_text().splitlines()
