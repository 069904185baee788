"""Requests a move, follows it from outside, and holds it up in a phase."""

import os
import re
import signal
import time
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path

from totemd_lab.booted import BootedNode
from totemd_lab.failover.migration.hosts import RECEIVER, UNIT, GuestHosts
from totemd_lab.failover.migration.monitor import Monitor
from totemd_lab.judges.guests import Stage
from totemd_lab.places import Process
from totemd_lab.waiting import wait_until

QEMU = r"^\S*qemu-system"
STEP_COMMANDS = r" qemu (migrate|stop|start|receive) "
"""The processes that take a move from one phase to the next."""

_AFTER_EVENT = {
    (Stage.REQUESTED, "active"): Stage.COPYING,
    (Stage.COPYING, "STOP"): Stage.SWITCHING,
    (Stage.SWITCHING, "completed"): Stage.COPIED,
    (Stage.COPIED, "SHUTDOWN"): Stage.RELEASING,
}


def find(node: BootedNode, units: str, pattern: str) -> list[int]:
    """Return the processes of some units whose command line matches."""
    pids = []
    for pid in node.pids(units):
        with suppress(OSError):
            if re.search(pattern, Path(f"/proc/{pid}/cmdline").read_text().replace("\0", " ")):
                pids.append(pid)
    return pids


def send(pids: Iterable[int], number: signal.Signals) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@contextmanager
def suspended(pids: list[int]) -> Iterator[None]:
    send(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        send(pids, signal.SIGCONT)


class Move:
    """A `service move` that runs on the third node."""

    def __init__(self, stack: ExitStack, hosts: GuestHosts, source: str, target: str) -> None:
        self.hosts = hosts
        self.source = hosts.node(source)
        self.target = hosts.node(target)
        (self.third,) = set(hosts.nodes) - {self.source, self.target}
        self.runners = {name: hosts.node(name).main_pid("totemd-services.service") for name in (source, target)}
        self._stack = stack
        self._monitor = stack.enter_context(closing(Monitor(self.source.out / "qmp")))
        self._stage = Stage.REQUESTED
        self._output = hosts.shared / "commands"
        self._output.write_text("")
        self.began = time.monotonic()
        self.command = self.begin(f"service move vm1 {target}")

    def begin(self, words: str) -> Process:
        """Start totemctl on the third node."""
        argv = ["env", "-i", "PATH=/lab/bin:/usr/sbin:/usr/bin", "totemctl", *words.split()]
        return self._stack.enter_context(closing(Process(self.third, argv, self._output)))

    def output(self) -> str:
        """Return what the commands have printed."""
        return self._output.read_text()

    def stage(self) -> Stage:
        """Return the furthest stage that the move has reached."""
        self._stage = max(self._stage, self._look())
        return self._stage

    def stage_of_hit(self) -> Stage:
        """Return the stage once the events have arrived that QEMU may be sending."""
        time.sleep(0.02)
        return self.stage()

    def _look(self) -> Stage:
        stage = Stage.REQUESTED
        # A save pauses the guest first, and so never gets beyond COPYING.
        for event in self._monitor.events():
            stage = _AFTER_EVENT.get((stage, event), stage)
        if stage is Stage.REQUESTED and find(self.target, RECEIVER, QEMU):
            return Stage.PREPARING
        if stage is Stage.RELEASING:
            if self.target.name in self.hosts.runs_on():
                return Stage.OVER
            if self.target.pids(UNIT) or (self.target.attachment and self.target.attachment.mounted()):
                return Stage.RESUMING
        return stage

    def reach(self, stage: Stage) -> bool:
        """Wait for a stage. Return False if the move ends without it."""
        wait_until(lambda: self.stage() >= stage or not self.command.running(), 60, 0.003)
        return wait_until(lambda: self.stage() >= stage, 1)

    def held(self) -> AbstractContextManager[None]:
        """Keep the move from its next step, as a slow host would. Most phases are shorter than a command."""
        pids = find(self.source, "*.service", STEP_COMMANDS)
        # The source's command may have ended by then.
        if self.stage() >= Stage.RELEASING:
            pids += find(self.target, "*.service", STEP_COMMANDS)
        return suspended(pids)
