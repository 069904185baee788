"""Simulates fence agents and their devices, and checks that they power off only nodes that still own a service."""

from collections.abc import Callable
from random import Random

from simulator.services.checker import OwnerChecker
from simulator.services.files import read
from simulator.services.systemd import JOB_S, Systemd
from simulator.simulation import Simulation
from simulator.stores import FileChecker
from totemd.ha.core.model.signals import Signals
from totemd.ha.core.ports import Power
from totemd.ha.core.power.switching import joint_answer
from totemd.ids import NodeId
from totemd.ownership.rules import SETTLE_S, LeaseState, OwnerRecord


class FenceAgents:
    """The agents on all hosts. `switch_off` returns whether it could power a host off."""

    def __init__(
        self, sim: Simulation, files: FileChecker, checker: OwnerChecker, switch_off: Callable[[NodeId], bool]
    ) -> None:
        self._sim = sim
        self._files = files
        self._checker = checker
        self._switch_off = switch_off
        self._random = Random(f"{sim.schedule.seed} fence agents")
        self.faults: dict[tuple[str, NodeId], float] = {}
        """When each fault ends, by its verb and the node that calls the agent."""
        self.second_fails_until: dict[NodeId, float] = {}
        """The nodes that have a second power supply, each with the time until which its outlet does not answer."""

    def call(
        self,
        caller: Systemd,
        heard: Callable[[], LeaseState],
        target: NodeId,
        action: str,
        deadline: float,
        done: Callable[[Power], None],
    ) -> Callable[[], None]:
        """Run an agent, and return what kills it. It outlives its runner, but neither its host nor the deadline.

        `heard` returns the last reply that this runner has had from its daemon.
        """
        sim, random, nodeid = self._sim, self._random, caller.host.nodeid
        slow, fails, late = (sim.now < self.faults.get((f"agent_{one}", nodeid), 0) for one in ("slow", "fail", "late"))
        send_s, reply_s = (random.uniform(0, deadline - caller.now) if slow else JOB_S for _ in range(2))

        waiting = [done]

        def end(power: Power = Power.UNKNOWN) -> None:
            if waiting:
                waiting.pop()(power)

        def act_late() -> None:
            self._act(nodeid, target)

        def send() -> None:
            power = Power.UNKNOWN
            if waiting and caller.now < deadline and not fails:
                if action == "off" and self._has_signalled_release(target, heard()):
                    text = f"node {nodeid} told the device to power off node {target}, which had signalled its release"
                    sim.violated("only owners are fenced", "OWN-24", text)
                if sim.now < self.second_fails_until.get(target, 0):
                    # The first outlet obeys, but the host runs on.
                    first = Power.ON if action == "status" else Power.OFF
                    power = joint_answer(action, [first, Power.UNKNOWN])
                elif action == "status":
                    power = Power.ON if sim.hosts[target].is_on else Power.OFF
                elif late:
                    sim.at(sim.now + random.uniform(0, 0.95 * SETTLE_S), act_late)
                elif self._act(nodeid, target):
                    power = Power.OFF
            caller.after(reply_s, lambda: end(power if caller.now < deadline else Power.UNKNOWN))

        caller.after(send_s, send)
        return end

    def _records_of(self, target: NodeId) -> dict[str, OwnerRecord]:
        newest = max(self._files.stores.values(), key=lambda store: store.replica.reads.view.version)
        # After `service takeover`, only the intent is left.
        return {
            name: one
            for name, one in read(newest).owners.items()
            if one.owner.nodeid == target and (one.owner.instance or one.fencer.instance)
        }

    def _has_signalled_release(self, target: NodeId, lease: LeaseState) -> bool:
        signals, records = Signals(lease.present or {}, lease.entries), self._records_of(target)
        return bool(records) and all(
            found.has_ended({instance: one.ended for instance, one in signals.about(name).items()})
            for name, found in records.items()
        )

    def _act(self, caller: NodeId, target: NodeId) -> bool:
        self._checker.fenced(caller, target, owns=bool(self._records_of(target)))
        return self._switch_off(target)
