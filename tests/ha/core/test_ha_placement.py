"""The plan decides where services go: with late nodes, by memory, and at a cold start."""

import cProfile
import pstats
from collections import Counter
from random import Random

import pytest
from test_ha_decisions import Workload
from test_ha_plan import Crowd, assert_even

from markers import slow
from totemd import __version__
from totemd.ha.core.local.starts import START_SLOT_S, STARTS_MAX
from totemd.ha.core.model.definitions import Definition, Policy, Resources
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.reports import Exposure, Fitness, NodeReport
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.placing.layout import Destination
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.placing.plan import destinations, plan
from totemd.ha.core.placing.turns import PATIENCE_S, RETURN_MAX_S, RETURN_S, STALLED_PATIENCE_S, ColdStart, Turns
from totemd.ha.core.ports import Purpose
from totemd.ownership.rules import Contender, LeaseState, OwnerRecord, Terms
from totemd.ownership.states import State


class Site:
    """Shared files without runners. Each argument is a node's memory."""

    def __init__(self, *capacities):
        self.snapshot = Snapshot({})
        self.present = {}
        for nodeid, capacity in enumerate(capacities, 1):
            self.present[f"r{nodeid}"] = nodeid
            self.snapshot.reports[nodeid] = NodeReport(f"r{nodeid}", version=__version__, memory_mib=capacity)
            self.snapshot.fitness[nodeid] = {}

    def add(self, name, memory_mib=0, on=0, guest_mib=0, **settings):
        self.snapshot.definitions[name] = Definition(Resources(), memory_mib=memory_mib, **settings)
        fitness = Fitness(name, exposure=Exposure(memory_mib=guest_mib))
        for entries in self.snapshot.fitness.values():
            entries[name] = fitness
        if on:
            self.claim(name, on)

    def claim(self, name, nodeid):
        self.snapshot.owners[name] = OwnerRecord(Contender(f"r{nodeid}", nodeid), Terms(), state="running")

    def placements(self):
        definitions = self.snapshot.definitions
        return {name: Placement(self.snapshot, self.present, name, definitions[name]) for name in definitions}

    def plan(self):
        placements = self.placements()
        plan(placements, {})
        return {name: placement.chosen for name, placement in placements.items()}


@pytest.mark.parametrize("seed", range(12))
def test_the_prediction_holds_in_whatever_order_the_claims_arrive(seed):
    draw = Random(seed)
    nodes = draw.randint(3, 8)
    site = Site(*[1000] * nodes)
    names = [f"s{number}" for number in range(draw.randint(5, 20))]
    for name in names:
        site.add(name, draw.randint(0, 20), on=1, prefer=draw.choice(((), (), (draw.randint(1, nodes),))))
        site.add(f"other-{name}", on=draw.randint(2, nodes))
    predicted = {name: answer.nodeid for name, answer in destinations(site.placements(), names).items()}
    if seed % 2:
        site.snapshot.policy = Policy(drained=(1,))
    else:
        del site.present["r1"]
    for name in draw.sample(names, len(names)):
        assert site.plan().items() >= predicted.items()
        site.claim(name, predicted[name])


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"memory_mib": 4}, 1),
        ({"memory_mib": 5}, 2),
        ({"guest_mib": 5}, 2),
        ({"guest_mib": 5, "memory_mib": 4}, 1),
        ({"memory_mib": 5, "prefer": (1,)}, 2),
        ({"memory_mib": 7}, 2),
        ({"memory_mib": 7, "prefer": (1,)}, 1),
        ({"memory_mib": 5, "request": 1, "target": 1}, 1),
    ],
)
def test_a_service_prefers_a_node_with_room_but_always_gets_one(settings, expected):
    site = Site(4, 8)
    site.add("old", 2, on=2)
    site.add("new", **settings)
    assert site.plan()["new"] == expected


@pytest.mark.parametrize("sizes", [(2, 2, 2, 2, 2, 10), (5, 5, 3, 3, 2, 2), (4, 4, 3, 3, 3, 3)])
def test_services_that_need_all_the_memory_are_packed(sizes):
    site = Site(10, 10)
    for number, size in enumerate(sizes):
        site.add(f"s{number}", size)
    assert sum(size for size, nodeid in zip(sizes, site.plan().values(), strict=True) if nodeid == 1) == 10


def test_only_as_many_fail_back_as_fit():
    site = Site(5, 6)
    for name in "abc":
        site.add(name, 3, on=2, prefer=(1,), failback=True)
    assert site.plan() == {"a": 1, "b": 2, "c": 2}


def test_a_question_about_a_move_changes_nothing():
    site = Site(8, 3, 4, 0)
    site.add("a", 4, on=1)
    placements = site.placements()
    before = repr(vars(placements["a"]))
    answers = [destinations(placements, ["a"], target).get("a") for target in range(5)]
    assert answers == [Destination(3, True), None, Destination(2, False), Destination(3, True), Destination(4, None)]
    assert repr(vars(placements["a"])) == before


@pytest.mark.parametrize("count", [128, *slow(1000)])
def test_a_plan_costs_fewer_calls_for_each_service_than_there_are_nodes(count):
    site = Site(*[1000] * 32)
    for number in range(count):
        site.add(f"s{number}", 1, on=number % 32 + 1)
    del site.present["r1"]
    profile = cProfile.Profile()
    profile.runcall(plan, site.placements(), {})
    assert pstats.Stats(profile).total_calls < 16 * count


def test_the_last_node_of_a_shutdown_gets_only_its_share_back():
    site = Site(0, 0, 0)
    for name in "abcd":
        site.add(name)
        site.snapshot.owners[name] = OwnerRecord(Contender("", 3), Terms(), ran_on=3, left_for_shutdown=True)
    assert Counter(site.plan().values()) == {1: 1, 2: 1, 3: 2}


def crowd(nodes, count, seed=0, **settings):
    cluster = Crowd(seed, nodes)
    for number in range(count):
        cluster.add(f"s{number}", **settings)
    return cluster, cluster.settle(1.5)


@pytest.mark.parametrize("seed", [0, *slow(*range(1, 10))])
def test_late_nodes_get_their_share(seed):
    cluster, _ = crowd(5, 8, seed, prefer=(1,))
    for nodeid in cluster.random.sample((2, 3, 4, 5), 3):
        cluster.nodes[nodeid].delay_s = cluster.random.uniform(2, PATIENCE_S - 0.5)
    cluster.drain(1)
    assert_even(cluster.settle(PATIENCE_S + 1), 8, (2, 3, 4, 5))


@pytest.mark.parametrize(("without_store", "within_s"), [((2,), 0.9), ((), PATIENCE_S + 1.5)])
def test_the_share_of_a_node_that_cannot_claim_is_spread(without_store, within_s):
    cluster, _ = crowd(4, 6, prefer=(1,))
    cluster.nodes[2].delay_s = 1000
    cluster.without_store = without_store
    cluster.drain(1)
    assert_even(cluster.settle(within_s), 6, (3, 4))


def test_patience_lasts_while_claims_arrive_but_a_restless_service_counts_once():
    turns = Turns(1)
    turns.offer("a", 2, is_planned=True)
    for now, name in enumerate("bcdddddd"):
        turns.offer(name, 3, is_planned=True)
        turns.withdraw(name)
        assert turns.step(LeaseState(quorate=True), now) == (now == 2 + PATIENCE_S)
    assert turns.passed_over == {2}
    turns.withdraw("a")
    assert turns.step(LeaseState(quorate=True), 8)
    assert not turns.passed_over


@pytest.mark.parametrize("quorate", [False, True])
def test_a_node_that_cannot_claim_either_is_slow_to_blame_others(quorate):
    turns = Turns(1)
    turns.offer("a", 1, is_planned=True)
    turns.offer("b", 2, is_planned=True)
    verdicts = [turns.step(LeaseState(quorate=quorate), now) for now in (0, PATIENCE_S, STALLED_PATIENCE_S)]
    assert verdicts == [False, False, quorate]


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("is_clean", [False, True])
def test_a_cold_start_waits_briefly_for_a_former_owner(is_clean, returns):
    cluster, _ = crowd(3, 2)
    cluster.drain(1)
    before = cluster.settle(1.5)
    cluster.drain()
    if is_clean:
        for node in cluster.nodes.values():
            node.runner.leave(purpose=Purpose.SHUTDOWN)
        assert cluster.settle(1.5) == {}
    for node in cluster.nodes.values():
        node.workloads = {}
        node.restart("second")
    late = cluster.nodes.pop(3)
    assert list(cluster.settle(1.5).values()) == [2]
    assert cluster.run(RETURN_S - 2) == []
    if returns:
        cluster.nodes[3] = late
        assert cluster.settle(1.5) == before
    else:
        assert_even(cluster.settle(1.5), 2, (1, 2))


def test_arrivals_prolong_a_cold_start_up_to_a_limit():
    cold_start = ColdStart()
    for nodeid in range(1, 12):
        now = (nodeid - 1) * (RETURN_S - 1)
        cold_start.step(LeaseState(present={"r": 1}, members=(1, nodeid)), now)
        assert cold_start.awaits_until(99) == min(now + RETURN_S, RETURN_MAX_S)
        assert cold_start.awaits_until(1) == RETURN_MAX_S


def test_slow_starts_are_spread_over_time_and_no_service_is_given_up_meanwhile(monkeypatch):
    monkeypatch.setattr(Workload, "start", lambda workload, token: setattr(workload, "state", State.STARTING))
    cluster, _ = crowd(1, 10 * STARTS_MAX)
    records = cluster.snapshot.owners
    for batch in range(1, 11):
        states = Counter(workload.state for workload in cluster.nodes[1].workloads.values())
        assert states[State.STARTING] == batch * STARTS_MAX
        cluster.run(START_SLOT_S, 8)
    assert all(cluster.snapshot.owners[name].tenure == records[name].tenure for name in records)


def test_quick_starts_do_not_wait():
    _, running = crowd(1, 3 * STARTS_MAX)
    assert len(running) == 3 * STARTS_MAX


def test_a_cold_start_does_not_wait_for_a_former_owner_that_would_not_get_the_service():
    cluster, _ = crowd(3, 1, prefer=(1, 3))
    cluster.drain(1)
    assert cluster.settle(1.5) == {"s0": 3}
    cluster.drain()
    for node in cluster.nodes.values():
        node.runner.leave(purpose=Purpose.SHUTDOWN)
    assert cluster.settle(1.5) == {}
    del cluster.nodes[3]
    for node in cluster.nodes.values():
        node.workloads = {}
        node.restart("second")
    assert cluster.settle(1.5) == {"s0": 1}


@pytest.mark.parametrize("nodes", [2, 3])
def test_a_failover_is_no_cold_start_although_the_standby_has_just_started(nodes):
    cluster, _ = crowd(nodes, 1)
    cluster.nodes[2].restart("second")
    assert cluster.settle(1) == {"s0": 1}
    del cluster.nodes[1]
    assert cluster.settle(Terms().takeover_s + 1) == {"s0": 2}


def test_a_failover_does_not_wait_for_the_owners_new_runner_if_that_cannot_write():
    cluster, _ = crowd(2, 1)
    cluster.nodes[1].restart("second")
    cluster.nodes[1].delay_s = 1000
    cluster.nodes[1].workloads = {}
    assert cluster.settle(Terms().takeover_s + 1) == {"s0": 2}


def test_runners_that_each_plan_for_the_other_do_not_leave_a_service_without_a_node():
    cluster, _ = crowd(3, 1, prefer=(2,))
    # Only a runner that has read a valid definition still counts its service.
    cluster.put(f"{DEFINITIONS}/s0", b"damaged")
    cluster.nodes[3].restart("second")
    cluster.drain(1)
    cluster.settle(1.5)
    cluster.add("web")
    assert "web" not in cluster.settle(1)
    assert [cluster.nodes[nodeid].runner.services["web"].placement.chosen for nodeid in (2, 3)] == [3, 2]
    assert "web" in cluster.settle(PATIENCE_S)
