"""A simulation with an administrator. Unlike in other simulations, nodes have identities, and addresses can change.

The schedule has a line `founders COUNT`: only so many hosts are listed at first. It can then contain these actions:

    add N VOTES              the spare host N joins
    retire N                 N leaves the cluster
    remove N RUNNING         another node removes N, by force (1) or after N was powered off (0)
    replace N                N's host dies, and a new host takes its name and id
    move N                   N gets another address
    votes N VOTES            N gets other votes
    witness_add N, witness_remove N
    override N OTHERS SECONDS   all hosts fail but N and OTHERS more; quorum is forced, and after SECONDS they return
    recover N OTHERS WITNESS    all hosts are lost but N and OTHERS more, and so is the witness (1) or not (0); the
                             survivors are made a working cluster
    snapshot N, rollback N   N's disk is copied; it is restored from that copy
    clone N PLACE SECONDS    a copy of N runs for SECONDS: with its own address (0), with N's (1), or on another
                             network, where it reaches only the witness (2)
    return N                 N boots again after it was removed, replaced or given up

The administrator skips an action that makes no sense at its time.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from simulator.administrator.commands import Commands
from simulator.administrator.disasters import Disasters
from simulator.administrator.hosts import Hosts
from simulator.administrator.outsiders import NOTICE_S, Outsiders
from simulator.administrator.terminal import Command, Terminal
from simulator.history import LifeId
from simulator.host import Host
from simulator.incarnation import Incarnation
from simulator.schedules.schedule import Action, Schedule
from simulator.trace import Trace
from simulator.world import World
from totemd.ids import NodeId
from totemd.managed.editing.nodelist import LEAVING, setting
from totemd.services.changes.listed import lists_node

STEP_S: Final = 0.05

_COMMANDS: Final[dict[str, Callable[..., Command]]] = {
    "add": Commands.add,
    "retire": Commands.retire,
    "remove": Commands.remove,
    "replace": Commands.replace,
    "move": Commands.move,
    "votes": Commands.set_votes,
    "witness_add": Commands.add_witness,
    "witness_remove": Commands.remove_witness,
}
_DISASTERS: Final[dict[str, Callable[..., None]]] = {
    "override": Disasters.force,
    "recover": Disasters.recover,
    "snapshot": Disasters.snapshot,
    "clone": Disasters.clone,
}


class AdministeredWorld(World):
    """A simulated managed cluster with its administrator."""

    def __init__(self, schedule: Schedule, trace: Trace | None = None) -> None:
        super().__init__(schedule, trace)
        self._terminal = Terminal(self)
        self._site = Hosts(self, self._carry_out)
        self._outsiders = Outsiders(self)
        self._commands = Commands(self._terminal, self._site)
        self._disasters = Disasters(self._terminal, self._site, self._commands, self._outsiders)
        self.new_disks: frozenset[LifeId] = frozenset()
        self._step()

    def _step(self) -> None:
        self._site.admit()
        self._terminal.step()
        self._outsiders.check()
        self.at(self.now + STEP_S, self._step)

    def play(self, settle_s: float) -> None:
        super().play(settle_s)
        self.new_disks = self._site.omissions.apply()

    def _finish_work(self, settle_s: float) -> float:
        """Let the commands finish with all hosts on, and let the former hosts boot once more."""
        until = self.now + settle_s
        while not self._terminal.is_idle and self.now < until:
            self._start_listed()
            self.run_until(self.now + 1.0)
        if not self._terminal.is_idle:
            self.violated("recovery succeeds", "CHG-26", f"the survivors did not become a cluster: {self.unfinished()}")
            self._terminal.interrupt()
        self._start_listed()
        if self._site.former:
            self.run_until(self.now + NOTICE_S)
            for host in self._site.former.values():
                self._outsiders.boot_former(host)
            self.run_until(self.now + 2 * NOTICE_S)
        self._outsiders.power_off()
        self._note_calm()
        return self.now

    def _start_listed(self) -> None:
        text = self._site.newest().text
        for nodeid in self.hosts:
            if lists_node(text, nodeid) and not setting(text, nodeid, LEAVING):
                self._site.power_on(nodeid)

    def _perform(self, action: Action, life: Incarnation | None) -> None:
        verb, nodeid, site = action.verb, action.node, self._site
        if verb.startswith("witness_") and action.arguments:
            # The nodes need a moment to reach the witness again.
            until = self.now + sum(map(float, action.arguments)) + NOTICE_S
            self._outsiders.witness_fault_until = max(self._outsiders.witness_fault_until, until)
        if verb in ("start", "ghost") and not self._may_start(nodeid):
            return
        if verb in ("edit", "rollback", "return", *_COMMANDS, *_DISASTERS) and self._disasters.is_exclusive:
            return
        if verb in _COMMANDS:
            if nodeid not in site.retired:
                self._terminal.run(_COMMANDS[verb](self._commands, nodeid, *map(float, action.arguments)))
        elif verb in _DISASTERS:
            _DISASTERS[verb](self._disasters, nodeid, *map(float, action.arguments))
        elif verb == "rollback":
            self._terminal.run(self._disasters.roll_back(nodeid))
        elif verb == "return" and nodeid in site.former:
            self._outsiders.boot_former(site.former[nodeid])
        elif verb == "return":
            site.power_on(nodeid)
        else:
            super()._perform(action, life)

    def _may_start(self, nodeid: NodeId) -> bool:
        is_installed = nodeid <= self.schedule.founders or bool(self.hosts[nodeid].changes)
        return is_installed and nodeid not in self._site.kept_off | self._site.retired

    # Packets go to addresses here, and several hosts may use one node id.

    def transmit(self, host: Host, target: NodeId, data: bytes, *, unicast: bool) -> None:
        entry = self._daemon_on(host).node.configuration.node(target)
        if entry is not None:
            self.send_to(host, entry.address, data)

    def send_to(self, host: Host, where: str, data: bytes) -> None:
        # Where two hosts have one address, the neighbours' tables keep pointing to the first.
        receivers = [life for life in self._on_network() if where in life.host.addresses]
        self._carry(host, receivers[:1], data, unicast=True)

    def broadcast(self, host: Host, data: bytes) -> None:
        self._carry(host, [life for life in self._on_network() if life.host is not host], data, unicast=False)

    def _on_network(self) -> list[Incarnation]:
        return [*self.living, *(daemon for daemon in self._outsiders.running if daemon.is_on_network)]

    def _daemon_on(self, host: Host) -> Incarnation:
        if host is self.hosts[host.nodeid]:
            return self.lives[host.nodeid]
        return next(daemon for daemon in self._outsiders.running if daemon.host is host)

    def _carry(self, host: Host, receivers: list[Incarnation], data: bytes, *, unicast: bool) -> None:
        sender = self._daemon_on(host)
        if not host.link_up or host.chokes(self.now) or sender not in self._on_network():
            return
        source = sender.node.configuration.local.address
        for receiver in receivers:
            self.packets += 1
            if self.seals is not None and host is self.hosts[host.nodeid]:
                self.seals.overhear(sender, receiver.nodeid, data)
            deliver = partial(self._deliver, receiver, data, source, self.now, unicast)
            self.carry(self.network, host.nodeid, receiver.nodeid, data, deliver, unicast=unicast)

    def _deliver(self, receiver: Incarnation, data: bytes, source: str, sent: float, unicast: bool) -> None:
        if receiver.host is self.hosts[receiver.nodeid]:
            receiver = self.lives[receiver.nodeid]
        if not self.is_too_late(sent):
            receiver.arrive(data, source, unicast=unicast)
