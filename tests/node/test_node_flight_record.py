"""The flight record on simulated nodes: per-second token statistics for the last minutes."""

from itertools import pairwise

from simulator.verbs import HOST_ACTIONS
from totemd.totem import recorder
from totemd.totem.stats import RingStats
from worlds.node_world import World


def test_token_history_is_recorded():
    world = World(2)
    for nodeid in (1, 2):
        world.start(nodeid)
    assert world.run(20.0, world.whole)
    world.run(3.0)
    world.send(2, count=5)
    world.run(1.5)
    HOST_ACTIONS["stall"](world, world.hosts[2], 0.2)
    world.run(3.0)
    node = world.lives[1].node
    record = node.flight_record()
    assert abs(record[-1]["time"] - node.now - node.clock_ahead_s()) < 2.5
    assert all(0 < after["time"] - before["time"] < 1.5 for before, after in pairwise(record[-5:]))
    assert all(second["visits"] for second in record)
    # A node waits for the token while its holder is stalled.
    assert sorted(second["longest_ms"] for second in record[-5:])[-1] > 190
    assert any(second["received"] for second in record[-8:])


def test_the_record_is_bounded():
    stats = RingStats()
    told = recorder.Recorder(stats)
    for second in range(recorder.SECONDS_MAX + 9):
        stats.mcast_tx += 2
        told.visits = 7
        told.turn(float(second))
    told.turn(1e6)
    assert len(told.seconds) == recorder.SECONDS_MAX
    assert told.seconds[-1] == (float(recorder.SECONDS_MAX + 8), 7, 0, 2, 0, 0)
