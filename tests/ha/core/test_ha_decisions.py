"""Where runners start, restart and move a service, given a perfect store and daemon."""

from math import inf

import pytest

from totemd.ha.core.documents import encode
from totemd.ha.core.model import DEFINITIONS, NODES, OWNERS, POLICY, Definition, Policy, Resources, Snapshot
from totemd.ha.core.ownership import Contender, LeaseState, Terms
from totemd.ha.core.ports import Condition
from totemd.ha.core.runner import Runner
from totemd.ha.core.service import FAILBACK_S, FAILURE_EXPIRY_S, LAST_RESORT_S


class Node:
    """A host and its only workload, on which everything succeeds at once."""

    detail = problem = warning = watchdog_error = ""
    condition = Condition.STOPPED
    deadline = deadline_at_write = inf
    token = withdrawals = 0
    has_store = True

    def __init__(self, cluster, nodeid):
        self.cluster, self.nodeid = cluster, nodeid
        self.restart()

    def restart(self):
        self.me = Contender(f"{self.nodeid} {self.cluster.now}", self.nodeid)
        self.runner, self.writes = Runner(self.me, self), []

    def workload(self, name, resources):
        self.resources = resources
        return self

    def start(self, token):
        if self.condition is Condition.STOPPED:
            self.cluster.starts.append(self.nodeid)
        self.condition, self.token = Condition.RUNNING, token

    def stop(self):
        self.condition = Condition.STOPPED

    def expire_at(self, deadline):
        self.deadline = deadline

    def write(self, path, data, if_version, done):
        self.deadline_at_write = self.deadline
        self.writes.append((done, self.cluster.put(path, data, if_version) if self.has_store else 0))

    def feed_watchdog(self, timeout_s):
        return self.watchdog_error if timeout_s else ""

    def withdraw(self):
        self.withdrawals += 1

    def note(self, name, event, text):
        pass


class Cluster:
    def __init__(self, **settings):
        self.now, self.version, self.files, self.starts, self.overlap = 0.0, 0, {}, [], ""
        self.nodes = {nodeid: Node(self, nodeid) for nodeid in (1, 2, 3)}
        self.put(f"{DEFINITIONS}/web", encode(Definition(Resources(("a.service",)), **settings)))

    def put(self, path, data, if_version=None):
        if if_version not in (None, self.files.get(path, (0,))[0]):
            return 0
        self.version += 1
        self.files[path] = self.version, data
        return self.version

    def run(self, seconds=2.0):
        """Take 20 steps. Return the nodes on which the service was started meanwhile."""
        self.starts = []
        present = {node.me.instance: nodeid for nodeid, node in self.nodes.items()}
        lease = LeaseState("" if self.overlap else "term", True, self.overlap, present, tuple(self.nodes))
        for _ in range(20):
            self.now += seconds / 20
            for node in self.nodes.values():
                writes, node.writes = node.writes, []
                for done, version in writes:
                    done(version, self.now)
                if node.has_store:
                    node.runner.observe(Snapshot(self.files), self.now, self.now)
                node.runner.polled(lease, self.now, self.now)
                node.runner.step(self.now)
        return self.starts


def test_a_failing_service_is_restarted_once_and_then_moved_until_the_failures_expire():
    cluster = Cluster(prefer=(3, 1), allow=(2, 3), failback=True)
    for _ in range(2):
        assert cluster.run() == [3]
        cluster.nodes[3].condition = Condition.FAILED
    assert cluster.run() + cluster.run(FAILURE_EXPIRY_S - 10) == [2]
    assert cluster.run(FAILBACK_S) + cluster.run(15) == [3]


@pytest.mark.parametrize("allow", [(2,), (1, 3), (1, 2, 3)])
def test_a_service_that_has_failed_on_every_node_is_retried_soon(allow):
    cluster = Cluster(allow=allow)
    for nodeid in sorted(allow * 2):
        assert cluster.run() == [nodeid]
        cluster.nodes[nodeid].condition = Condition.FAILED
    assert cluster.run() + cluster.run(LAST_RESORT_S / 2) == []
    assert cluster.run(LAST_RESORT_S) == [allow[0]]


@pytest.mark.parametrize("failback", [False, True])
def test_a_service_returns_to_its_preferred_node_only_with_failback(failback):
    cluster = Cluster(prefer=(2,), failback=failback)
    cluster.put(POLICY, encode(Policy(drained=(2,))))
    assert cluster.run() == [1]
    cluster.put(POLICY, encode(Policy()))
    assert cluster.run(FAILBACK_S - 1) == []
    assert cluster.run(10) == [2] * failback


def test_a_new_runner_adopts_a_frozen_service_and_sets_a_deadline_before_it_ends_maintenance():
    cluster = Cluster()
    cluster.run()
    cluster.put(POLICY, encode(Policy(maintenance=True)))
    cluster.run()
    owner, token = cluster.nodes[1], cluster.nodes[1].token
    owner.condition = Condition.STRAY
    owner.restart()
    assert (cluster.run(), owner.deadline, Snapshot(cluster.files).owners["web"].state) == ([], inf, "running")
    cluster.put(POLICY, encode(Policy()))
    assert (cluster.run(), owner.condition, owner.token) == ([], Condition.RUNNING, token)
    assert owner.deadline_at_write < inf


@pytest.mark.parametrize("overlap", ["", "an operator has overridden the expected votes"])
def test_a_new_runner_stops_what_its_predecessor_left_and_starts_it_with_a_new_token(overlap):
    cluster = Cluster()
    cluster.run()
    owner, token = cluster.nodes[1], cluster.nodes[1].token
    owner.condition, cluster.overlap = Condition.UNKNOWN, overlap
    owner.restart()
    cluster.run()
    owner.condition = Condition.STRAY
    assert cluster.run() == [1]
    assert owner.token > token


def test_a_service_does_not_start_without_its_watchdog():
    cluster = Cluster(terms=Terms(watchdog_s=5))
    cluster.nodes[1].watchdog_error = "the device is busy"
    assert cluster.run() == [2]


@pytest.mark.parametrize("path", [f"{DEFINITIONS}/web", POLICY, f"{OWNERS}/web~"])
def test_a_faulty_edit_stops_nothing(path):
    cluster = Cluster()
    cluster.run()
    cluster.put(path, b"{")
    assert (cluster.run(), cluster.nodes[1].condition) == ([], Condition.RUNNING)


def test_an_owner_that_cannot_record_its_stop_withdraws():
    cluster = Cluster()
    cluster.run()
    owner = cluster.nodes[1]
    owner.has_store = False
    assert (cluster.run(10), owner.withdrawals) == ([], 0)
    owner.runner.leave()
    assert (cluster.run(6), owner.withdrawals) == ([], 1)


def test_a_stopped_service_of_a_lost_owner_is_released_after_the_takeover_wait():
    cluster = Cluster(allow=(1,))
    cluster.run()
    del cluster.nodes[1]
    cluster.put(f"{DEFINITIONS}/web", encode(Definition(Resources(("a.service",)), allow=(1,), started=False)))
    for seconds, is_owned in ((Terms().takeover_s, True), (1.0, False)):
        assert cluster.run(seconds) == []
        assert bool(Snapshot(cluster.files).owners["web"].owner.instance) == is_owned


def test_a_timeout_that_the_watchdog_rejects_fails_only_the_service_that_needs_it():
    cluster = Cluster(terms=Terms(watchdog_s=60))
    cluster.nodes = {1: (owner := cluster.nodes[1])}
    cluster.run()
    owner.workload = Node(cluster, 1).workload
    owner.feed_watchdog = lambda timeout_s: "too short" if timeout_s == 3 else ""
    cluster.put(f"{DEFINITIONS}/db", encode(Definition(Resources(("b.service",)), Terms(watchdog_s=3))))
    assert (cluster.run(), owner.condition) == ([], Condition.RUNNING)
    assert [one.last_failure for one in Snapshot(cluster.files).reports[1].services] == ["", "too short"]


def test_a_report_that_reads_back_as_invalid_is_not_rewritten_in_a_loop():
    cluster = Cluster()
    put = cluster.put
    cluster.put = lambda path, data, if_version: put(path, b"" if path.startswith(NODES) else data, if_version)
    cluster.run()
    version = cluster.version
    cluster.run()
    assert cluster.version == version


@pytest.mark.parametrize(("unseen_s", "starts"), [(0.05, [3]), (0.5, [3]), (3.0, [])])
def test_a_move_waits_briefly_for_a_target_that_the_owner_has_not_seen_yet(unseen_s, starts):
    cluster = Cluster()
    assert cluster.run() == [1]
    target = cluster.nodes.pop(3)
    cluster.run()
    cluster.put(f"{DEFINITIONS}/web", encode(Definition(Resources(("a.service",)), request=1, target=3)))
    assert cluster.run(unseen_s) == []
    cluster.nodes[3] = target
    assert cluster.run() == starts
    assert Snapshot(cluster.files).owners["web"].request == 1
