"""Hosts that shut down in any order (OWN-18, OWN-19, OWN-21). The simulator adds real daemons and the witness."""

import random

import pytest
from test_ha_decisions import Node, RunnerWorld, Workload

from totemd.documents import encode
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.reports import Exposure, ManagedUnit, Mirror
from totemd.ha.core.node.shutdown import ANSWER_S, LINGER_S, STAY_S
from totemd.ha.core.ports import Purpose
from totemd.ownership.marks import STEPS, Mark
from totemd.ownership.rules import Terms
from totemd.ownership.states import State
from totemd.record import replace

TICK_S = 0.25
CHAIN = ("web", "s1", "s2")
"""Each service starts after the next."""


def seeds(count):
    return pytest.mark.parametrize("seed", [pytest.param(n, marks=[pytest.mark.slow] * (n != 1)) for n in range(count)])


class Site(RunnerWorld):
    """Stops take time, marks and replies are late, and a daemon votes for a while after its runner has exited."""

    def __init__(self, seed=0, votes=(1, 1, 1), homes=(1, 1, 1), stop_s=3.0, **settings):
        super().__init__(len(CHAIN), **settings)
        self.draw, self.votes, self.stop_s = random.Random(seed), dict(enumerate(votes, 1)), stop_s
        self.nodes = {nodeid: Node(self, nodeid) for nodeid in self.votes}
        self.marks, self.orders, self.off_at, self.stops, self.log = dict.fromkeys(self.votes, 0), {}, {}, {}, []
        for index, (name, home) in enumerate(zip(CHAIN, homes, strict=True)):
            new = replace(self.snapshot.definitions[name], prefer=(home,), after=CHAIN[index + 1 : index + 2])
            self.put(f"{DEFINITIONS}/{name}", encode(new))
            for node in self.nodes.values():
                node.workloads.setdefault(name, Workload(node, name)).is_slow = True
        self.wait(15, lambda: len(self.homes()) == len(CHAIN))
        self.wait(1)

    def homes(self):
        workloads = (one for node in self.nodes.values() for one in node.workloads.values())
        return {one.name: one.node.nodeid for one in workloads if one.state is State.RUNNING}

    def suffice(self, nodeids):
        return 2 * sum(map(self.votes.get, nodeids)) > sum(self.votes.values())

    def lease(self, node):
        lease = replace(super().lease(node), members=tuple(self.marks))
        staying = [nodeid for nodeid, marks in self.marks.items() if not marks & Mark.GOING]
        marks = tuple(int(marks | self.orders.get(nodeid, 0)) for nodeid, marks in self.marks.items())
        lease = replace(lease, marks=marks, loses_quorum=not self.suffice(staying))
        return lease if self.suffice(self.marks) else replace(lease, term="", quorate=False, present=None)

    def power_off(self, *nodeids):
        for nodeid in nodeids:
            self.nodes[nodeid].runner.leave(purpose=Purpose.SHUTDOWN)

    def boot(self, nodeid):
        node = self.nodes[nodeid]
        node.restart("later")
        node.has_runner, node.has_store, self.marks[nodeid] = True, True, 0
        del self.off_at[nodeid]

    def wait(self, seconds, is_over=lambda: False, tick_s=TICK_S):
        """Return the nodes on which a service was started meanwhile."""
        self.starts, until = [], self.now + seconds
        while self.now < until and not is_over():
            self.now += tick_s
            for node in self.draw.sample(list(self.nodes.values()), len(self.nodes)):
                if node.has_runner:
                    self._tick(node)
                elif self.now >= self.off_at[node.nodeid]:
                    self.marks.pop(node.nodeid, None)
        return self.starts

    def _tick(self, node):
        if self.draw.random() < 0.5 or self.now % 1 == 0:
            self.marks[node.nodeid] = node.runner.shutdown.marks
        self._step(node)
        for one in node.workloads.values():
            if one.state is State.STOPPING and one not in self.stops:
                self.stops[one] = self.now
                self.log.append(("stopping", one.name))
            elif one.state is State.STOPPING and self.now >= self.stops[one] + self.stop_s:
                one.state = State.STOPPED
                self.log.append(("stopped", one.name))
                del self.stops[one]
        if node.runner.shutdown.may_exit:
            node.has_runner, self.off_at[node.nodeid] = False, self.now + self.draw.uniform(0, 3)

    def check_stopped_cleanly(self):
        for one in (one for node in self.nodes.values() for one in node.workloads.values()):
            assert (one.state, one.killed) == (State.STOPPED, False)
            assert getattr(one, "purpose", None) is not Purpose.DEADLINE


IN_ORDER = [(event, name) for name in CHAIN for event in ("stopping", "stopped")]


def drawn(seed, *, weighted=True):
    draw = random.Random(seed)
    votes = [draw.choice((1, 1, 1, 2, 3)) if weighted else 1 for _ in range(draw.randint(3 - 2 * weighted, 5))]
    return Site(seed, votes, [draw.randint(1, len(votes)) for _ in CHAIN], draw.choice((0.1, 7, 25)))


@seeds(60)
def test_all_hosts_power_off_at_any_offsets_and_the_services_return(seed):
    site = drawn(seed)
    spread_s = site.draw.choice((1, 4, 20))
    for nodeid in site.draw.sample(list(site.nodes), len(site.nodes)):
        site.power_off(nodeid)
        starts = site.wait(site.draw.uniform(0, spread_s))
        assert not any(site.nodes[one].runner.shutdown.is_going for one in starts)
    assert (site.wait(3 * site.stop_s + 25, lambda: not site.marks), site.marks) == ([], {})
    site.check_stopped_cleanly()
    for nodeid in site.draw.sample(list(site.nodes), len(site.nodes)):
        if not site.suffice(site.marks):
            site.boot(nodeid)
    assert len(site.wait(20, lambda: len(site.homes()) == len(CHAIN))) == len(CHAIN)


@seeds(30)
def test_no_guest_moves_to_a_host_that_powers_off_seconds_later(seed):
    site, starts = drawn(seed), []
    for node in site.draw.sample(list(site.nodes.values()), len(site.nodes)):
        node.units, node.runner.shutdown.is_poweroff = (ManagedUnit("ha-qemu@web.service"),), True
        site.power_off(node.nodeid)
        starts += site.wait(20 / len(site.nodes))
    starts += site.wait(3 * site.stop_s + 25, lambda: not site.marks)
    assert (starts, site.marks, site.log) == ([], {}, IN_ORDER)
    site.check_stopped_cleanly()


@pytest.mark.parametrize("homes", [(2, 2, 1), (1, 1, 1)])
def test_a_host_that_loses_quorum_in_its_poweroff_uses_the_grace_period_to_stop(homes):
    site = Site(homes=homes, stop_s=15, terms=Terms(10, 10))
    site.nodes[1].runner.shutdown.is_poweroff = True
    site.power_off(1)
    site.wait(3)
    for nodeid in (2, 3):
        site.nodes[nodeid].has_runner, site.off_at[nodeid] = False, site.now
    site.wait(25)
    assert {(one.state, one.killed) for one in site.nodes[1].workloads.values()} == {(State.STOPPED, False)}


def test_services_run_on_while_a_host_waits_in_vain_for_others_to_follow():
    site = Site(homes=(2, 2, 1))
    site.nodes[1].runner.shutdown.is_poweroff = True
    site.power_off(1)
    assert (site.wait(LINGER_S - 1), site.log) == ([], [])
    assert site.wait(site.stop_s + 4) == [3]


@seeds(30)
def test_hosts_that_take_quorum_with_them_have_all_services_stopped_in_order(seed):
    site = drawn(seed)
    staying = site.draw.sample(list(site.nodes), len(site.nodes))
    while site.suffice(staying) or (staying and site.draw.random() < 0.5):
        site.power_off(staying.pop())
    site.wait(3 * site.stop_s + 25, lambda: set(site.marks) == set(staying))
    assert (set(site.marks), site.log[-4:]) == (set(staying), IN_ORDER[-4:])
    site.check_stopped_cleanly()


@seeds(10)
def test_a_rolling_reboot_stops_nothing_elsewhere_and_waits_for_nobody(seed):
    site = drawn(seed, weighted=False)
    for nodeid, node in site.nodes.items():
        own, site.log = {name for name, home in site.homes().items() if home == nodeid}, []
        site.power_off(nodeid)
        site.wait(1.5 + len(own) * (site.stop_s + 2), lambda node=node: not node.has_runner)
        assert not node.has_runner
        site.wait(6)
        site.boot(nodeid)
        site.wait(2)
        assert ({name for _, name in site.log}, len(site.homes())) == (own, len(CHAIN))


def test_runners_that_merely_restart_stop_nothing_elsewhere():
    site = Site()
    for nodeid in (2, 3):
        site.nodes[nodeid].runner.leave()
    site.wait(TICK_S)
    assert (sorted(site.off_at), site.log, site.marks[1]) == ([2, 3], [], 0)


def test_a_node_that_returns_calls_the_shutdown_off():
    site = Site(stop_s=10)
    for nodeid in (2, 3):
        site.power_off(nodeid)
        site.wait(5)
    site.boot(2)
    assert (site.wait(15), site.log, sorted(site.marks)) == ([1], IN_ORDER[:2], [1, 2])


@pytest.mark.parametrize("without_store", [(1,), (2, 3), (1, 2, 3)])
def test_votes_and_order_need_no_store(without_store):
    site = Site(homes=(2, 1, 1), stop_s=7)
    for nodeid in without_store:
        site.nodes[nodeid].has_store = False
    site.power_off(1, 2, 3)
    site.wait(50, lambda: not site.marks)
    assert (site.marks, site.log) == ({}, IN_ORDER)
    site.check_stopped_cleanly()


@pytest.mark.parametrize("after_s", [0, 3])
def test_the_votes_outlast_a_stall_of_the_owners_runner(after_s):
    site = Site(stop_s=6, terms=Terms(10, 2))
    site.power_off(2, 3)
    site.wait(after_s)
    site.nodes[1].term = ""
    site.wait(6)
    site.nodes[1].term = "next"
    site.wait(30, lambda: len(site.off_at) == 2)
    # A runner that cannot confirm quorum stops all at once, to finish before the deadline.
    assert (sorted(site.off_at), sorted(site.log)) == ([2, 3], sorted(IN_ORDER))
    site.check_stopped_cleanly()


@pytest.mark.parametrize(
    ("obstacle", "limit_s"),
    [
        ("blocked", 8),
        ("frozen", 3),
        ("no quorum", ANSWER_S + 2),
        pytest.param("endless", STAY_S, marks=pytest.mark.slow),
    ],
)
def test_the_wait_is_bounded(obstacle, limit_s):
    site = Site(stop_s=10 * STAY_S)
    owner = site.nodes[1]
    for name, definition in site.snapshot.definitions.items():
        site.put(f"{DEFINITIONS}/{name}", encode(replace(definition, after=(), maintenance=obstacle == "frozen")))
    site.power_off(2, 3)
    site.wait(3)
    for one in owner.workloads.values() if obstacle == "blocked" else ():
        one.state = State.BLOCKED
    if obstacle == "no quorum":
        site.votes[4] = 3
    began = site.now
    site.wait(limit_s, lambda: len(site.off_at) == 2, tick_s=1)
    assert (sorted(site.off_at), site.now - began >= limit_s - 5) == ([2, 3], True)


def test_a_kill_at_the_deadline_is_no_ordinary_stop():
    site = Site(homes=(1, 2, 2), stop_s=8)
    site.power_off(1)
    site.votes[4] = 3
    site.wait(10)
    assert [event for event, text in site.nodes[1].notes if "killed" in text] == ["failed", "stopped"]


@seeds(15)
def test_an_order_stops_everything_in_place_and_its_end_restores_the_placement(seed):
    site = drawn(seed)
    homes, site.orders = site.homes(), {1: STEPS["stop"]}
    assert site.wait(3 * site.stop_s + 10, lambda: set(site.marks.values()) == {Mark.DONE}) == []
    assert (site.log, set(site.marks.values())) == (IN_ORDER, {Mark.DONE})
    site.orders = {}
    site.wait(10, lambda: site.homes() == homes)
    assert site.homes() == homes


def test_only_hosts_that_have_seen_the_whole_order_power_off():
    site = Site()

    def told(step):
        site.orders = {2: STEPS[step]}
        site.wait(1)
        return [nodeid for nodeid, node in site.nodes.items() if node.runner.shutdown.must_power_off]

    assert [told("others"), told("stop"), told("others")] == [[], [], [1, 3]]
    site.nodes[3].restart("later")
    assert [told("others"), told("self")] == [[1], [2]]


@pytest.mark.parametrize(("mirrors", "is_poweroff"), [(True, True), (True, False), (False, True)])
def test_a_standby_that_powers_off_mirrors_until_the_owner_could_have_followed(mirrors, is_poweroff):
    site = Site()
    shutdown = site.nodes[2].runner.shutdown
    shutdown.is_poweroff = is_poweroff
    if mirrors:
        site.nodes[2].workloads["web"].exposure = Exposure(mirrors=(Mirror("r0"),))
    site.power_off(2)
    site.wait(LINGER_S - 1, lambda: shutdown.may_exit)
    assert shutdown.may_exit != (mirrors and is_poweroff)
    site.wait(3)
    assert shutdown.may_exit
