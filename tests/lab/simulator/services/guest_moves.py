"""Carries out `guest_move`: it moves a guest from wherever that runs, and injects an event in one phase."""

from collections.abc import Callable
from typing import Final

from simulator.schedules.schedule import Action
from simulator.services.files import Administrator
from simulator.services.guests import Guests
from totemd.ids import NodeId
from totemd.ownership.migration import Phase

SHUTDOWN_S: Final = 6.0
"""How long after the order to stop all services the hosts go down."""

_HOST_FAULTS: Final = ("off", "crash", "pause", "cut")


class GuestMove:
    """One such action."""

    def __init__(
        self,
        action: Action,
        guests: Guests,
        admin: Administrator,
        act: Callable[[Action], None],
        reboot: Callable[[NodeId], None],
        interrupt: Callable[[NodeId, str], None],
    ) -> None:
        """`reboot` shuts a host down cleanly and boots it. `interrupt` kills the command that migrates a guest."""
        self._cause, self._phase, self._role, self._event, number, delay_s, seconds = action.arguments
        self._name = f"s{float(number):.0f}"
        self._delay_s = float(delay_s)
        self._seconds = float(seconds)
        self._guests = guests
        self._sim = guests.sim
        self._admin = admin
        self._act = act
        self._reboot = reboot
        self._interrupt = interrupt
        self._machine = guests.machine(self._name)
        self._source = self._machine.running.nodeid if self._machine.running else 0
        self._is_armed = True

    def begin(self) -> None:
        if not self._source:
            return
        self._machine.on_phase = self._reached
        match self._cause:
            case "move":
                self._admin.start(self._name, self._other_node(self._source))
            case "drain":
                self._admin.set_policy(0, self._source)
            case "reboot":
                self._reboot(self._source)

    def _other_node(self, nodeid: NodeId) -> NodeId:
        return self._guests.random.choice([other for other in self._sim.hosts if other != nodeid])

    def _reached(self, phase: Phase, target: NodeId) -> None:
        ends_in_time = self._sim.now + self._delay_s + self._seconds < self._sim.schedule.calm_s
        if phase == self._phase and self._is_armed and ends_in_time:
            self._is_armed = False
            self._guests.counts[f"events_{phase}"] += 1
            self._sim.at(self._sim.now + self._delay_s, self._inject, target)

    def _do(self, verb: str, nodeid: NodeId, *arguments: object, after_s: float = 0.0) -> None:
        at_s = self._sim.now + after_s
        self._sim.at(at_s, self._act, Action(at_s, verb, nodeid, tuple(map(str, arguments))))

    def _inject(self, target: NodeId) -> None:
        nodeid = self._source if self._role == "source" else target
        self._machine.trace(f"{self._event} for node {nodeid}")
        match self._event:
            case "move":
                self._admin.start(self._name, self._other_node(target))
            case "cancel":
                self._admin.cancel_move(self._name)
            case "stop":
                self._admin.stop(self._name)
            case "maintenance":
                self._admin.freeze(self._name)
            case "drain":
                self._admin.set_policy(0, nodeid)
            case "reboot":
                self._reboot(nodeid)
            case "shutdown":
                for host in self._sim.hosts:
                    self._do("runner_shutdown", host, SHUTDOWN_S)
            case "command_kill":
                self._interrupt(self._source, self._name)
            case "runner_leave":
                self._do("runner_leave", nodeid, self._seconds)
            case "no_disk":
                self._do("unit_unstartable", target, self._seconds)
            case _:
                self._fail(nodeid)

    def _fail(self, nodeid: NodeId) -> None:
        """Inject one of the faults that can cost a guest its memory."""
        seconds = self._seconds
        hosts = self._sim.hosts
        # Beside a host that reboots, one more that is lost can take quorum with it.
        loses_two = self._cause == "reboot" and nodeid != self._source and self._event in _HOST_FAULTS
        costs_quorum = self._event == "no_quorum" or (loses_two and len(hosts) < 5)
        for failing in hosts if costs_quorum else [nodeid]:
            self._guests.note_fault(failing, seconds)
        match self._event:
            case "qemu_kill":
                for qemu in self._machine.on_node(nodeid):
                    self._machine.kill(qemu)
            case "qemu_freeze":
                for qemu in self._machine.on_node(nodeid):
                    qemu.frozen_until = self._sim.now + seconds
            case "off" | "crash":
                self._do(self._event, nodeid, 0)
                self._do("start", nodeid, after_s=seconds)
            case "cut":
                self._do("split", 0, f"{nodeid}|{','.join(str(other) for other in hosts if other != nodeid)}")
                self._do("heal", 0, after_s=seconds)
            case "no_quorum":
                self._do("split", 0, "|".join(map(str, hosts)))
                self._do("heal", 0, after_s=seconds)
            case _:
                self._do(self._event, nodeid, seconds)
