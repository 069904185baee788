"""auto_tie_breaker on complete nodes: successive splits, and configuration files that change in one half."""

import pytest

from simulator.history import QuorumChanged
from worlds.node_world import World

TOTEM = (("token", "3000"), ("token_coefficient", "0"), ("silence", "1000"))


@pytest.fixture
def halves():
    """Four nodes split in half. Nodes 1 and 2 have quorum, as 1 breaks ties; a fifth host is on the other side."""
    world = World(5, totem=TOTEM, quorum=(("auto_tie_breaker", "1"), ("wait_for_all", "0")))
    for nodeid in (1, 2, 3, 4):
        world.set_nodelist(nodeid, (1, 2, 3, 4), 1)
    for nodeid in (1, 2, 3, 4):
        world.start(nodeid)
    assert world.run(20, lambda: quorate(world) == [1, 2, 3, 4])
    world.run(2)
    world.network.split("1,2|3,4,5")
    world.run(15)
    assert quorate(world) == [1, 2]
    return world


def quorate(world):
    return [life.nodeid for life in world.living if life.node.quorum.get_quorate()]


def test_a_restarted_member_learns_the_tie_breaker(halves):
    halves.crash(2)
    halves.run(3)
    halves.start(2)
    assert halves.run(15, lambda: quorate(halves) == [1, 2])


@pytest.mark.parametrize("restarts", [False, True])
def test_a_node_that_was_cut_off_cannot_win_by_a_former_tie_breaker(formed_world, restarts):
    world = formed_world(4, totem=TOTEM, quorum=(("auto_tie_breaker", "1"),))
    for sides, winners in (("1|2,3,4", [2, 3, 4]), ("1|2,3|4", [2, 3]), ("1,4|2,3", [2, 3])):
        if restarts and sides == "1,4|2,3":
            world.crash(4)
            world.start(4)
        world.network.heal()
        world.network.split(sides)
        world.run(12)
        assert quorate(world) == winners
    assert world.lives[1].node.ring.members == (1, 4)


def edit(world, nodes, listed, version=2):
    """Edit the configuration files of these nodes, one at a time."""
    for nodeid in nodes:
        world.set_nodelist(nodeid, listed, version)
        life = world.lives.get(nodeid)
        if life is not None:
            errors = []
            life.call(lambda life=life, errors=errors: life.node.request_reload(errors.append))
            world.run(1)
            assert errors == [None]


def test_the_other_half_finds_no_majority_by_taking_a_node_out(halves):
    edit(halves, (3, 4), (2, 3, 4))
    halves.run(30)
    assert quorate(halves) == [1, 2]
    (warning,) = [each for each in halves.lives[3].node.nodelists.warnings() if each.kind == "options"]
    assert warning.nodes == (2,)
    assert "raised by one vote" in warning.text


def test_the_other_half_finds_no_majority_with_a_new_node(halves):
    edit(halves, (3, 4, 5), (1, 2, 3, 4, 5))
    halves.start(5)
    halves.run(30)
    assert halves.lives[5].node.ring.members == (3, 4, 5)
    assert quorate(halves) == [1, 2]


def test_the_half_with_quorum_keeps_it_when_it_takes_out_a_node(halves):
    before = len(halves.history)
    edit(halves, (1, 2), (1, 2, 3))
    halves.run(20)
    assert quorate(halves) == [1, 2]
    assert all(event.quorate for event in halves.history[before:] if isinstance(event, QuorumChanged))


def test_removing_the_other_half_from_the_nodelist_gives_quorum(halves):
    """A nodelist with no nodes outside the partition counts as the administrator's decision."""
    for nodeid in (1, 2):
        halves.crash(nodeid)
    edit(halves, (3, 4), (3, 4))
    assert halves.run(10, lambda: quorate(halves) == [3, 4])


def test_tie_breaking_is_normal_again_after_the_halves_merge(halves):
    edit(halves, (3, 4), (2, 3, 4))
    halves.network.heal()
    halves.run(20)
    edit(halves, (3, 4), (1, 2, 3, 4), version=3)
    halves.run(20)
    assert quorate(halves) == [1, 2, 3, 4]
    halves.network.split("1,2|3,4,5")
    halves.run(15)
    assert quorate(halves) == [1, 2]
