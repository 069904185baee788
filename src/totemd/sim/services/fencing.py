"""Simulates fence agents and their devices, and checks that they power off only nodes that still own a service."""

from collections.abc import Callable
from random import Random

from totemd.ha.core.ownership import SETTLE_S
from totemd.ha.core.ports import Power
from totemd.ids import NodeId
from totemd.sim.services.checker import OwnerChecker
from totemd.sim.services.files import read
from totemd.sim.services.systemd import JOB_S, Systemd
from totemd.sim.simulation import Simulation
from totemd.sim.stores import FileChecker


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

    def call(
        self, caller: Systemd, target: NodeId, action: str, deadline: float, done: Callable[[Power], None]
    ) -> None:
        """Run an agent. It outlives its runner, but neither its host nor the deadline."""
        sim, random, nodeid = self._sim, self._random, caller.host.nodeid
        slow, fails, late = (sim.now < self.faults.get((f"agent_{one}", nodeid), 0) for one in ("slow", "fail", "late"))
        send_s, reply_s = (random.uniform(0, deadline - caller.now) if slow else JOB_S for _ in range(2))

        def act_late() -> None:
            self._act(nodeid, target)

        def send() -> None:
            power = Power.UNKNOWN
            if caller.now < deadline and not fails:
                if action == "status":
                    power = Power.ON if sim.hosts[target].is_on else Power.OFF
                elif late:
                    sim.at(sim.now + random.uniform(0, 0.95 * SETTLE_S), act_late)
                elif self._act(nodeid, target):
                    power = Power.OFF
            caller.after(reply_s, lambda: done(power if caller.now < deadline else Power.UNKNOWN))

        caller.after(send_s, send)

    def _act(self, caller: NodeId, target: NodeId) -> bool:
        newest = max(self._files.stores.values(), key=lambda store: store.replica.reads.view.version)
        # After `service takeover`, only the intent is left.
        owners = {one.owner.nodeid for one in read(newest).owners.values() if one.owner.instance or one.fencer.instance}
        self._checker.fenced(caller, target, owns=target in owners)
        return self._switch_off(target)
