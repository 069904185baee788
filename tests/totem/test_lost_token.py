"""A lost token packet delays the ring by tens of milliseconds, regardless of the token timeout."""

import pytest

from markers import slow
from simulator.history import Accepted, Delivered
from simulator.schedules.schedule import NetworkPath
from totemd.wire.packets import PacketType, decode_packet
from worlds.node_world import World

NODES = 5
SLOW_TIMEOUT = (("token", "20000"), ("token_coefficient", "0"))


class LossyWorld(World):
    """Drops the next token that `loser` sends in any ring other than `spared`."""

    loser = 0
    spared = None

    def transmit(self, host, target, data, *, unicast):
        if host.nodeid == self.loser and data[3] == PacketType.ORF_TOKEN and decode_packet(data).ring != self.spared:
            self.loser = 0
        else:
            super().transmit(host, target, data, unicast=unicast)


class CommitLossWorld(World):
    """Drops one commit token, after letting `passing` of them through."""

    passing = -1

    def transmit(self, host, target, data, *, unicast):
        if data[3] == PacketType.COMMIT_TOKEN:
            self.passing -= 1
            if self.passing == -1:
                return
        super().transmit(host, target, data, unicast=unicast)


def formed(direct_token="yes", **path):
    """Only without a sequencer does the messages' latency show the token's delay."""
    world = LossyWorld(NODES, totem=(*SLOW_TIMEOUT, ("direct_token", direct_token)))
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(60, world.whole)
    world.network.path = NetworkPath(delay_s=0.0003, jitter=0.6, **path)
    world.run(2)
    return world


def waits(world):
    """Return each message's latency until its delivery on the last node."""
    accepted = {event.message: event.time for event in world.history if isinstance(event, Accepted)}
    delivered = {event.message: event.time for event in world.history if isinstance(event, Delivered)}
    assert accepted.keys() == delivered.keys()
    return [delivered[message] - time for message, time in accepted.items()]


@pytest.mark.parametrize("loser", range(1, NODES + 1))
@pytest.mark.parametrize("sender", [1, *slow(3)])
def test_a_lost_token_is_recovered(loser, sender):
    world = formed("no")
    for _ in range(10):
        world.loser = loser
        # Two concurrent senders keep the token rotating.
        world.send(sender, count=3)
        world.send(sender + 1, count=3)
        world.run(0.2)
        assert world.loser == 0
    assert max(waits(world)) < 0.1


@pytest.mark.parametrize("loser", range(1, NODES + 1))
def test_a_token_lost_beside_a_sequencer_is_recovered_and_delays_no_message(loser):
    world = formed()
    ordering = world.lives[1].node.ring.core.ordering
    for _ in range(5):
        world.loser = loser
        world.run_until(ordering.hold_deadline + 0.005)
        assert world.loser == 0
        world.send(3, count=3)
        assert not ordering.parked
        assert world.run(0.1, lambda: ordering.parked)
    # The search begins 20 ms after the messages were sent.
    assert max(waits(world)) < 0.015


@pytest.mark.parametrize("lost", range(2 * NODES))
def test_a_lost_commit_token_is_sent_again_soon(lost):
    world = CommitLossWorld(NODES, totem=SLOW_TIMEOUT)
    for nodeid in range(1, NODES):
        world.start(nodeid)
    assert world.run(60, world.whole)
    world.network.path = NetworkPath(delay_s=0.0003, jitter=0.6)
    world.run(2)
    world.passing = lost
    world.start(NODES)
    # Members resend their joins every 50 ms.
    assert world.run(0.3, lambda: world.passing < 0 and world.whole())


@pytest.mark.parametrize("direct_token", ["yes", "no"])
def test_a_lost_token_is_recovered_as_fast_after_a_stall(direct_token):
    world = formed(direct_token)
    world.hosts[3].busy_until = world.now + 3
    # The node finds many duplicate tokens when it resumes. They must not slow the ring down.
    world.run(4)
    begin = world.now
    for _ in range(5):
        world.loser = 3
        world.send(2, count=3)
        world.send(4, count=3)
        world.run(0.5)
        assert world.loser == 0
    assert world.now - begin < 3
    assert max(waits(world)) < 0.3


def test_a_lost_first_token_is_recovered_after_a_representative_stall():
    world = formed()
    ring = world.lives[1].node.ring
    world.run_until(ring.core.ordering.hold_deadline + 0.0001)
    # The token waits at the stalled node, so this rotation takes seconds.
    world.hosts[1].busy_until = world.now + 2
    world.run(2.1)
    world.loser, world.spared = 1, ring.ring
    world.leave(NODES)
    assert world.run(0.3, lambda: world.loser == 0 and len(ring.members) == NODES - 1)


def test_a_token_is_recovered_fast_even_if_searches_are_lost():
    world = formed()
    world.network.blocked = frozenset({(3, 4)})
    world.send(2, count=3)
    world.send(5, count=3)
    world.run(0.36)
    world.network.blocked = frozenset()
    stats = world.lives[4].node.ring.stats
    visits = stats.orf_token_rx
    assert world.run(0.11, lambda: stats.orf_token_rx > visits)


@pytest.mark.parametrize("direct_token", ["yes", "no"])
@pytest.mark.slow
def test_messages_wait_little_where_packets_are_lost(direct_token):
    world = formed(direct_token, loss=0.01)
    for turn in range(300):
        world.send(turn % NODES + 1)
        world.run(0.1)
    world.run(2)
    assert max(waits(world)) < 0.5


def test_a_slow_token_does_not_trigger_repeated_searches():
    world = formed()
    world.network.path = NetworkPath(delay_s=0.02)
    counters = [life.node.ring.stats for life in world.living]
    for _ in range(10):
        world.send(2, count=10)
        world.send(4, count=10)
        world.run(1)
    before = sum(stats.duplicate_tokens for stats in counters), world.lives[1].node.ring.stats.laps
    for _ in range(10):
        world.send(2, count=10)
        world.send(4, count=10)
        world.run(1)
    assert world.lives[1].node.ring.stats.laps > before[1] + 20
    assert sum(stats.duplicate_tokens for stats in counters) - before[0] < 20


def test_lost_packets_are_not_taken_for_a_slow_ring():
    """Members retransmit their last token when the next one is late."""
    world = World(NODES)
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(60, world.whole)
    world.network.path = NetworkPath(delay_s=0.0003, jitter=0.6, loss=0.1)
    world.run(30)
    assert world.lives[1].node.ring.core.ordering.lap_s < 0.05
