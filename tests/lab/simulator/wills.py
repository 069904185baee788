"""Simulates and checks last wills: prepared datagrams that tell the other nodes that a daemon has crashed.

In production, a will is never sent after the daemon has restarted. The simulator does deliver wills after a restart, to
model network delay.
"""

from typing import Final

from simulator.cluster import Cluster
from simulator.history import Calm, End
from simulator.incarnation import Incarnation
from simulator.knet_incarnation import KnetIncarnation
from simulator.links import USED_S
from totemd.totem.effects import LastWill

SEND_AFTER_S: Final = (0.0005, 0.01, 0.05)
"""The delays, in seconds after a daemon's crash, at which its crash notice is sent to the other nodes."""

COPY_S: Final = 0.001
"""The interval at which the simulator replays a node's old crash notice, to test that the node can still rejoin."""

PROPERTY: Final = "last wills"


def send_will(world: Cluster, life: Incarnation, late_s: float = 0.0, older: int = 0) -> None:
    """Send a crashed daemon's last will (a prepared crash notice) to the other nodes, after `late_s` seconds.

    `older` selects an outdated notice: 0 is the latest that the daemon prepared, 1 the one before, and so on.
    """
    will = life.wills[max(0, len(life.wills) - 1 - older)]
    for after_s in SEND_AFTER_S if will.repeat else SEND_AFTER_S[:1]:
        world.at(world.now + late_s + after_s, _send_will, world, life, will)


def _send_will(world: Cluster, life: Incarnation, will: LastWill) -> None:
    data = will.data
    if not data or not life.host.link_up:
        return
    if isinstance(life, KnetIncarnation):
        life.transmit_will(data)
        return
    for target in world.hosts:
        if target != life.nodeid:
            if world.seals is not None:
                world.seals.overhear(life, target, data)
            for unicast in (False, True) if target in will.copies else (False,):
                for arrival in world.arrivals(world.network, life.nodeid, target, data, unicast=unicast):
                    world.at(arrival, world.arrive, life.nodeid, target, data, world.now, unicast)


def kill_each(world: Cluster) -> None:
    """Kill and restart each daemon in turn, and check that the others form a new ring before the token timeout.

    They can react so early because the killed daemon's host sends them a crash notice.
    """
    # There are no other faults. The will must let the other nodes form a new ring without waiting for a timeout. The
    # node must then rejoin as fast as usual, although stale copies of its will keep arriving.
    living = world.living
    if len(living) < 2:
        return
    for network in world.networks:
        network.quicken()
    for victim in living:
        for life in world.living:
            life.host.disk_has_spikes = False
        within_s = victim.node.configuration.totem.token_timeout_s
        victim.end(End.CRASH, "killed")
        send_will(world, victim)
        if not world.run_until(world.now + within_s, world.whole):
            _violated(world, f"node {victim.nodeid} was killed, but no new ring formed within {within_s:.3f} s")
        world.start_daemon(victim.host)
        back_s = within_s + (USED_S if world.links is not None else 0.0)
        for number in range(int(within_s / COPY_S)):
            world.at(world.now + number * COPY_S, _send_will, world, victim, victim.wills[-1])
        if not world.run_until(world.now + back_s, world.whole):
            _violated(
                world,
                f"node {victim.nodeid} did not rejoin within {back_s:.3f} s of its restart; "
                "the other nodes may have acted on the outdated crash notices that this test replays",
            )
        world.run_until(world.now + 2 * within_s, world.settled)
    world.note(Calm(world.now, tuple(life.nodeid for life in world.living)))


def _violated(world: Cluster, text: str) -> None:
    world.violated(PROPERTY, "MEM-30", f"{text}: {world.unfinished()}")
