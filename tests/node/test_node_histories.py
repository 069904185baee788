"""Scripted ring scenarios that random faults rarely produce, verified by the usual history checks."""

import pytest

from simulator.history import Configured, Delivered, Ended
from totemd.totem.api import MembershipKind
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.membership.state import RING_SEQ_MARGIN, State
from totemd.totem.ordering import traffic
from totemd.wire.packets import PacketType
from worlds.node_world import World

pytestmark = [pytest.mark.slow, pytest.mark.simulation]


def make_deaf(world: World, nodes):
    """Drop messages, but not tokens or joins, sent to any node that is currently in `nodes`."""
    transmit = world.transmit

    def filtered(host, target, data, *, unicast):
        if target not in nodes or data[3] not in (PacketType.MCAST, PacketType.BUNDLE):
            transmit(host, target, data, unicast=unicast)

    world.transmit = filtered


def test_a_newcomer_that_saw_the_tail_of_a_message_gets_all_of_it(formed_world):
    # A sequencer would send the whole message at once, and a probation would outlast the message.
    world = formed_world(3, totem=(("direct_token", "no"), ("silence", "0")))
    world.network.split("1,2|3")
    assert world.run(5.0, lambda: world.lives[1].node.ring.members == (1, 2) and not world.lives[1].node.synchronizing)
    large = world.lives[1].number, world.lives[1].process.accepted
    assert world.send(1, 90_000)
    # 65 packets, at most 17 at each visit: the ring ends when some of them have been sent.
    core = world.lives[1].node.ring.core
    while len(core.ordering.started) < 20:
        world.run(0.0001)
        assert world.now < 20.0
    world.network.heal()
    assert world.send(3)
    assert world.run(5.0, world.settled)
    world.check()
    assert large in world.heard(3)
    assert world.heard(1) == world.heard(2)


def test_a_kill_among_the_last_messages_of_a_ring_stops_the_node(formed_world):
    world = formed_world(3)
    # Node 3 gets no messages in this ring, so the kill request arrives while it installs the next one.
    deaf = {3}
    make_deaf(world, deaf)
    one, three = world.lives[1], world.lives[3]
    one.call(lambda: one.node.cfg.kill_node(3, "test"))
    world.run(0.2)
    assert three.alive
    world.crash(2)
    assert world.run(5.0, lambda: three.node.ring.state is State.RECOVERY or not three.alive)
    deaf.clear()
    assert world.run(5.0, lambda: not three.alive)
    assert any(isinstance(event, Ended) and event.node == 3 for event in world.history)
    assert world.run(5.0, world.whole)


def test_a_node_that_missed_a_busy_ring_recovers_all_messages(formed_world, monkeypatch):
    """Each of the three other nodes has thousands of messages to resend; together they exceed the window."""
    # Otherwise the ring slows down for a member that receives nothing.
    for name in ("INITIAL_BYTES", "INITIAL_UPLINK_BYTES", "SUBMISSIONS_BYTES_MAX"):
        monkeypatch.setattr(traffic, name, traffic.WINDOW_BYTES_MAX)
    world = formed_world(4)
    deaf = {4}
    make_deaf(world, deaf)
    sent = 0
    while world.lives[1].node.ring.core.ordering.high < 7000:
        sent += sum(world.send(nodeid, 1200, count=40) for nodeid in (1, 2, 3))
        world.run(0.02)
        assert world.now < 5.0
    deaf.clear()
    # Form a new ring that includes node 4, which has missed the old ring's messages.
    one = world.lives[1]
    one.call(lambda: one.node.ring.gather_again(Cause(CauseKind.REQUESTED), one.node.now))
    assert world.run(20.0, world.settled)
    world.check()
    assert [len(world.heard(nodeid)) for nodeid in (1, 2, 3, 4)] == [sent] * 4
    changes = [
        event for event in world.history if isinstance(event, Configured) and event.kind is MembershipKind.TRANSITIONAL
    ]
    assert [event.members for event in changes[-4:]] == [(1, 2, 3, 4)] * 4


def test_a_safe_message_of_many_packets_waits_for_all(formed_world):
    world = formed_world(3)
    deaf = {3}
    make_deaf(world, deaf)
    assert world.send(1, 5000, safe=True)
    assert world.send(1)
    world.run(0.2)
    assert not any(isinstance(event, Delivered) for event in world.history)
    deaf.clear()
    assert world.run(10.0, world.settled)
    world.check()


@pytest.mark.parametrize("members", [2, 5])
def test_the_last_node_to_start_is_admitted(formed_world, members):
    world = formed_world(members)
    world.crash(members)
    assert world.run(10.0, world.settled)
    world.start(members)
    assert world.run(5.0, world.settled)
    assert world.lives[1].node.ring.members == tuple(range(1, members + 1))
    world.check()


def test_ring_formation_does_not_wait_for_the_disk(formed_world):
    """Nodes crash and restart, singly and all at once. A disk write takes ten times as long as ring formation."""
    world = formed_world(4)
    world.ring_seq_margin = RING_SEQ_MARGIN
    for nodeid in world.hosts:
        world.crash(nodeid)
        world.hosts[nodeid].disk_delay_s = 0.2
        world.start(nodeid)

    def nothing_waits():
        assert not any(life.held_effects for life in world.lives.values())
        return world.settled()

    for nodeid in world.hosts:
        assert world.run(10.0, nothing_waits)
        world.run(0.5)
        world.crash(nodeid)
        assert world.run(10.0, nothing_waits)
        world.run(0.5)
        world.start(nodeid)
    for _ in range(3):
        assert world.run(10.0, nothing_waits)
        for nodeid in world.hosts:
            world.crash(nodeid)
            world.start(nodeid)
    assert world.run(10.0, nothing_waits)
    world.check()
