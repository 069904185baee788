"""Latency in network hops, counted on simulated nodes whose links all have the same delay."""

from dataclasses import replace
from random import Random

import pytest

from markers import slow
from simulator.history import Accepted, Delivered
from simulator.schedules.schedule import NetworkPath
from totemd.totem.sequencing.sequencer import DOMINANT_SCORE
from worlds.detector_world import events, just_formed, rings


def ring_with_delay(nodes, delay_s, seed=0, **path):
    world = just_formed(nodes, seed)
    world.network.path = NetworkPath(delay_s=delay_s, **{"jitter": 0.0, "reordering": 0, **path})
    world.run(3)
    return world


def hops_since(world, began):
    """Return the hops of each message at each node, sorted."""
    world.run(0.6)
    sent = {event.message: event.time for event in events(world, Accepted, began)}
    hops = {nodeid: [] for nodeid in world.hosts}
    for event in events(world, Delivered, began):
        hops[event.node].append((event.time - sent[event.message]) / world.network.path.delay_s)
    assert {len(each) for each in hops.values()} == {len(sent)}
    assert not rings(world, began)
    return [sorted(each) for each in hops.values()]


def measure(world, senders, rate, count, *, safe=False):
    """Send at Poisson times. Return the median and the 99th percentile of the hops at the worst node."""
    random, began = Random(f"{senders} {rate}"), world.now
    for _ in range(count):
        world.run(random.expovariate(rate))
        assert world.send(random.choice(senders), random.randint(32, 1000), safe=safe)
    hops = hops_since(world, began)
    return max(each[count // 2] for each in hops), max(each[count * 99 // 100] for each in hops)


def cases():
    random = Random(0)
    yield from [(3, 1, 0.002), (3, 1000, 0.005)]
    corners = [(8, 100, 0.002), (12, 1000, 0.005), (32, 1, 0.002), (32, 100, 0.005), (32, 1000, 0.002)]
    drawn = [(random.randint(3, 32), round(1000 ** random.random()), random.randint(2, 5) / 1000) for _ in range(4)]
    yield from slow(*corners, *drawn)


@pytest.mark.parametrize(("nodes", "rate", "delay_s"), list(cases()))
def test_hops_do_not_depend_on_size_or_rate(nodes, rate, delay_s):
    world, count = ring_with_delay(nodes, delay_s), min(600, 40 * rate)
    everybody = list(world.hosts)
    # A simulated daemon's own work takes a fraction of a hop.
    median, tail = measure(world, everybody, rate, count)
    assert (round(median), round(tail)) == (2, 2)
    assert round(measure(world, everybody, rate, count // 2, safe=True)[1]) == 4
    measure(world, [nodes], rate, 2 * DOMINANT_SCORE)
    median, tail = measure(world, [nodes], rate, count)
    assert (round(median), round(tail)) == (1, 1)
    world.check()


@pytest.mark.parametrize(("delay_s", "sender"), [(0.008, 1), (0.008, 3), (0.02, 1)])
def test_the_windows_open_within_few_rounds_on_a_distant_network(delay_s, sender):
    world = ring_with_delay(5, delay_s)
    assert measure(world, [sender], 1000, 200)[1] < 5


@pytest.mark.parametrize("nodes", [4, 12])
def test_members_that_send_at_the_same_moment_collide_once(nodes):
    world = ring_with_delay(nodes, 0.002, jitter=0.05)
    began = world.now
    for _ in range(10):
        world.run(0.1)
        for nodeid in world.hosts:
            world.send(nodeid)
    assert max(each[-1] for each in hops_since(world, began)) < 5.5


@pytest.mark.parametrize("delay_s", [0.00025, 0.002])
@pytest.mark.parametrize("senders", [[5], [*range(1, 9)]], ids=["one", "all"])
@pytest.mark.slow
def test_one_percent_of_loss_costs_a_few_hops(delay_s, senders):
    world = ring_with_delay(8, delay_s)
    measure(world, senders, 100, 2 * DOMINANT_SCORE)
    world.network.path = replace(world.network.path, loss=0.01)
    assert measure(world, senders, 100, 600)[1] < 8


@pytest.mark.parametrize("delay_s", [0.00025, 0.001, 0.005])
@pytest.mark.parametrize("burst", [1, 7])
def test_the_last_message_of_a_burst_is_repaired_within_two_round_trips(delay_s, burst):
    world = ring_with_delay(4, delay_s)
    began = world.now
    for left in reversed(range(burst)):
        world.run(delay_s)
        world.network.blocked = frozenset() if left else frozenset({(1, 3)})
        world.send(1)
    world.run(delay_s / 2)
    world.network.heal()
    assert 3 <= max(each[-1] for each in hops_since(world, began)) < 6
