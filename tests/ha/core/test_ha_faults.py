"""What holds after every step of a runner, while faults and requests overlap."""

import random
from itertools import permutations, product
from math import inf

import pytest
from test_ha_decisions import RunnerWorld, running

from totemd.documents import encode
from totemd.ha.core.lifecycle.contention import WARM_UP_S
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.model.definitions import Policy, Resources
from totemd.ha.core.model.paths import POLICY
from totemd.ha.core.placing.turns import PATIENCE_S
from totemd.ownership.rules import FROZEN, Terms
from totemd.ownership.states import SUPERVISED, State

TERMS = (Terms(), Terms(1, 1), Terms(1, 1, 4), Terms(6, 1, 3))


class CheckedWorld(RunnerWorld):
    def __init__(self, **settings):
        super().__init__(**settings)
        self.tokens = {0: 0}
        self.watchdogs = dict.fromkeys(self.nodes, 0)
        self.quorate_at = {}
        for node in self.nodes.values():
            node.feed_watchdog = lambda seconds, node=node: self.watchdogs.update({node.nodeid: seconds}) or ""

    def _step(self, node):
        super()._step(node)
        if node.term:
            self.quorate_at[node.nodeid] = self.now
        if node.state in SUPERVISED:
            self._check_owner(node)
        self._check_nothing_is_overslept(node)

    def _check_owner(self, node):
        """The host enforces at least what the stored record promises, even if its write was never acknowledged."""
        record = self.record
        terms = record.terms
        assert record.owner == node.me
        assert self.tokens.setdefault(node.token, node.nodeid) == node.nodeid
        assert node.token == max(self.tokens)
        if terms.mode != FROZEN:
            stop_at = self.quorate_at[node.nodeid] + terms.grace_s
            assert self.now < stop_at
            assert node.deadline <= stop_at + terms.stop_s
        if terms.watchdog_s:
            assert 0 < self.watchdogs[node.nodeid] <= terms.watchdog_s

    def _check_nothing_is_overslept(self, node):
        def effects():
            return node.state, node.killed, len(node.notes), node.runner.entry(), self.snapshot.owners

        before = effects()
        node.runner.workload_changed("web")
        node.runner.step(self.now)
        assert effects() == before


def disturb(cluster, node, event, number):
    match event:
        case "lost replies":
            node.loses_replies = True
        case "no store":
            node.has_store = False
        case "hung store":
            node.store_hangs = True
        case "no quorum":
            node.term = ""
        case "new term":
            node.term = f"term {number}"
        case "crash" if node.state in SUPERVISED:
            node.state = State.FAILED
        case "new runner":
            node.restart()
            if node.state is not State.STOPPED:
                node.state = State.STRAY
        case "slow stop":
            node.is_slow = True
        case "move":
            cluster.change(request=number, target=node.nodeid % 3 + 1)
        case "terms":
            cluster.change(terms=TERMS[number % len(TERMS)])
        case "units":
            cluster.change(resources=Resources((f"u{number}.service",)), revision=number)
        case "maintenance":
            cluster.put(POLICY, encode(Policy(maintenance=not cluster.snapshot.policy.maintenance)))


FAULTS = ("lost replies", "no store", "hung store", "no quorum", "new term", "crash", "new runner", "slow stop")
REQUESTS = ("move", "terms", "terms", "units", "maintenance")


def heal(cluster, number):
    cluster.put(POLICY, encode(Policy()))
    cluster.change(request=number, target=0)
    for node in cluster.nodes.values():
        node.loses_replies = node.store_hangs = node.is_slow = False
        node.has_store = True
        node.term = node.term or f"term {number}"
        if node.state is State.STOPPING:
            node.state = State.STOPPED


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=[pytest.mark.slow] * (seed >= 3)) for seed in range(40)])
def test_an_owner_keeps_its_promises_and_the_service_returns(seed):
    draw = random.Random(seed)
    cluster = CheckedWorld(revision=1, terms=draw.choice(TERMS))
    cluster.run(1, 5)
    for first in range(10, 110, 10):
        events = [*draw.sample(FAULTS, 2), *draw.sample(REQUESTS, 2)]
        draw.shuffle(events)
        for number, event in enumerate(events, first):
            owner = cluster.record.owner.nodeid
            for nodeid in sorted({owner, draw.choice([owner, owner % 3 + 1]) if event in FAULTS else owner}):
                disturb(cluster, cluster.nodes[nodeid], event, number)
            cluster.run(draw.choice([0.1, 0.9, 2.5, 12] * 2 + [5 * 3600]), draw.randint(1, 4))
        heal(cluster, first + 9)
        cluster.run(9, 12)
        assert sorted(node.state for node in cluster.nodes.values()) == [State.RUNNING, *[State.STOPPED] * 2]
        assert (cluster.record.state, cluster.record.request) == (State.RUNNING, first + 9)
        assert cluster.record.terms == cluster.snapshot.definitions["web"].terms
        for node in cluster.nodes.values():
            is_owner = node.me == cluster.record.owner
            assert (node.deadline < inf) == is_owner
            assert cluster.watchdogs[node.nodeid] == cluster.record.terms.watchdog_s * is_owner


@pytest.mark.parametrize("cause", ["no quorum", "blocked", "predecessor"])
def test_the_watchdog_is_not_fed_while_a_service_is_overdue(cause):
    """OWN-4."""
    cluster, owner = running(2, terms=Terms(watchdog_s=5))
    owner.is_slow = True
    if cause == "blocked":
        cluster.change(started=False)
        cluster.run(0.1, 1)
        owner.state = State.BLOCKED
        # OWN-30: the failed stop is recorded first.
        cluster.run(0.1, 1)
    elif cause == "predecessor":
        owner.workloads["s1"].state = State.STOPPED
        disturb(cluster, owner, "new runner", 0)
        # Only an acknowledged write would renew the predecessor's deadline.
        owner.loses_replies = True
    else:
        owner.term = ""
        cluster.now += Terms().grace_s
    feeds = []
    owner.feed_watchdog = lambda seconds: feeds.append(seconds) or ""
    cluster.run(1, 4)
    assert feeds == []
    assert cluster.record.terms == Terms(watchdog_s=5)
    owner.state = State.STOPPED
    cluster.run(0.1, 1)
    assert feeds


@pytest.mark.parametrize(("mute", "is_moved"), list(product(range(3), (False, True))))
def test_each_candidate_waits_for_the_turns_of_the_better_ones(mute, is_moved):
    cluster = RunnerWorld(started=False)
    cluster.run(1, 4)
    for nodeid in range(1, mute + 1):
        cluster.nodes[nodeid].store_hangs = True
    cluster.change(started=True, request=1, target=int(is_moved))
    if mute:
        assert cluster.run(PATIENCE_S * mute, 50 * mute) == []
    assert cluster.run(0.6, 6) == [mute + 1]


def test_after_a_cold_start_a_runner_waits_briefly_for_the_reports_of_the_others():
    cluster, preferred = running()
    cluster.change(started=False)
    cluster.run(1, 4)
    cluster.change(started=True)
    preferred.has_runner = False
    for node in cluster.nodes.values():
        node.restart()
    assert cluster.run(WARM_UP_S) == []
    assert cluster.run(1, 5) == [2]


@pytest.mark.parametrize("order", list(permutations((1, 2, 3))))
def test_a_service_leaves_and_fails_back_in_any_order_of_node_ids(order):
    first, second, _ = order
    cluster = RunnerWorld(prefer=order, failback=True)
    cluster.nodes[first].abandoned = True
    for _ in range(5):
        cluster.run(0.1, 1)
        assert all(record.terms == Terms() for record in cluster.snapshot.owners.values())
    cluster.nodes[first].state = State.FAILED
    assert cluster.run(0.5, 6) == [second]
    assert cluster.placement.eligibility.obstacle(first) == ""
    assert cluster.run(FAILBACK_S, 1) + cluster.run(0.5, 6) == [first]
    assert (cluster.record.failbacks, cluster.record.failback_to, cluster.record.ran_on) == (1, first, first)


@pytest.mark.parametrize("changes_units", [False, True])
def test_only_new_units_wait_for_the_report_of_a_silent_member(changes_units):
    """OWN-12."""
    cluster, _ = running()
    cluster.nodes[3].store_hangs = True
    resources = Resources(("b.service" if changes_units else "a.service",), check="tcp://a:1")
    cluster.change(resources=resources, revision=2, request=1, restart=1)
    assert cluster.run(1, 5) == ([] if changes_units else [1])


def test_a_report_follows_overlap_and_leaving_and_is_not_written_otherwise():
    cluster, _ = running()
    for cluster.overlap, leaving in (("two_node", False), ("", False), ("", True)):
        if leaving:
            cluster.nodes[3].runner.leave()
        cluster.run(0.5, 3)
        report = cluster.snapshot.reports[3]
        assert (report.overlap, report.leaving) == (cluster.overlap, leaving)
        version = cluster.version
        cluster.run(0.5, 2)
        assert cluster.version == version


def test_a_node_reports_only_on_units_that_it_has_examined():
    """OWN-12."""
    cluster, owner = running()
    owner.is_slow = True
    cluster.nodes[2].state = State.UNKNOWN
    cluster.change(resources=Resources(("b.service",)), revision=2)
    cluster.run(0.5, 4)
    assert list(cluster.placement.sightings.fitness) == [3]


def test_a_stop_without_quorum_says_so_and_the_end_of_a_block_allows_a_takeover_again():
    cluster, owner = running()
    owner.is_slow = True
    owner.term = ""
    cluster.run(4, 2)
    owner.term = "next"
    owner.state = State.BLOCKED
    cluster.run(0.3, 3)
    assert not cluster.record.terms.allows_takeover
    owner.state = State.STOPPED
    cluster.run(0.5, 5)
    assert "could not confirm quorum" in dict(owner.notes)["stopped"]
    assert (cluster.record.state, cluster.record.terms) == (State.RUNNING, Terms())


def test_a_runner_can_leave_beside_a_service_that_never_had_an_owner():
    cluster = RunnerWorld(started=False)
    cluster.nodes[1].runner.leave()
    cluster.run(0.3, 3)
    assert cluster.nodes[1].runner.shutdown.may_exit
