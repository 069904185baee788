"""Powers both simulated hosts off cleanly, as a UPS does, with the real decisions of `ha.core.node.shutdown` (OWN-19).

The witness always gives its vote at once. The order of systemd's units is taken for granted: DRBD goes down when the
runner has exited.
"""

from collections.abc import Sequence
from typing import Final

from simulator.drbd.server import Server
from simulator.drbd.site import Site
from simulator.schedules.drbd_runs import RECOVERY_S
from totemd.ha.core.node.shutdown import Phase, Shutdown
from totemd.ha.core.ports import Purpose, Stop
from totemd.ha.storage.drbd import core
from totemd.ownership.marks import Mark
from totemd.ownership.rules import LeaseState

TOGETHER_S: Final = 24.0
"""Hosts that are told to power off within this time must both have all writes."""
STEP_S: Final = 0.25


class Poweroff:
    """The end of a run in which the service is redundant."""

    def __init__(self, world: Site, servers: Sequence[Server]) -> None:
        self._world = world
        self._servers = {server.kernel.number: server for server in servers}
        self._runners = {nodeid: Shutdown(nodeid, str) for nodeid in self._servers}
        """Those that have not exited."""
        self._stop_s = dict.fromkeys(self._servers, 10 * world.random.random())
        """For how much longer each host's application would write after it is told to stop."""

    def play(self) -> None:
        """Power the hosts off in any order, and judge their disks."""
        world = self._world
        first, second = world.random.sample(list(self._servers), 2)
        delay_s = 3 * TOGETHER_S * world.random.random() ** 2
        self._begin(first)
        world.at(world.now + delay_s, self._begin, second)
        self._step()
        if world.run_until(world.now + RECOVERY_S, self._are_off):
            self._judge(delay_s)
        elif not world.violations:
            world.violated("a poweroff ends", "OWN-19", f"a host is still on after {RECOVERY_S:g} s")

    def _are_off(self) -> bool:
        return not any(server.is_on for server in self._servers.values())

    def _begin(self, nodeid: int) -> None:
        self._world.say(self._servers[nodeid], "POWEROFF")
        self._runners[nodeid].is_poweroff = True
        self._runners[nodeid].leave(Stop(Purpose.SHUTDOWN, "poweroff"))

    def _step(self) -> None:
        world = self._world
        marks = tuple((runner.marks | Mark.WITNESS_HELD).value for runner in self._runners.values())
        lease = LeaseState(
            quorate=True,
            present={str(nodeid): nodeid for nodeid in self._runners},
            members=tuple(self._runners),
            marks=marks,
            loses_quorum=any(mark & Mark.GOING for mark in marks),
        )
        for nodeid, runner in list(self._runners.items()):
            server = self._servers[nodeid]
            runner.polled(lease)
            runner.begin(world.now)
            server.starts_nothing = runner.phase is not Phase.SERVING
            if runner.leaving and not runner.lingers():
                self._stop_s[nodeid] -= STEP_S
                server.must_stop |= self._stop_s[nodeid] <= 0
            owns = world.owner == nodeid
            runner.finish(is_busy=owns, owns=owns, mute={}, mirrors=world.owner not in (0, nodeid))
            if runner.may_exit:
                del self._runners[nodeid]
                world.inject("shutdown", nodeid, 2 * RECOVERY_S)
        if self._runners:
            world.at(world.now + STEP_S, self._step)

    def _judge(self, delay_s: float) -> None:
        world = self._world
        for nodeid, server in self._servers.items():
            kernel = server.kernel
            missing = (kernel.acknowledged | kernel.peer.acknowledged) & ~kernel.data
            text = f"node {nodeid} lacks {missing.bit_count()} writes after poweroffs {delay_s:.1f} s apart"
            if missing and delay_s < TOGETHER_S:
                world.violated("mirroring stops last", "OWN-19", text)
            elif missing and set(map(self._blamed_after_boot, self._servers.values())) != {f"n{nodeid}"}:
                world.violated("a lagging disk is named", "OWN-19", text)

    def _blamed_after_boot(self, server: Server) -> str:
        """Return whose disk a host reports as lagging while the other is off, if it can read the record."""
        server.kernel.up()
        blamed = core.lagging_host(self._world.record, server.look(), f"n{server.kernel.peer.number}")
        server.kernel.power_off()
        return blamed
