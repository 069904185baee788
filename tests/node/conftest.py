"""Fixtures for complete nodes in the simulator."""

import pytest

from worlds.node_world import World


@pytest.fixture
def formed_world():
    """A factory for simulated clusters whose nodes are in one ring and whose clients have joined the group."""

    def make(count, **settings):
        world = World(count, **settings)
        for nodeid in range(1, count + 1):
            world.start(nodeid)
        assert world.run(10.0, world.settled), world.unfinished()
        return world

    return make
