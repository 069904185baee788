"""Whichever joins are lost, the members of a ring treat each other alike."""

from random import Random

import pytest

from markers import slow
from simulator.history import Delivered
from worlds.node_world import World


def formed_without_joins(seed):
    """Start 4 to 6 nodes, of which one hears no join from some others. Return the world, that node and the others."""
    random = Random(seed)
    count = random.randint(4, 6)
    world = World(count, seed, one_socket=random.random() < 0.5)
    # Only the representative needs every join.
    deaf = random.randint(2, count)
    others = [nodeid for nodeid in range(2, count + 1) if nodeid != deaf]
    unheard = random.sample(others, random.randint(1, len(others)))
    world.hosts[deaf].joins_lost_until.update(dict.fromkeys(unheard, 1000.0))
    for nodeid in world.hosts:
        world.start(nodeid)
        world.lives[nodeid].node.paths.enable()
    assert world.run(5, lambda: all(len(life.node.ring.members) == count for life in world.living))
    world.run(0.3)
    return world, deaf, unheard


@pytest.mark.parametrize("seed", [0, *slow(*range(1, 4))])
def test_a_small_message_does_not_wait_for_the_bulk_of_others(seed):
    world, deaf, _ = formed_without_joins(seed)
    senders = [nodeid for nodeid in world.lives if nodeid != deaf][:2]
    bulk = sum(world.send(nodeid, 1300, count=900) for nodeid in senders)
    world.run(0.03)
    assert world.send(deaf) == 1

    def position():
        life = world.lives[deaf].number
        delivered = [event for event in world.history if isinstance(event, Delivered) and event.life == life]
        return next((index for index, event in enumerate(delivered) if event.sender[0] == deaf), None)

    for _ in range(200):
        if position() is None:
            world.run(0.01)
    assert position() < bulk * 0.7


@pytest.mark.parametrize("seed", [*range(3), *slow(*range(3, 8))])
def test_unordered_unicasts_go_to_every_member(seed):
    world, deaf, unheard = formed_without_joins(seed)
    life, said = world.lives[deaf], []
    life.call(lambda: said.extend(life.node.service_host("CPG").whisper(each, b"g", 1, b"x") for each in unheard))
    assert said == [True] * len(unheard)


@pytest.mark.parametrize("seed", [*range(3), *slow(*range(3, 8))])
def test_a_crash_notice_is_repeated_among_totemd_nodes(seed):
    world, deaf, _ = formed_without_joins(seed)
    assert world.lives[deaf].node.ring.core.membership.will.repeat


@pytest.mark.parametrize("seed", [0, 4, 5])
def test_paths_to_every_member_are_watched(seed):
    world, deaf, unheard = formed_without_joins(seed)
    assert all(world.lives[deaf].node.paths.peer(nodeid).answers_echoes for nodeid in unheard)
