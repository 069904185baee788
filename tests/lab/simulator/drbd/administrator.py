"""The administrator, who follows the advice about disks that differ, and knows which of them is damaged."""

from contextlib import suppress

from simulator.drbd.server import Server
from totemd.ha.storage.drbd import core, repairs


def follow_advice(server: Server, other: Server) -> None:
    """Take the next step on `server`, if health asks for one."""
    world = server.world
    kernel = server.kernel
    is_away = server.faults["rot"] or other.faults["rot"]
    if is_away or not repairs.is_undecided(world.differences) or not (server.is_on and world.has_store(server)):
        return
    if not kernel.state.connected:
        # A host that has lost its disk is repaired first.
        if not (server.faults["disk"] or other.faults["disk"]):
            server.connect()
    elif kernel.state.primary and kernel.is_rotten and other.is_ready():
        server.must_stop = True
    elif world.can_agree:
        with suppress(core.NotCurrent):
            world.differences = repairs.choose(world.differences, world.record, server.look())
            world.has_chosen = True
            kernel.disconnect()
            server.connect()
