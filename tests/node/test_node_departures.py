"""When a group hears of lost members, relative to the old ring's last messages."""

from simulator.history import Configured, Delivered, Departing, GroupChanged
from totemd.totem.causes import Cause, CauseKind


def test_an_agreed_message_that_arrives_after_the_ring_has_ended_follows_the_departure(formed_world):
    """The transitional configuration still comes after it, as on nodes with other releases."""
    world = formed_world(2)
    one, two = world.lives[1], world.lives[2]
    for _ in range(50):
        assert world.send(2)
        world.run(0.002)
    assert two.node.ring.core.sequencing.term.sequencer == 2
    assert world.run(1.0, world.settled)
    start = len(world.history)

    # Node 2 does not hear that node 1 has left the ring, and goes on sending.
    usual = world.network.arrivals
    world.network.arrivals = lambda source, target, now: (
        () if (source, target) == (1, 2) else usual(source, target, now)
    )
    one.call(lambda: one.node.ring.gather_again(Cause(CauseKind.REQUESTED), one.node.now))
    assert world.send(2)
    world.run(0.02)
    world.crash(2)
    assert world.run(30.0, world.settled)

    kinds = Configured | Delivered | Departing | GroupChanged
    story = [type(event) for event in world.history[start:] if isinstance(event, kinds) and event.node == 1]
    assert story == [Departing, Delivered, Configured, Configured, GroupChanged]
    world.check()
