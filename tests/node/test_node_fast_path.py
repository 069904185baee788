"""The fast path for in-order messages gives the same results as the general path."""

from random import Random

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import PRESETS
from simulator.trace import Trace
from totemd.node import Node
from totemd.totem.ring import Ring


@pytest.fixture
def taken(monkeypatch):
    """The datagrams, with their sources, that took the fast path."""
    counted, usual = [], Ring.receive_plain_messages

    def take(self, datagrams, begin, senders, now):
        count = usual(self, datagrams, begin, senders, now)
        counted.extend(datagrams[begin : begin + count])
        return count

    monkeypatch.setattr(Ring, "receive_plain_messages", take)
    return counted


def disable_fast_path(monkeypatch):
    monkeypatch.setattr("totemd.totem.ring.take_in_order", lambda *_: 0)
    monkeypatch.setattr(Node, "messages_delivered", lambda *_: False)


def converse(world, seed):
    """Send mostly small messages, mixed with large and safe ones, joins and leaves."""
    random = Random(seed)
    for _ in range(250):
        node = random.choice((1, 1, 1, 2, 3))
        what = random.random()
        if what < 0.8:
            world.send(node, 64)
        elif what < 0.95:
            world.send(node, random.choice((30, 64, 3000)), count=random.randint(1, 4), safe=random.random() < 0.3)
        elif world.lives[node].process.wants_in:
            world.lives[node].process.part()
        else:
            world.lives[node].process.join()
        world.run(random.uniform(0.0002, 0.003))
    world.check()
    return world.history, [world.lives[node].node.stats() for node in (1, 2, 3)]


def test_message_fast_path_and_slow_path_give_the_same_state(formed_world, taken, monkeypatch):
    found = [converse(formed_world(3, seed=seed), seed) for seed in range(3)]
    assert len(taken) > 150
    disable_fast_path(monkeypatch)
    assert [converse(formed_world(3, seed=seed), seed) for seed in range(3)] == found


@pytest.mark.slow
def test_fast_path_and_slow_path_agree_under_faults(taken, monkeypatch):
    def play():
        outcomes = [run_seed(seed, nodes=(2, 5), faults=PRESETS["all"], trace=Trace()) for seed in range(8)]
        return [(outcome.trace_digest, outcome.violations) for outcome in outcomes]

    found = play()
    assert taken
    disable_fast_path(monkeypatch)
    assert play() == found


def test_a_node_that_is_not_receiving_also_skips_the_fast_path(formed_world, taken):
    world = formed_world(2)
    for _ in range(5):
        world.send(1, 64)
        world.run(0.005)
    node = world.lives[2].node
    datagram, source = taken[-1]
    heard = node.ring.core.ordering.aru
    following = datagram[:17] + (heard + 1).to_bytes(4, "little") + datagram[21:]
    node.gate.shut = True
    node.receive_datagrams([(following, source)], world.now)
    assert node.ring.core.ordering.aru == heard
    node.gate.shut = False
    node.receive_datagrams([(following, source)], world.now)
    assert node.ring.core.ordering.aru == heard + 1
