"""Services spread over the nodes, although writes arrive in any order and each runner reads at other times."""

import random
from collections import Counter

import pytest
from test_ha_decisions import Node, RunnerWorld

from markers import slow
from totemd.documents import encode
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.model.definitions import Definition, Policy, Resources
from totemd.ha.core.model.paths import DEFINITIONS, POLICY
from totemd.ownership.rules import LeaseState, Terms
from totemd.ownership.states import State
from totemd.record import replace

STEP_S = 0.05


class SlowNode(Node):
    delay_s = 0.0

    def write(self, path, data, if_version, done):
        due_at = self.cluster.now + self.delay_s + self.cluster.random.uniform(0, 0.2)
        self.writes.append((due_at, done, (path, data, if_version)))


class Crowd(RunnerWorld):
    without_store = ()

    def __init__(self, seed, nodes):
        super().__init__()
        self.random, self.files = random.Random(seed), {}
        self.nodes = {nodeid: SlowNode(self, nodeid) for nodeid in range(1, nodes + 1)}

    def add(self, name, **settings):
        self.put(f"{DEFINITIONS}/{name}", encode(Definition(Resources((f"{name}.service",)), revision=1, **settings)))

    def drain(self, *nodeids):
        self.put(POLICY, encode(Policy(drained=nodeids)))

    def _step(self, node):
        due = [write for write in node.writes if write[0] <= self.now]
        node.writes = [write for write in node.writes if write[0] > self.now]
        for _, done, arguments in due:
            done(self.put(*arguments), self.now)
        if self.random.random() < 0.7:
            node.runner.observe(self.snapshot, self.now, self.now)
        lease = LeaseState("term", True, "", self.present, tuple(self.nodes), without_store=self.without_store)
        node.runner.polled(lease, self.now, self.now)
        assert any(node.runner.step(self.now) > self.now for _ in range(10)), "the runner never rests"

    def settle(self, seconds=3.0):
        """Return the node of each running service."""
        self.run(seconds, round(seconds / STEP_S))
        running = [
            (name, nodeid)
            for nodeid, node in self.nodes.items()
            for name, workload in node.workloads.items()
            if workload.state is State.RUNNING
        ]
        assert len(dict(running)) == len(running)
        return dict(running)

    def lose(self, nodeid):
        del self.nodes[nodeid]
        return self.settle(Terms().takeover_s + 3)


def assert_even(where, count, nodes):
    load = Counter(where.values())
    assert len(where) == count
    assert {load[nodeid] for nodeid in nodes} <= {count // len(nodes), -(-count // len(nodes))}, load


@pytest.mark.parametrize("seed", [0, 1, 2, *slow(*range(3, 12))])
def test_services_spread_evenly_at_first_and_when_a_node_goes_and_nothing_else_moves(seed):
    draw = random.Random(seed)
    nodes, count = (3, 30) if seed < 2 else (draw.randint(2, 6), draw.randint(1, 40))
    cluster = Crowd(seed, nodes)
    for number in range(count):
        cluster.add(f"s{number}")
        if draw.random() < seed % 3 / 5:
            cluster.settle(STEP_S * draw.randint(1, 8))
    before = cluster.settle()
    assert_even(before, count, cluster.nodes)
    gone = draw.randint(1, nodes)
    if seed % 2:
        cluster.drain(gone)
        after = cluster.settle()
    else:
        after = cluster.lose(gone)
    assert_even(after, count, cluster.nodes.keys() - {gone})
    assert all(after[name] == nodeid for name, nodeid in before.items() if nodeid != gone)
    cluster.drain()
    cluster.nodes.setdefault(gone, SlowNode(cluster, gone))
    cluster.settle(1)
    assert cluster.run(FAILBACK_S * 2) == []


def test_preferred_and_restricted_services_count_and_stopped_ones_do_not():
    cluster = Crowd(0, 3)
    for number in range(3):
        cluster.add(f"any{number}")
        cluster.add(f"preferred{number}", prefer=(1,))
        cluster.add(f"restricted{number}", allow=(2,))
        cluster.add(f"stopped{number}", allow=(3,), started=False)
    assert {(name[:-1], nodeid) for name, nodeid in cluster.settle().items()} == {
        ("preferred", 1),
        ("restricted", 2),
        ("any", 3),
    }


@pytest.mark.parametrize("seed", [0, 1, *slow(*range(2, 8))])
def test_partners_are_apart_despite_load_and_preference_and_after_a_failover(seed):
    cluster = Crowd(seed, 3 + seed % 2)
    pairs = [(f"a{number}", f"b{number}")[:: cluster.random.choice((1, -1))] for number in range(6)]
    for one, other in pairs:
        prefer = cluster.random.choice(((), (1,), (2, 1)))
        cluster.add(one, apart_from=(other,), prefer=prefer)
        cluster.add(other, prefer=prefer)
    for where in (cluster.settle(), cluster.lose(cluster.random.randint(1, 3))):
        assert all(where[one] != where[other] for one, other in pairs), where


@pytest.mark.parametrize("failback", [False, True])
@pytest.mark.parametrize("naming", ["a", "b", "ab"])
def test_partners_share_the_last_node_and_only_one_leaves_it_when_another_returns(naming, failback):
    cluster = Crowd(0, 2)
    cluster.drain(1)
    for name, other in ("ab", "ba"):
        cluster.add(name, apart_from=(other, "removed") * (name in naming), prefer=(1,), failback=failback)
    assert cluster.settle() == {"a": 2, "b": 2}
    cluster.drain()
    assert cluster.run(FAILBACK_S - 1) == []
    where = cluster.settle(5)
    assert cluster.starts == [1]
    assert failback or where[naming[0]] == 1
    assert cluster.run(FAILBACK_S * 3, 60) == []


def freeze(cluster, name):
    cluster.put(f"{DEFINITIONS}/{name}", encode(replace(cluster.snapshot.definitions[name], maintenance=True)))
    cluster.settle()


def test_nothing_fails_back_to_the_node_of_a_partner_that_maintenance_keeps_there():
    cluster = Crowd(0, 3)
    cluster.drain(2)
    cluster.add("a", prefer=(2, 1), failback=True)
    cluster.settle()
    cluster.add("b", prefer=(1, 3), failback=True, apart_from=("a",))
    assert cluster.settle() == {"a": 1, "b": 3}
    freeze(cluster, "a")
    cluster.drain()
    assert cluster.run(FAILBACK_S * 5, 300) == []


@pytest.mark.parametrize("frozen", "ab")
def test_of_two_partners_the_one_that_is_not_in_maintenance_moves(frozen):
    cluster = Crowd(0, 2)
    cluster.drain(2)
    for name, other in ("ab", "ba"):
        cluster.add(name, apart_from=(other,))
    cluster.settle()
    freeze(cluster, frozen)
    cluster.drain()
    assert cluster.run(FAILBACK_S * 3, 200) == [2]
    assert cluster.settle()[frozen] == 1


@pytest.mark.parametrize("seed", [*range(100, 108), *slow(*range(108, 140))])
def test_moves_for_failback_and_partners_end_and_none_returns_to_the_node_that_it_left(seed):
    draw = random.Random(seed)
    nodes = range(1, draw.randint(2, 4) + 1)
    cluster, names = Crowd(seed, len(nodes)), "abcdef"[: draw.randint(2, 6)]
    cluster.drain(*draw.sample(nodes, len(nodes) - 1))
    for name in names:
        prefer, failback = tuple(draw.sample(nodes, draw.randint(0, len(nodes)))), draw.random() < 0.6
        partners = tuple(other for other in names if other != name and draw.random() < 0.3)
        cluster.add(name, prefer=prefer, failback=failback, apart_from=partners)
    before = cluster.settle(5)
    cluster.drain()
    cluster.settle(2)
    for _ in range(3 * len(names)):
        # Long steps are only for the wait: in a move they would cost the best node its turn.
        assert cluster.run(FAILBACK_S - 5, 10) == []
        after = cluster.settle(5.5)
        assert len(cluster.starts) == sum(before[name] != after[name] for name in names)
        if after == before:
            return
        before = after
    pytest.fail("the services keep moving")
