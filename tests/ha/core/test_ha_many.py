"""What keeps the cost of many services low: sleeping standbys, amended reports and a bounded entry."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from test_ha_decisions import RunnerWorld, running

from totemd.ha.core.lifecycle.service import Service
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.observation import Activity
from totemd.ha.core.model.paths import NODES, amendment_path
from totemd.ha.core.model.reports import Caveat, Fitness, ManagedUnit, StoredObservation
from totemd.ha.core.model.signals import SIGNAL_TURN_S, SIGNALS_MAX, Signal, Signals, as_entry, sendable
from totemd.ha.core.node import runner
from totemd.ha.core.node.reporter import AMENDMENTS_MIN, REPORT_BYTES_MAX, Reporter
from totemd.limits import FEW_SERVICES_MAX, SERVICES_MAX
from totemd.ownership.states import State
from totemd.record import replace

WHOLE = f"{NODES}/1"


def test_polls_reach_only_what_a_node_owns_and_a_copy_is_still_stopped(monkeypatch):
    cluster, owner = running(5)
    cluster.run(10)
    polled = set()
    original = Service.polled
    monkeypatch.setattr(Service, "polled", lambda self, *rest: (polled.add(self), original(self, *rest)))
    cluster.run(10)
    assert polled == set(owner.runner.services.values())
    cluster.nodes[2].state = State.STRAY
    cluster.run(0.1, 1)
    assert cluster.nodes[2].state is State.STOPPED


def test_a_cluster_at_rest_makes_no_new_plan(monkeypatch):
    cluster, _ = running(5)
    cluster.run(10)
    plans = []
    original = runner.plan
    monkeypatch.setattr(runner, "plan", lambda *arguments: plans.append(arguments) or original(*arguments))
    cluster.run(10)
    assert not plans
    cluster.change(started=False)
    cluster.run()
    assert plans


def test_a_claim_after_a_long_sleep_counts_from_the_last_poll():
    cluster = RunnerWorld(started=False, prefer=(1,))
    cluster.run(100)
    node = cluster.nodes[1]
    assert not node.runner.awake
    cluster.change(started=True)
    later = cluster.now + 0.1
    node.runner.observe(cluster.snapshot, later, later)
    node.runner.step(later)
    for done, version in node.writes:
        done(version, later)
    assert node.runner.services["web"].ownership.stop_at == cluster.now + 3


def test_only_bystanders_wait_for_a_later_step(monkeypatch):
    cluster, owner = running(5)
    cluster.run(10)
    monkeypatch.setattr(runner, "BYSTANDERS_PER_STEP", 3)
    for node, rests in ((owner, [True, True]), (cluster.nodes[2], [False, True])):
        for name in node.workloads:
            node.runner.workload_changed(name)
        assert [node.runner.step(cluster.now) > cluster.now for _ in rests] == rests


def test_new_services_are_stepped_a_few_at_a_time_and_sleep_until_they_are_examined(monkeypatch):
    monkeypatch.setattr(runner, "BYSTANDERS_PER_STEP", 3)
    cluster = RunnerWorld(7)
    node = cluster.nodes[1]
    node.runner.observe(cluster.snapshot, 0, 0)
    for workload in node.workloads.values():
        workload.state = State.UNKNOWN
    node.runner.polled(cluster.lease(node), 0, 0)
    for count in (3, 3, 1):
        node.runner.step(0)
        assert len(node.runner.stepped) == count
    assert not node.runner.awake


def test_bystanders_give_way_to_a_start(monkeypatch):
    cluster = RunnerWorld(9, started=False, prefer=(1,))
    cluster.run(10)
    node = cluster.nodes[1]
    node.start = lambda _token: setattr(node, "state", State.STARTING)
    cluster.change(started=True)
    cluster.run(0.5, 10)
    monkeypatch.setattr(runner, "BYSTANDERS_PER_STEP", 2)
    for name in node.workloads.keys() - {"web"}:
        node.runner.workload_changed(name)
    for later_s, count in ((0, 2), (0, 0), (runner.BYSTANDER_PAUSE_S, 2)):
        next_at = node.runner.step(cluster.now + later_s)
        assert len(set(node.runner.stepped) - {"web"}) == count
        assert count or next_at > cluster.now


def test_the_wait_for_other_nodes_begins_when_this_one_has_looked():
    cluster = RunnerWorld()
    for node in cluster.nodes.values():
        node.state = State.UNKNOWN
    cluster.run(100)
    cluster.nodes[1].state = State.STOPPED
    assert not cluster.run(50)
    assert cluster.run(20) == [1]


class Reporting:
    """A reporter that has published two entries in a cluster with `count` services."""

    def __init__(self, count=FEW_SERVICES_MAX + 1):
        self.cluster = RunnerWorld(count)
        self.node = self.cluster.nodes[1]
        self.reporter = Reporter(self.node.me, self.node)
        self.publish(a=Fitness("a"), b=Fitness("b"))

    def publish(self, **entries):
        """Return the paths that are written."""
        cluster = self.cluster
        before = cluster.version
        for name, fitness in entries.items():
            self.reporter.update(name, fitness)
        cluster.now += 1
        self.reporter.observe(cluster.snapshot, cluster.now)
        self.reporter.step(cluster.now, "", leaving=False)
        while self.node.writes:
            done, version = self.node.writes.pop()
            done(version, cluster.now)
        return [path for path, (version, _) in cluster.files.items() if version > before]


def test_a_change_writes_only_its_own_entry_until_the_amendments_are_folded():
    """OWN-35."""
    site = Reporting()
    paths = [amendment_path(1, number) for number in range(AMENDMENTS_MIN + 1)]
    for revision, path in enumerate([*paths, WHOLE, paths[0]], 1):
        assert site.publish(a=Fitness("a", revision)) == [path]
        snapshot = site.cluster.snapshot
        assert snapshot.fitness[1] == {"a": Fitness("a", revision), "b": Fitness("b")}
        assert snapshot.report_versions[1] == site.cluster.version
        assert (b'"b"' in site.cluster.files[path][1]) == (path == WHOLE)
    assert site.publish() == []


def test_few_services_need_no_amendments():
    assert Reporting(FEW_SERVICES_MAX).publish(a=None) == [WHOLE]
    assert Reporting().publish(a=Fitness("a", stray=True)) == [amendment_path(1, 0)]


def test_a_new_runner_does_not_inherit_amendments():
    site = Reporting()
    site.publish(a=Fitness("a", 1))
    site.node.restart()
    site.reporter = Reporter(site.node.me, site.node)
    site.publish(a=Fitness("a", stray=True))
    assert site.cluster.snapshot.fitness[1]["a"].stray


FAULTS = st.sampled_from(["", "", "", "refused", "unacknowledged", "deleted"])


@given(st.lists(st.tuples(st.sampled_from("abc"), st.integers(0, 3), FAULTS), max_size=12))
@example([("b", 1, "refused"), ("a", 0, ""), ("b", 0, ""), ("b", 1, ""), ("a", 0, "deleted"), ("a", 1, "")])
def test_readers_get_the_current_entries_after_any_failed_writes(changes):
    site = Reporting()
    has_deleted = False
    expected = dict(site.cluster.snapshot.fitness[1])
    for name, revision, fault in changes:
        expected[name] = Fitness(name, revision) if revision else None
        site.node.has_store = fault != "refused"
        site.node.loses_replies = fault == "unacknowledged"
        if fault == "deleted":
            site.cluster.files.pop(amendment_path(1, 0), None)
            has_deleted = True
        site.publish(**{name: expected[name]})
        if has_deleted:
            # If the lost amendments cancelled each other out, the writer only notices when it reads the next one.
            site.publish()
        if site.node.has_store:
            assert site.cluster.snapshot.fitness[1] == {key: entry for key, entry in expected.items() if entry}


@pytest.mark.slow
def test_the_largest_report_fits_into_a_file():
    site = Reporting()
    text = "\U0001f41f" * 300
    lists = (Caveat("kind:unit", text),), (ManagedUnit("a.service", text),)
    seen = StoredObservation(Activity.PRESENT, text)
    names = [f"{number:063}" for number in range(SERVICES_MAX - 2)]
    entry = Fitness("", 2**40, text, True, 9, text, *lists, observation=seen)
    entry = replace(entry, conditions=(Condition("kind", "u" * 250, text, Effect.BARS, text),) * 3)
    site.publish(**{name: replace(entry, name=name) for name in names})
    assert len(site.cluster.files[WHOLE][1]) <= REPORT_BYTES_MAX
    assert sum(entry.stray for entry in site.cluster.snapshot.reports[1].services) == len(names)


def test_copies_and_failed_stops_are_always_signalled_and_releases_take_turns():
    signals = {f"s{number}": Signal(1) for number in range(250)}
    signals |= {"y": Signal(stray=True), "z": Signal(state="blocked")}
    turns = [sendable(signals, signals, turn * SIGNAL_TURN_S) for turn in range(3)]
    assert all(len(sent) == SIGNALS_MAX and {"y", "z"} <= sent.keys() for sent in turns)
    assert set().union(*turns) == signals.keys()


@pytest.mark.parametrize(("count", "held_max"), [(SIGNALS_MAX, SIGNALS_MAX), (SIGNALS_MAX + 1, 150), (900, 1000)])
def test_every_copy_holds_back_its_service_even_if_the_entry_is_full(count, held_max):
    names = [f"s{number}" for number in range(1000)]
    copies = dict.fromkeys(names[:count], Signal(stray=True))
    announced = Signals({"me": 1}, [as_entry("me", sendable(copies, names, 0))])
    held = {name for name in names if announced.about(name) == {"me": Signal(stray=True)}}
    assert held >= copies.keys()
    assert len(held) <= held_max


def test_a_store_without_room_for_an_amendment_gets_the_whole_report():
    site = Reporting()
    put = site.cluster.put
    site.cluster.put = lambda path, *rest: put(path, *rest) if path in site.cluster.files else 0
    assert site.publish(a=Fitness("a", 1)) + site.publish() == [WHOLE]
    assert site.cluster.snapshot.fitness[1]["a"].revision == 1


def test_first_entries_are_gathered_unless_they_show_a_copy():
    site = Reporting()
    for name, stray in (("c", False), ("d", True)):
        site.reporter.update(name, Fitness(name, stray=stray))
        site.reporter.step(site.cluster.now, "", leaving=False)
        assert bool(site.node.writes) == stray
