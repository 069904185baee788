"""Background packets stay within the ring's budget, and come in no bursts (protocol/, "Background packets")."""

import pytest

from worlds.detector_world import power_off, went_on_without
from worlds.traffic_world import TrafficWorld, peak

pytestmark = pytest.mark.simulation

SIZES = [2, 5, 12, *(pytest.param(count, marks=pytest.mark.slow) for count in (20, 32))]


@pytest.mark.parametrize("count", SIZES)
@pytest.mark.parametrize("links", [0, 1])
def test_a_fresh_ring_sends_no_bursts(count, links):
    """[LOAD-1] [LOAD-2] A token's rotation and a few multicasts may coincide, but not the turns of all nodes."""
    world = TrafficWorld(count, seed=count, totem=() if links else (("silence", "1000"),), links=links)
    world.run(1)
    assert peak(world.watch(35 if links else 65)) <= (10 if links else 6) * count + 10


@pytest.mark.parametrize("count", SIZES[1:])
def test_an_absent_node_is_looked_for_without_bursts(count):
    """[LOAD-2]"""
    world = TrafficWorld(count, seed=count)
    world.run(3)
    power_off(world, 2)
    assert world.run(3, lambda: went_on_without(world, 2))
    world.run(0.5)
    assert peak(world.watch(20)) <= 6 * count + 10


@pytest.mark.parametrize("count", [2, 3, 9])
def test_all_members_learn_each_others_side_ports(count):
    """[PATH-3]"""
    world = TrafficWorld(count)
    for life in world.living:
        life.node.paths.enable(side_port=1000 + life.nodeid)
    world.run(count * count / 20 + 0.5)
    for life in world.living:
        others = [nodeid for nodeid in world.hosts if nodeid != life.nodeid]
        assert [life.node.paths.peer(nodeid).side_port for nodeid in others] == [1000 + nodeid for nodeid in others]
