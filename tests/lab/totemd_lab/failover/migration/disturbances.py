"""The faults and commands that a move meets. Each strikes on entry, and is repaired on exit."""

import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from functools import partial

from totemd.ownership.migration import MIGRATION_PORTS
from totemd_lab import faults
from totemd_lab.booted import BootedNode
from totemd_lab.failover.migration.hosts import MOUNT, RECEIVER, STORAGE
from totemd_lab.failover.migration.moves import QEMU, STEP_COMMANDS, Move, find, send, suspended
from totemd_lab.judges.guests import Harm, Stage
from totemd_lab.judges.services import Violation
from totemd_lab.waiting import wait_until

EARLY = (Stage.PREPARING, Stage.COPYING, Stage.SWITCHING)
PHASES = (*EARLY, Stage.RELEASING, Stage.RESUMING)
MIGRATION_TIMEOUT_S = 12
_COMMAND_S = 2.5
_OUTAGE_S = 30
"""Enough for a failover, or for a move to reach its time limit."""


class Missed(Exception):
    """The process that a fault was meant for does not exist at this moment."""


@dataclass(frozen=True)
class Disturbance:
    strike: Callable[[Move, BootedNode], AbstractContextManager[object]]
    """It yields the stage that it has hit, if its entry takes long after that."""
    side: str
    """The node of the move that `strike` is given: "source", "target" or "third"."""
    harm: Harm = Harm.NOTHING
    lasts_s: float = 0
    """How long the repair waits for the move to end, and for the guest to run on another host than the victim."""
    phases: tuple[Stage, ...] = PHASES
    may_reset: bool = False
    """Whether the victim's watchdog may expire."""
    only_isolates: bool = False
    """Whether it does its harm only if it lasts until the victim has left the ring."""

    def victim(self, move: Move) -> BootedNode:
        return {"source": move.source, "target": move.target, "third": move.third}[self.side]


def _processes(move: Move, node: BootedNode, program: str) -> list[int]:
    if program == "runner":
        return [move.runners[node.name]]
    units, pattern = {
        "qemu": ("ha-qemu*", QEMU),
        "store": ("totemd-files.service", ""),
        "command": ("*.service", STEP_COMMANDS),
        "keeper": (RECEIVER, r"^\S*python"),
    }[program]
    if pids := find(node, units, pattern):
        return pids
    raise Missed


def _killed(program: str, move: Move, node: BootedNode) -> AbstractContextManager[None]:
    send(_processes(move, node, program), signal.SIGKILL)
    return nullcontext()


def _frozen(program: str, move: Move, node: BootedNode) -> AbstractContextManager[None]:
    return suspended(_processes(move, node, program))


def _powered_off(move: Move, node: BootedNode) -> AbstractContextManager[Stage]:
    node.pause()
    hit = move.stage_of_hit()
    node.connect("")
    node.last_journal = node.journal()
    node.kill()
    return nullcontext(hit)


@contextmanager
def _host_frozen(_: Move, node: BootedNode) -> Iterator[None]:
    # Its watchdog may have removed the host by the end.
    with suppress(FileNotFoundError), faults.paused(node):
        yield


def _cut_off(move: Move, node: BootedNode) -> AbstractContextManager[None]:
    return faults.cut_off(move.hosts, node)


def _all_cut_off(move: Move, _: BootedNode) -> AbstractContextManager[None]:
    return faults.cut_off(move.hosts, *move.hosts.nodes)


def _stream_cut(move: Move, _: BootedNode) -> AbstractContextManager[object]:
    ports = f"{MIGRATION_PORTS[0]}-{MIGRATION_PORTS[-1]}"
    return faults.in_switch(move.hosts, f"tcp dport {ports} drop; tcp sport {ports} drop")


@contextmanager
def _broken(node: BootedNode, damage: str, repair: str) -> Iterator[None]:
    node.must("sh", "-ec", damage)
    yield
    node.must("sh", "-ec", repair)


def _unmountable(_: Move, node: BootedNode) -> AbstractContextManager[None]:
    assert node.attachment is not None
    return node.attachment.failing()


def _read_only(move: Move, node: BootedNode) -> AbstractContextManager[None]:
    if not move.hosts.own_mount:
        return _broken(node, f"mount -o remount,bind,ro {STORAGE}", f"mount -o remount,bind,rw {STORAGE}")
    drop_in = f"/etc/systemd/system/{MOUNT}.d/read-only.conf"
    node.write(drop_in, "[Mount]\nOptions=ro\n")
    return _broken(node, "systemctl daemon-reload", f"rm {drop_in}; systemctl daemon-reload")


@contextmanager
def _typed(words: str, move: Move, node: BootedNode) -> Iterator[None]:
    command = move.begin(words.format(node.name))
    # The command may be waiting for the move, which is held meanwhile.
    deadline = time.monotonic() + _COMMAND_S
    wait_until(lambda: not command.running() or time.monotonic() > deadline, _COMMAND_S, 0.01)
    yield
    move.hosts.wait(f"`{words}` ends", lambda: not command.running())


@contextmanager
def _stopped(move: Move, node: BootedNode) -> Iterator[None]:
    with _typed("service stop vm1 --no-wait", move, node):
        yield
    node.ctl("service", "stop", "vm1")
    if leftovers := move.hosts.lasting_leftovers():
        raise Violation("receiver left", f"the stopped service has {leftovers}")
    node.ctl("service", "start", "vm1")


@contextmanager
def _drained(move: Move, node: BootedNode) -> Iterator[None]:
    with _typed("node drain {} --no-wait", move, node):
        yield
    move.third.ctl("node", "drain", node.name)
    move.third.ctl("node", "undrain", node.name)


@contextmanager
def _rebooted(_: Move, node: BootedNode) -> Iterator[None]:
    node.must("systemctl", "start", "--no-block", "--job-mode=replace-irreversibly", "stop-all.target")
    yield
    node.wait_active("stop-all.target", 60)
    node.last_journal = node.journal()
    node.stop()


@contextmanager
def _cluster_shut_down(move: Move, node: BootedNode) -> Iterator[None]:
    hosts = move.hosts
    with _typed("cluster shutdown --yes", move, node):
        yield
        hosts.wait("all hosts are off", lambda: sum(host.finish_poweroff() for host in hosts.nodes) == len(hosts.nodes))


def _failures_of(side: str, host: Harm, runner: Harm) -> dict[str, Disturbance]:
    lasting = partial(Disturbance, side=side, lasts_s=_OUTAGE_S)
    return {
        f"kill-{side}-runner": Disturbance(partial(_killed, "runner"), side, runner, may_reset=True),
        f"freeze-{side}-runner": lasting(partial(_frozen, "runner"), harm=runner, may_reset=True),
        # A runner reaches the others through its store.
        f"cut-{side}-runner": Disturbance(partial(_frozen, "store"), side, lasts_s=8),
        f"kill-{side}-host": lasting(_powered_off, harm=host),
        f"freeze-{side}-host": lasting(_host_frozen, harm=host, may_reset=True, only_isolates=True),
        f"cut-{side}-host": lasting(_cut_off, harm=host, only_isolates=True),
        f"drain-{side}": Disturbance(_drained, side),
        f"reboot-{side}": Disturbance(_rebooted, side),
    }


DISTURBANCES = {
    **_failures_of("source", Harm.SOURCE, Harm.SOURCE),
    **_failures_of("target", Harm.TARGET, Harm.TARGET_RUNNER),
    "kill-source-qemu": Disturbance(partial(_killed, "qemu"), "source", Harm.SOURCE, phases=EARLY),
    "kill-target-qemu": Disturbance(partial(_killed, "qemu"), "target", Harm.TARGET),
    "freeze-source-qemu": Disturbance(partial(_frozen, "qemu"), "source", lasts_s=MIGRATION_TIMEOUT_S, phases=EARLY),
    "freeze-target-qemu": Disturbance(partial(_frozen, "qemu"), "target", Harm.TRANSFER, MIGRATION_TIMEOUT_S + 5),
    "cut-stream": Disturbance(_stream_cut, "target", Harm.STREAM, _OUTAGE_S, EARLY),
    "kill-source-command": Disturbance(partial(_killed, "command"), "source", Harm.TRANSFER, phases=PHASES[:-1]),
    "kill-target-keeper": Disturbance(partial(_killed, "keeper"), "target", Harm.TRANSFER),
    "lose-quorum": Disturbance(_all_cut_off, "source", Harm.QUORUM, 10, only_isolates=True),
    "fail-mount": Disturbance(_unmountable, "target", Harm.DISK, _OUTAGE_S, (Stage.COPYING, Stage.RELEASING)),
    "fail-attach": Disturbance(_read_only, "target", Harm.DISK, _OUTAGE_S, (Stage.COPYING, Stage.RELEASING)),
    "move-on": Disturbance(partial(_typed, "service move vm1 {} --no-wait"), "third"),
    "move-back": Disturbance(partial(_typed, "service move vm1 {} --no-wait"), "source"),
    "cancel": Disturbance(partial(_typed, "service move vm1 --cancel --no-wait"), "third"),
    "stop": Disturbance(_stopped, "third", Harm.SERVICE),
    "shut-down-cluster": Disturbance(_cluster_shut_down, "third"),
}
