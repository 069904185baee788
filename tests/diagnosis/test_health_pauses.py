"""An announced pause is not mistaken for a network fault."""

import pytest

from markers import slow
from worlds.detector_world import announce_pause, formed, stall


@pytest.mark.parametrize(("nodeid", "seconds"), [(1, 7), *slow((2, 9), (3, 15))])
def test_the_beats_that_a_paused_node_did_not_send_are_no_cut(nodeid, seconds):
    world = formed(3)
    world.run(12)
    announce_pause(world, nodeid, 30)
    stall(world, nodeid, seconds)
    assert not world.run(seconds + 12, lambda: any(life.node.beats.cuts() for life in world.living))
