"""Tampered packets in an unencrypted ring cause no exception, unbounded growth or lasting damage."""

from random import Random

import pytest

from simulator.process import Process
from simulator.schedules.schedule import NetworkPath
from totemd.services.cpg import CpgDelivered
from totemd.totem.causes import Cause, CauseKind
from worlds.node_world import World
from worlds.packet_forgery import Forger

pytestmark = [pytest.mark.slow, pytest.mark.simulation]

TOTEM_OPTIONS = (
    ("fail_recv_const", "20"),
    ("cancel_token_hold_on_retransmit", "yes"),
    ("send_join", "20"),
    ("seqno_unchanged_const", "3"),
    ("netmtu", "400"),
    ("miss_count_const", "1"),
    ("window_size", "400"),
    ("heartbeat_failures_allowed", "2"),
)
SHARE = 0.02
"""The fraction of packets that are followed by a forged one."""

HARM_S = 4.0
PEACE_S = 300.0
"""The time allowed for recovery. A stuck synchronization may have to be detected more than once."""


class Program(Process):
    """A client that accepts any delivery."""

    def __init__(self, life):
        super().__init__(life)
        self.heard = set()

    def push(self, event):
        if isinstance(event, CpgDelivered):
            self.heard.add(event.data)
        else:
            super().push(event)


class HostileWorld(World):
    """A cluster of random size and network quality whose clients send continuously."""

    def __init__(self, seed):
        self.choices = Random(f"hostile {seed}")
        choice = self.choices.choice
        path = NetworkPath(
            delay_s=0.0005,
            jitter=0.6,
            loss=choice((0.0, 0.0, 0.005, 0.03)),
            duplication=choice((0.0, 0.02)),
            late=choice((0.0, 0.01, 0.1)),
        )
        count = choice((2, 3, 3, 3, 4, 5))
        options = choice(((), (), *((option,) for option in TOTEM_OPTIONS)))
        super().__init__(count, seed, totem=options, path=path, one_socket=choice((False, False, True)))
        self.forger = Forger(seed, count)
        self.harm = self.sending = False

    def new_process(self, life):
        return Program(life)

    def transmit(self, host, target, data, *, unicast):
        super().transmit(host, target, data, unicast=unicast)
        if self.harm and self.choices.random() < SHARE:
            super().transmit(host, target, self.forger.forge(data), unicast=unicast)

    def work(self):
        if self.sending:
            for life in self.living:
                if life.process.joined and life.host.busy_until <= self.now:
                    life.process.send(self.choices.choice((1, 1, 5, 20)), self.choices.choice((30, 300, 3000)), False)
            self.at(self.now + self.choices.expovariate(1 / 0.05), self.work)

    def well(self):
        return self.whole() and all(life.process.joined for life in self.living)

    def reconnect(self):
        """Reconnect the clients whose join was corrupted in transit and therefore lost."""
        for life in self.living:
            if not life.process.joined:
                life.call(lambda: life.node.cpg.disconnect(life.process))  # noqa: B023
                life.process.join()


# In an earlier simulator, some seeds left rings stuck in recovery, in synchronization or split in two, and a forged
# commit token told a node that it had itself left the ring.
@pytest.mark.parametrize("seed", range(8))
def test_forged_member_packets_cause_no_permanent_damage(seed):
    world = HostileWorld(seed)
    for nodeid in world.hosts:
        world.start(nodeid)
    world.run(world.choices.choice((0.0, 1.0)))
    world.sending = world.harm = True
    world.work()
    until = world.now + HARM_S
    while world.now < until:
        world.run(0.5)
        for nodeid, life in world.lives.items():
            # A forged shutdown request is obeyed like any other.
            if not life.alive:
                world.start(nodeid)
    world.harm = world.sending = False
    world.network.calm()
    assert world.run(PEACE_S, world.whole), world.unfinished()
    world.reconnect()
    assert world.run(PEACE_S, world.well), world.unfinished()
    # The next synchronization repairs state that a forged message changed on only some nodes.
    one = world.lives[1]
    one.call(lambda: one.node.ring.gather_again(Cause(CauseKind.REQUESTED), one.node.now))
    world.run(1.0)
    assert world.run(PEACE_S, world.well), world.unfinished()
    fresh = {b"fresh %d" % nodeid for nodeid in world.lives}
    for nodeid, life in world.lives.items():
        assert world.run(PEACE_S, lambda: life.node.ring.send_queue_free > 100)  # noqa: B023
        life.call(lambda: life.node.cpg.multicast(life.process, b"fresh %d" % nodeid, safe=nodeid % 2 == 1))  # noqa: B023
    assert world.run(PEACE_S, lambda: all(fresh <= life.process.heard for life in world.living)), world.unfinished()
