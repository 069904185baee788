"""The failure detector of a node that has just started harms no healthy node."""

from random import Random

import pytest

from simulator.history import Configured
from totemd.totem.membership.state import RING_SEQ_MARGIN
from worlds.detector_world import announce_pause, cut_off, events
from worlds.node_world import World

pytestmark = [pytest.mark.slow, pytest.mark.simulation]


def started(count, seed, silences=()):
    world = World(count, seed, totem=[("token", "10000"), ("token_coefficient", "0"), ("silence", "1000")])
    world.ring_seq_margin = RING_SEQ_MARGIN
    for nodeid, silence_ms in dict(silences).items():
        world.set_totem(nodeid, "silence", str(silence_ms))
    for nodeid in world.hosts:
        world.start(nodeid)
    return world


def start_2_while_3_stalls(world):
    """Return the nodes that installed a ring without node 3."""
    since = world.now
    world.hosts[3].stand(6, since)
    world.run(0.3)
    world.start(2)
    assert world.run(60, lambda: world.now > since + 6 and world.whole())
    regular = [event for event in events(world, Configured, since) if event.kind.name == "REGULAR"]
    return {event.node for event in regular if 3 not in event.members}


@pytest.mark.parametrize("seed", range(12))
def test_a_half_deaf_node_cannot_get_a_healthy_one_excluded(seed):
    random = Random(seed)
    world = started(5, seed)
    deaf, *healthy = random.sample(sorted(world.hosts), 5)
    world.network.blocked = frozenset((nodeid, deaf) for nodeid in healthy[: random.randint(2, 4)])
    assert world.run(8, lambda: all(world.lives[nodeid].node.has_quorum for nodeid in healthy))


@pytest.mark.parametrize("count", [3, 5])
@pytest.mark.parametrize("others_ms", [0, 8000])
def test_a_restarted_node_does_not_shorten_the_timeout_of_the_others(count, others_ms):
    world = started(count, count, {nodeid: others_ms for nodeid in range(1, count + 1) if nodeid != 2})
    assert world.run(60, world.whole)
    world.run(2)
    world.crash(2)
    assert not start_2_while_3_stalls(world)
    assert others_ms or world.lives[2].node.ring.stats.alive_tx == 0


@pytest.mark.parametrize("count", [3, 5])
def test_a_starting_node_waits_for_a_pause_that_it_did_not_hear_of(count):
    world = started(count, count)
    assert world.run(60, world.whole)
    world.leave(2)
    world.run(3)
    announce_pause(world, 3, 20)
    assert not start_2_while_3_stalls(world)


@pytest.mark.parametrize("others_ms", [700, 3000])
@pytest.mark.parametrize("own_ms", [210, 250, 400])
def test_a_node_with_a_shorter_timeout_than_the_ring_returns(own_ms, others_ms):
    world = World(3, own_ms, totem=[("token", str(others_ms)), ("token_coefficient", "0")])
    world.set_totem(1, "token", str(own_ms))
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(60, world.whole)
    cut_off(world, 1)
    world.run(6)
    assert world.lives[1].node.ring.members == (1,)
    world.network.blocked = frozenset()
    assert world.run(10, world.whole)
