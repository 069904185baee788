"""In a ring that is not managed, a node is back soon, and the majority still makes progress ([QUAR-9])."""

from itertools import pairwise
from random import Random

import pytest

from simulator.history import Delivered
from totemd.totem.membership.state import RING_SEQ_MARGIN
from worlds.detector_world import events, links_of, lost_quorum, went_on_without
from worlds.node_world import World

pytestmark = [pytest.mark.slow, pytest.mark.simulation]

BACK_WITHIN_S = 20
SEND_INTERVAL_S = 0.2
FAULTS = {
    "outage": ("drop", 1.0, 1.0),
    "deaf": ("drop", 1.0, 0.0),
    "mute": ("drop", 0.0, 1.0),
    "loss": ("drop", 0.7, 0.7),
    "unicast": ("steal", 0),
}


def ring(count, seed=0, links=0, **totem):
    """Return an idle ring with corosync's default timeouts, except those in `totem`."""
    totem = {"token": 3000, "seqno_unchanged_const": 2, **totem}
    world = World(count, seed, totem=[(key, str(value)) for key, value in totem.items()], links=links)
    world.ring_seq_margin = RING_SEQ_MARGIN
    for nodeid in world.hosts:
        world.start(nodeid)
    assert world.run(300, world.whole)
    world.run(2)
    return world


def timing_of(world):
    return world.lives[1].node.ring.core.detector.timing


def seconds_to_return(world):
    began = world.now
    assert world.run(400, lambda: world.whole() and all(life.node.has_quorum for life in world.living))
    return world.now - began


def absences(world, side, outage_s, back_s, count):
    """Cut `side` off again and again. Return the time from each cut until it is back."""
    found = []
    for _ in range(count):
        world.network.blocked = links_of(world, side, "both")
        world.run(outage_s)
        world.network.heal()
        found.append(outage_s + seconds_to_return(world))
        world.run(back_s)
    return found


@pytest.mark.parametrize("links", [0, 1], ids=["udp", "knet"])
@pytest.mark.parametrize(("count", "side", "outage_s"), [(3, {3}, 5), (3, {1}, 5), (5, {2, 4}, 7)])
def test_repeated_outages_cost_no_more_than_with_corosync(count, side, outage_s, links):
    world = ring(count, links=links)
    began = world.now
    assert max(absences(world, side, outage_s, 3, 8)) < outage_s + 3
    assert lost_quorum(world, began) == side


@pytest.mark.parametrize("totem", [{"quarantine_wait": 60_000}, {"cluster_id": "1" * 32, "secauth": "on"}])
def test_the_wait_doubles_if_it_is_written_or_the_cluster_is_managed(totem):
    found = absences(ring(3, **totem), {3}, 5, 3, 4)
    assert found[1:] == pytest.approx([27, 37, 57], abs=2)


@pytest.mark.parametrize("seed", range(9))
def test_a_node_is_back_in_time_whatever_its_history_and_the_timeouts(seed):
    random = Random(seed)
    count = random.choice((3, 3, 4, 5))
    totem = random.choice(({}, {"silence": 500}, {"token": 1000}, {"token": 10_000}, {"token": 100_000}))
    world = ring(count, seed, links=random.choice((0, 1)), **totem)
    nodeid = random.randint(1, count)
    for _ in range(5):
        verb, *arguments = FAULTS[random.choice(list(FAULTS))]
        world.impairments.apply(verb, nodeid, world.now, *arguments)
        world.run(4 * timing_of(world).lease_s, lambda: went_on_without(world, nodeid))
        world.run(random.choice((0, 0, 1, 7, 30)))
        world.impairments.apply("cure", nodeid, world.now)
        assert seconds_to_return(world) < BACK_WITHIN_S
        world.run(random.choice((0, 3)))


def share_of_progress(world, seconds):
    """Send from node 1 at a steady rate. Return the share of the time in which node 2 gets the messages."""
    began = world.now
    while world.now < began + seconds:
        world.send(1)
        world.run(SEND_INTERVAL_S)
    times = [began, *[event.time for event in events(world, Delivered, began) if event.node == 2], world.now]
    gaps = [later - earlier for earlier, later in pairwise(times)]
    return 1 - sum(gap - SEND_INTERVAL_S for gap in gaps if gap > 2 * SEND_INTERVAL_S) / seconds


@pytest.mark.parametrize("count", [3, 6])
@pytest.mark.parametrize(("down_leases", "up_s"), [(1.1, 0.5), (1.1, 2), (1.1, 4), (1.1, 9), (2, 2.5)])
def test_the_majority_runs_about_half_of_the_time_beside_a_flapping_node(count, down_leases, up_s):
    world = ring(count)
    began = world.now
    down_s = down_leases * timing_of(world).lease_s
    world.impairments.apply("flap", count, world.now, down_s, up_s)
    world.run(2 * (down_s + up_s))
    assert share_of_progress(world, 6 * (down_s + up_s)) > 0.4
    assert lost_quorum(world, began) == {count}


@pytest.mark.parametrize(("count", "seed"), [(5, 0), (5, 2), (9, 0)])
def test_a_node_that_gives_up_just_before_its_links_return_does_not_split_the_majority(count, seed):
    world = ring(count, seed, silence=1000)
    began = world.now
    down_s = 0.9 * timing_of(world).lease_s
    world.impairments.apply("flap", count, world.now, down_s, 2)
    world.run(down_s + 2)
    share_of_progress(world, 8 * (down_s + 2))
    assert lost_quorum(world, began) <= {count}
