"""The lease term that a node reports to its store and to the owners of services."""

import pytest

from totemd.sim.schedules.schedule import decode_schedule
from totemd.sim.world import World


@pytest.mark.parametrize("nodes", [3, 5])
def test_the_term_ends_for_a_node_whose_clock_stood_while_the_others_went_on(nodes):
    starts = [f"at 0 start {nodeid + 1}" for nodeid in range(nodes)]
    lines = [f"nodes {nodes}", "totem silence 5000", "calm 40", *starts, "at 3 stall 2 20"]
    world = World(decode_schedule("\n".join(lines)))
    world.run_until(2.9)
    before = {nodeid: life.node.presence.lapses for nodeid, life in world.lives.items()}
    world.run_until(30)
    assert world.lives[2].node.ring.members == tuple(world.hosts)
    assert [nodeid for nodeid, life in world.lives.items() if life.node.presence.lapses > before[nodeid]] == [2]
