"""The lease term that a node reports to its store and to the owners of services."""

import pytest

from simulator.schedules.schedule import decode_schedule
from simulator.world import World

WITNESS = ["quorum witness 1", f"totem cluster_id {1:032x}", "totem secauth on"]


def lapsed(nodes, settings, faults):
    """Return the nodes whose term the faults have ended, once the ring is whole again."""
    starts = [f"at 0 start {nodeid + 1}" for nodeid in range(nodes)]
    lines = [f"nodes {nodes}", "totem silence 5000", "calm 40", *settings, *starts, *faults]
    world = World(decode_schedule("\n".join(lines)))
    world.run_until(2.9)
    before = {nodeid: (life, life.node.presence.lapses) for nodeid, life in world.lives.items()}
    world.run_until(33)
    assert world.whole()
    return [nodeid for nodeid, (life, lapses) in before.items() if life.alive and life.node.presence.lapses > lapses]


@pytest.mark.parametrize(
    ("nodes", "settings", "frozen"),
    [
        (3, [], [2]),
        (5, [], [2]),
        (5, [], [1, 2]),
        (2, ["votes 1 2"], [1]),
        (3, ["votes 1 1 3"], [1, 2]),
    ],
)
def test_the_term_ends_for_a_node_whose_clock_stood_while_the_others_went_on(nodes, settings, frozen):
    assert lapsed(nodes, settings, [f"at 3 stall {nodeid} 20" for nodeid in frozen]) == frozen


@pytest.mark.parametrize("frozen", [1, 2])
def test_the_same_holds_for_two_nodes_with_a_witness(frozen):
    assert frozen in lapsed(2, WITNESS, [f"at 3 stall {frozen} 20"])


@pytest.mark.parametrize(("nodes", "settings"), [(3, []), (2, WITNESS)])
@pytest.mark.parametrize("peer", [1, 2])
def test_the_term_outlasts_the_restart_of_a_peer(nodes, settings, peer):
    assert not lapsed(nodes, settings, [f"at 3 leave {peer}", f"at 4 start {peer}"])
