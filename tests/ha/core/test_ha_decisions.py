"""Where runners start, restart and move a service, given a perfect store and daemon."""

from math import inf
from unittest.mock import MagicMock

import pytest

from markers import slow
from totemd.client.records import Votes
from totemd.documents import encode
from totemd.ha.core.lifecycle.examination import NO_RUNNER_WAIT_S, SILENT_RUNNER_WAIT_S
from totemd.ha.core.lifecycle.failback import FAILBACK_S, PROVEN_S
from totemd.ha.core.lifecycle.inheritance import ADOPT_S
from totemd.ha.core.lifecycle.leaving import IDLE_TENURE_S
from totemd.ha.core.lifecycle.service import Service
from totemd.ha.core.local.incidents import FAILURE_EXPIRY_S, LAST_RESORT_S, WARNING_S
from totemd.ha.core.model.definitions import Definition, Policy, Resources
from totemd.ha.core.model.entries import as_condition
from totemd.ha.core.model.observation import (
    CLEAR,
    UNEXAMINED,
    Observation,
    combine,
    maybe_present,
    present,
    unable,
    unseen,
)
from totemd.ha.core.model.paths import DEFINITIONS, NODES, OWNERS, POLICY
from totemd.ha.core.model.reports import Caveat, Exposure, ManagedUnit
from totemd.ha.core.model.signals import Signals, as_entry
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.node.daemon_restart import RESTART_GRACE_S, SETTLED_S
from totemd.ha.core.node.reporter import REPORT_BYTES_MAX
from totemd.ha.core.node.runner import Runner
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.ports import Purpose
from totemd.ha.forecast.voters import Replica
from totemd.ha.status import View
from totemd.limits import FEW_SERVICES_MAX
from totemd.ownership.migration import Transfer
from totemd.ownership.rules import AUTOMATIC, FROZEN, MANUAL, Contender, LeaseState, Terms, reservation
from totemd.ownership.states import State
from totemd.record import replace


class Workload:
    """Everything succeeds at once, unless `is_slow` holds up a stop. Changes are told to the runner."""

    detail = "details"
    problem = unconfirmed = check_result = ""
    probed = CLEAR
    warnings = units = ()
    exposure = Exposure()
    transfer = Transfer()
    abandoned = is_slow = killed = False
    is_excused = is_intact = lacks_mount = False
    running_job = None
    started_versions = ()
    state = State.STOPPED
    deadline = inf
    stop_ends_by = 1e9
    start_timeouts_s = 0
    token = overdue_s = 0

    def __init__(self, node, name):
        self.node, self.name = node, name

    def __setattr__(self, key, value):
        super().__setattr__(key, value)
        if key in ("state", "problem", "unconfirmed", "warnings", "units", "check_result", "probed", "lacks_mount"):
            self.node.runner.workload_changed(self.name)

    @property
    def is_recorded(self):
        return self.state is not State.STOPPED and (self.state is not State.UNKNOWN or bool(self.token))

    @property
    def observation(self):
        if self.state is State.UNKNOWN:
            return UNEXAMINED
        parts = CLEAR if self.state is State.STOPPED else present(self.detail)
        if self.unconfirmed:
            parts = unseen(self.unconfirmed, parts)
        warnings = Observation(conditions=tuple(map(as_condition, self.warnings)))
        return combine(parts, unable(self.problem), self.probed, warnings)

    def configure(self, definition):
        self.definition = definition

    def hold_jobs(self, *, is_held):
        self.holds_jobs = is_held

    def readdress(self):
        self.resources = self.definition.resources
        self.node.runner.workload_changed(self.name)

    def start(self, token):
        if self.state is State.STOPPED:
            self.node.cluster.starts.append(self.node.nodeid)
        self.state, self.token = State.RUNNING, token

    def stop(self, purpose):
        self.purpose = purpose
        self.state = State.STOPPING if self.is_slow else State.STOPPED

    def kill(self):
        self.killed = True

    def expire_at(self, deadline):
        self.deadline = inf if deadline is None else deadline

    def close(self):
        assert self.state is State.STOPPED


class Node(Workload):
    """A host, and also its workload for the service "web"."""

    watchdog_error = ""
    deadline_at_write = inf
    has_store = has_runner = True
    store_hangs = loses_replies = False
    term = "term"
    """Empty while the daemon is down."""

    def __init__(self, cluster, nodeid):
        super().__init__(self, "web")
        self.cluster, self.nodeid, self.workloads, self.notes = cluster, nodeid, {"web": self}, []
        self.kept_warnings = {}
        self.restart()

    def restart(self, boot_id="first", unstable_until=-inf):
        self.me = Contender(f"{self.nodeid} {self.cluster.now}", self.nodeid, f"machine {self.nodeid}")
        self.runner, self.writes = Runner(self.me, self, boot_id, unstable_until=unstable_until), []

    def workload(self, name, definition):
        workload = self.workloads.setdefault(name, Workload(self, name))
        if not (workload.is_intact and workload.state is State.STRAY):
            workload.resources = definition.resources
        return workload

    def write(self, path, data, if_version, done):
        self.deadline_at_write = self.deadline
        version = self.cluster.put(path, data, if_version) if self.has_store else 0
        self.writes.append((done, 0 if self.loses_replies else version))

    def feed_watchdog(self, timeout_s):
        self.fed_at = self.cluster.now
        return self.watchdog_error if timeout_s else ""

    def label(self, nodeid):
        return f"n{nodeid}"

    def note(self, name, event, text):
        self.notes.append((event, text))

    def stored_warnings(self, name):
        return self.kept_warnings.get(name, ())

    def store_warnings(self, name, warnings):
        self.kept_warnings[name] = warnings

    def log_bug(self, name, error):
        raise error


class RunnerWorld:
    def __init__(self, count=1, **settings):
        self.now, self.version, self.files, self.starts, self.overlap = 0.0, 0, {}, [], ""
        self.nodes, self._snapshot = {nodeid: Node(self, nodeid) for nodeid in (1, 2, 3)}, None
        self.put(f"{DEFINITIONS}/web", encode(Definition(Resources(("a.service",)), **settings)))
        for number in range(1, count):
            self.put(f"{DEFINITIONS}/s{number}", encode(Definition(Resources((f"s{number}.service",)), **settings)))

    def put(self, path, data, if_version=None):
        if if_version not in (None, self.files.get(path, (0,))[0]):
            return 0
        self.version += 1
        self.files[path] = self.version, data
        return self.version

    def change(self, **settings):
        self.put(f"{DEFINITIONS}/web", encode(replace(self.snapshot.definitions["web"], **settings)))

    @property
    def snapshot(self):
        self._snapshot = Snapshot(self.files, self._snapshot)
        return self._snapshot

    @property
    def record(self):
        return self.snapshot.owners["web"]

    @property
    def present(self):
        nodes = [node for node in self.nodes.values() if node.has_runner and node.term]
        return {node.me.instance: node.nodeid for node in nodes}

    @property
    def entries(self):
        return tuple(node.runner.entry() for node in self.nodes.values())

    @property
    def placement(self):
        announced = Signals(self.present, self.entries)
        return Placement(self.snapshot, self.present, "web", self.snapshot.definitions["web"], announced)

    def run(self, seconds=2.0, steps=20):
        """Return the nodes on which a service was started meanwhile."""
        self.starts = []
        for _ in range(steps):
            self.now += seconds / steps
            for node in self.nodes.values():
                if node.has_runner:
                    self._step(node)
        return self.starts

    def lease(self, node):
        lease = LeaseState("" if self.overlap else node.term, True, self.overlap, self.present, tuple(self.nodes))
        return replace(lease, entries=self.entries)

    def _step(self, node):
        if not node.store_hangs:
            writes, node.writes = node.writes, []
            for done, version in writes:
                done(version, self.now)
            if node.has_store:
                node.runner.observe(self.snapshot, self.now, self.now)
        node.runner.polled(self.lease(node) if node.term else LeaseState(), self.now, self.now)
        assert any(node.runner.step(self.now) > self.now for _ in range(10)), "the runner never rests"


def running(count=1, **settings):
    """Return a cluster whose services run on node 1, and that node."""
    cluster = RunnerWorld(count, **{"revision": 1, "prefer": (1,)} | settings)
    assert cluster.run() == [1] * count
    return cluster, cluster.nodes[1]


def test_a_failing_service_is_restarted_once_and_then_moved_until_the_failures_expire():
    cluster = RunnerWorld(prefer=(3, 1), allow=(2, 3), failback=True)
    for _ in range(2):
        assert cluster.run() == [3]
        cluster.nodes[3].state = State.FAILED
    assert cluster.run() + cluster.run(FAILURE_EXPIRY_S - 10) == [2]
    assert cluster.run(FAILBACK_S) + cluster.run(15) == [3]


@pytest.mark.parametrize("allow", [(2,), (1, 3), (1, 2, 3)])
def test_a_service_that_has_failed_on_every_node_is_retried_soon(allow):
    cluster = RunnerWorld(allow=allow)
    for nodeid in sorted(allow * 2):
        assert cluster.run() == [nodeid]
        cluster.nodes[nodeid].state = State.FAILED
    assert cluster.run() + cluster.run(LAST_RESORT_S / 2) == []
    assert cluster.run(LAST_RESORT_S) == [allow[0]]


@pytest.mark.parametrize("failback", [False, True])
def test_a_service_returns_to_its_preferred_node_only_with_failback(failback):
    cluster = RunnerWorld(prefer=(2,), failback=failback)
    cluster.put(POLICY, encode(Policy(drained=(2,))))
    assert cluster.run() == [1]
    cluster.put(POLICY, encode(Policy()))
    assert cluster.run(FAILBACK_S - 1) == []
    assert cluster.run(10) == [2] * failback


def test_a_new_runner_adopts_a_frozen_service_and_sets_a_deadline_before_it_ends_maintenance():
    cluster = RunnerWorld()
    cluster.run()
    cluster.put(POLICY, encode(Policy(maintenance=True)))
    cluster.run()
    owner, token = cluster.nodes[1], cluster.nodes[1].token
    owner.state = State.STRAY
    owner.restart()
    assert (cluster.run(), owner.deadline, Snapshot(cluster.files).owners["web"].state) == ([], inf, "running")
    cluster.put(POLICY, encode(Policy()))
    assert (cluster.run(), owner.state, owner.token) == ([], State.RUNNING, token)
    assert owner.deadline_at_write < inf


@pytest.mark.parametrize("restarts", [1, 2, 3])
def test_a_stop_goes_on_when_the_runner_restarts_during_maintenance(restarts):
    cluster = RunnerWorld()
    cluster.run()
    owner, token = cluster.nodes[1], cluster.nodes[1].token
    owner.is_slow = True
    for maintenance in (False, *[True] * restarts):
        owner.state = State.STRAY
        owner.restart()
        cluster.run()
        cluster.put(POLICY, encode(Policy(maintenance=True)))
        cluster.run()
        assert owner.state is State.STOPPING, maintenance
    cluster.put(POLICY, encode(Policy()))
    assert (cluster.run(), owner.state) == ([], State.STOPPING)
    owner.state = State.STOPPED
    assert cluster.run() == [1]
    assert owner.token > token


@pytest.mark.parametrize("overlap", ["", "an operator has overridden the expected votes"])
def test_a_new_runner_stops_what_its_predecessor_left_and_starts_it_with_a_new_token(overlap):
    cluster = RunnerWorld()
    cluster.run()
    owner, token = cluster.nodes[1], cluster.nodes[1].token
    owner.state, cluster.overlap = State.UNKNOWN, overlap
    owner.restart()
    cluster.run()
    owner.state = State.STRAY
    assert cluster.run() == [1]
    assert owner.token > token


@pytest.mark.parametrize(
    ("cause", "purpose"),
    [
        *((cause, Purpose.MOVE) for cause in ("drain", "ban", "sick drain")),
        *((cause, Purpose.ADMINISTRATOR) for cause in ("stop", "change")),
        *((cause, Purpose.RESTART) for cause in ("restart", "failure")),
        ("quorum", Purpose.DEADLINE),
    ],
)
def test_a_stop_has_the_purpose_of_its_cause(cause, purpose):
    cluster, owner = running()
    changes = {
        "ban": {"allow": (2,)},
        "stop": {"started": False},
        "restart": {"restart": 1},
        "change": {"resources": Resources(("b.service",))},
    }
    cluster.change(**changes.get(cause, {}))
    if cause.endswith("drain"):
        cluster.put(POLICY, encode(Policy(drained=(1,))))
    if cause in ("failure", "sick drain"):
        owner.state = State.FAILED
    if cause == "quorum":
        owner.term = ""
    cluster.run(10)
    assert owner.purpose is purpose


def test_a_service_does_not_start_without_its_watchdog():
    cluster = RunnerWorld(terms=Terms(watchdog_s=5))
    cluster.nodes[1].watchdog_error = "the device is busy"
    assert cluster.run() == [2]


@pytest.mark.parametrize("path", [f"{DEFINITIONS}/web", POLICY, f"{OWNERS}/web~"])
def test_a_faulty_edit_stops_nothing(path):
    cluster = RunnerWorld()
    cluster.run()
    cluster.put(path, b"{")
    assert (cluster.run(), cluster.nodes[1].state) == ([], State.RUNNING)


def test_a_stopped_service_of_a_lost_owner_is_released_after_the_takeover_wait():
    cluster = RunnerWorld(allow=(1,))
    cluster.run()
    del cluster.nodes[1]
    cluster.put(f"{DEFINITIONS}/web", encode(Definition(Resources(("a.service",)), allow=(1,), started=False)))
    for seconds, is_owned in ((Terms().takeover_s, True), (1.0, False)):
        assert cluster.run(seconds) == []
        assert bool(Snapshot(cluster.files).owners["web"].owner.instance) == is_owned


def test_a_timeout_that_the_watchdog_rejects_fails_only_the_service_that_needs_it():
    cluster = RunnerWorld(terms=Terms(watchdog_s=60))
    cluster.nodes = {1: (owner := cluster.nodes[1])}
    cluster.run()
    owner.feed_watchdog = lambda timeout_s: "too short" if timeout_s == 3 else ""
    cluster.put(f"{DEFINITIONS}/db", encode(Definition(Resources(("b.service",)), Terms(watchdog_s=3))))
    assert (cluster.run(), owner.state) == ([], State.RUNNING)
    assert [one.last_failure for one in Snapshot(cluster.files).reports[1].services] == ["", "too short"]


def test_a_report_that_reads_back_as_invalid_is_not_rewritten_in_a_loop():
    cluster = RunnerWorld()
    put = cluster.put
    cluster.put = lambda path, data, if_version: put(path, b"" if path.startswith(NODES) else data, if_version)
    cluster.run()
    version = cluster.version
    cluster.run()
    assert cluster.version == version


@pytest.mark.parametrize(("unseen_s", "starts"), [(0.05, [3]), (0.5, [3]), (3.0, [])])
def test_a_move_waits_briefly_for_a_target_that_the_owner_has_not_seen_yet(unseen_s, starts):
    cluster = RunnerWorld()
    assert cluster.run() == [1]
    target = cluster.nodes.pop(3)
    cluster.run()
    cluster.put(f"{DEFINITIONS}/web", encode(Definition(Resources(("a.service",)), request=1, target=3)))
    assert cluster.run(unseen_s) == []
    cluster.nodes[3] = target
    assert cluster.run() == starts
    assert Snapshot(cluster.files).owners["web"].request == 1


# What the workload reports


def test_a_pause_and_an_unconfirmed_state_are_published_and_are_no_failures():
    cluster, owner = running()
    owner.state = State.PAUSED
    assert (cluster.run(100), cluster.record.state, cluster.record.reason) == ([], "waiting", "details")
    owner.state, owner.unconfirmed = State.RUNNING, "no answer"
    assert (cluster.run(100), cluster.record.state, cluster.record.reason) == ([], "unknown", "no answer")
    owner.unconfirmed = ""
    assert (cluster.run(), cluster.record.state, [event for event, _ in owner.notes]) == ([], "running", ["started"])


def test_a_paused_service_stops_without_quorum():
    cluster, owner = running()
    owner.state, owner.term = State.PAUSED, ""
    assert (cluster.run(3.1), owner.state) == ([], State.STOPPED)


@pytest.mark.parametrize(("allow", "successor"), [((), 2), ((1, 3), 3), ((1,), 1)])
def test_an_abandoned_service_moves_at_once_if_it_can(allow, successor):
    cluster, owner = running(allow=allow)
    owner.abandoned, owner.state = True, State.FAILED
    assert cluster.run(0.5) == [successor]
    assert (cluster.placement.eligibility.obstacle(1), cluster.placement.sightings.fitness[1].failures) == ("", 0)


def test_a_failure_for_want_of_the_shared_mount_is_not_counted():
    cluster, owner = running()
    owner.is_excused = True
    for _ in range(3):
        owner.state = State.FAILED
        assert cluster.run() == [1]
    assert cluster.placement.sightings.fitness[1].failures == 0


def test_the_return_of_the_shared_mount_forgives_only_the_failures_without_it():
    cluster, owner = running()
    for lacks_mount, successor in ((False, 1), (True, 2)):
        owner.lacks_mount = lacks_mount
        owner.state = State.FAILED
        assert cluster.run() == [successor]
    assert cluster.placement.sightings.fitness[1].failures == 2
    owner.lacks_mount = False
    cluster.run()
    assert cluster.placement.sightings.fitness[1].failures == 1


def test_an_abandoned_service_returns_if_no_candidate_takes_it():
    cluster, owner = running(allow=(1, 2))
    owner.abandoned, owner.state, cluster.nodes[2].has_store = True, State.FAILED, False
    assert (cluster.run(LAST_RESORT_S - 1), cluster.run(5)) == ([], [1])


@pytest.mark.parametrize(
    ("terms", "overdue_s", "twice"),
    [(Terms(), 0.55, ""), (Terms(), 0.62, "0.1"), (Terms(), 18.95, "18.4"), (Terms(60, 38), 2.4, ""),
     (Terms(60, 38), 3, "0.6"), (Terms(watchdog_s=5), 9, "")],
)  # fmt: skip
def test_a_stop_after_the_earliest_takeover_is_reported(terms, overdue_s, twice):
    cluster = RunnerWorld(terms=terms)
    assert cluster.run() == [1]
    owner = cluster.nodes[1]
    owner.term, owner.overdue_s = "", overdue_s
    cluster.run(4 * terms.takeover_s, 40)
    assert [event for event, _ in owner.notes] == ["started", "stopped"] + ["failed"] * bool(twice)
    owner.term = "next"
    cluster.run()
    told = [text for event, text in owner.notes if event == "failed"]
    assert [f"two nodes for up to {twice} s" in text for text in told] == [True] * bool(twice)
    assert [one.text for one in cluster.placement.sightings.fitness[1].warnings] == told
    cluster.put(f"{DEFINITIONS}/web", encode(Definition(Resources(("a.service",)), terms=terms, request=1)))
    cluster.run()
    assert [one.text for one in cluster.placement.sightings.fitness[1].warnings] == told


@pytest.mark.parametrize("has_news", [False, True])
@pytest.mark.parametrize("is_overdue", [False, True])
def test_a_reply_wakes_a_service_only_with_news_or_after_its_deadline(has_news, is_overdue):
    cluster, owner = running()
    service = owner.runner.services["web"]
    now = service.ownership.stop_at if is_overdue else cluster.now
    owner.runner.polled(LeaseState() if has_news else cluster.lease(owner), now, now)
    assert (service.due_at == -inf) == (has_news or is_overdue)


@pytest.mark.parametrize("after_reboot", [False, True])
def test_a_copy_on_a_standby_is_stopped_and_reported_for_a_while_except_after_add(after_reboot):
    cluster = RunnerWorld(revision=1)
    standby = cluster.nodes[2]
    standby.state = State.STRAY
    assert (cluster.run(), standby.state, cluster.placement.sightings.fitness[2].warnings) == (
        [1],
        State.STOPPED,
        (),
    )
    if after_reboot:
        standby.restart()
    standby.state = State.STRAY
    assert (cluster.run(WARNING_S), standby.state) == ([], State.STOPPED)
    assert standby.notes[-1] == ("stopped", "the service was started outside the cluster's control (details)")
    assert [one.id for one in cluster.placement.sightings.fitness[2].warnings] == ["stray:web"]
    cluster.change(request=1)
    cluster.run()
    assert cluster.placement.sightings.fitness[2].warnings == ()


@pytest.mark.parametrize("state", [State.STOPPING, State.BLOCKED])
def test_a_slow_stop_ends_with_a_kill_at_the_deadline_and_beside_an_owner(state):
    cluster, owner = running()
    standby = cluster.nodes[2]
    owner.is_slow = standby.is_slow = True
    standby.state, owner.term = State.STRAY, ""
    for node in (standby, owner):
        cluster.run(2)
        node.state = state
        assert not node.killed
        cluster.run(0.48)
        assert node.killed


@pytest.mark.slow
@pytest.mark.parametrize("text", ["x" * 20, "x" * 2000, "\U0001f41f" * 300], ids=["short", "long", "escaped"])
def test_a_report_is_bounded(text):
    cluster, owner = running(FEW_SERVICES_MAX)
    for workload in owner.workloads.values():
        workload.problem, workload.warnings = text, (Caveat("kind:unit", text),) * 5
        workload.units = (ManagedUnit("a.service", text),) * 70
    cluster.run()
    assert len(cluster.files[f"{NODES}/1"][1]) <= REPORT_BYTES_MAX
    entries, version = cluster.snapshot.reports[1].services, cluster.version
    assert [bool(one.problem and one.conditions) and one.units[-1].name for one in entries] == [
        "..."
    ] * FEW_SERVICES_MAX
    assert (cluster.run(), cluster.version) == ([], version)


@pytest.mark.parametrize(
    ("settings", "mode"),
    [
        ({}, MANUAL),
        ({"acknowledged": ("unfenced:a/outside-work",)}, AUTOMATIC),
        ({"terms": Terms(watchdog_s=5)}, AUTOMATIC),
    ],
)
def test_a_payload_that_escapes_prevents_a_takeover_unless_accepted_or_fenced(settings, mode):
    cluster, owner = running()
    owner.units = (ManagedUnit("a", escapes=True),)
    cluster.run()
    cluster.change(**settings)
    assert (cluster.run(), cluster.record.terms.mode, cluster.record.escapes) == ([], mode, mode == MANUAL)
    del cluster.nodes[1]
    assert cluster.run(20, 100) == ([] if mode == MANUAL else [2])


# An owner without a store


@pytest.mark.parametrize("absent_stores", [(), (2,), (1,)])
def test_a_late_write_is_called_a_failure_only_without_the_owners_store(absent_stores):
    cluster, owner = running(3)
    owner.store_hangs, owner.state = True, State.PAUSED
    cluster.run(2.5)
    ring = MagicMock(members=(), quorum_overlap="not examined", witness=None, votes=Votes(3, 3, 3, 2))
    replicas = [Replica(nodeid=nodeid, here=nodeid not in absent_stores) for nodeid in cluster.nodes]
    view = View(cluster.snapshot, ring, (), cluster.present, "", replicas, entries=cluster.entries)
    service = view.service("web")
    assert (service.state, "cannot write" in service.reason) == ("waiting", 1 in absent_stores)


@pytest.mark.parametrize(("has_store", "hangs"), [(False, False), (False, True), (True, True)])
def test_a_dead_service_leaves_an_owner_without_a_store_and_the_others_stay(has_store, hangs):
    cluster, owner = running(3)
    owner.has_store, owner.store_hangs, owner.state = has_store, hangs, State.PAUSED
    assert (cluster.run(2.5), cluster.placement.standing.signalled_state) == ([], "waiting")
    owner.state = State.FAILED
    assert (cluster.run(60), cluster.placement.standing.signalled_state) == ([1], "running")
    owner.is_slow, owner.state = True, State.FAILED
    assert (cluster.run(60), cluster.placement.standing.signalled_state) == ([], "stopping")
    owner.state = State.STOPPED
    assert cluster.run(0.5) == [2]
    owner.has_store, owner.store_hangs = True, False
    assert (cluster.run(), owner.runner.entry()) == ([], as_entry(owner.me.instance, {}))
    assert [one.state.value for one in owner.workloads.values()] == ["stopped", "running", "running"]


@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.parametrize("steps", range(1, 6))
def test_a_service_starts_once_wherever_in_the_claim_the_store_fails(steps, hangs):
    cluster = RunnerWorld()
    first, starts = cluster.nodes[1], cluster.run(0.1, steps)
    first.has_store, first.store_hangs = False, hangs
    assert len(starts + cluster.run(IDLE_TENURE_S + 5, 100)) == 1
    first.has_store, first.store_hangs = True, False
    assert (cluster.run(), cluster.record.state) == ([], "running")


def test_a_signal_that_lingers_does_not_release_a_later_service_of_the_same_name():
    cluster, owner = running(allow=(1,))
    owner.has_store = False
    for _ in range(2):
        owner.state = State.FAILED
        cluster.run(3)
    assert cluster.placement.standing.released
    owner.runner.entry, owner.has_store = owner.runner.entry().__bytes__, True
    definition = cluster.files[f"{DEFINITIONS}/web"][1]
    del cluster.files[f"{DEFINITIONS}/web"], cluster.files[f"{OWNERS}/web"]
    cluster.run()
    cluster.put(f"{DEFINITIONS}/web", definition)
    cluster.put(f"{OWNERS}/web", encode(reservation(1, Terms())))
    assert (cluster.run(), cluster.placement.standing.released) == ([1], False)


def test_a_standby_without_a_store_holds_up_a_start_only_while_its_copy_lasts():
    cluster = RunnerWorld()
    standby = cluster.nodes[2]
    standby.is_slow, standby.state = True, State.STRAY
    assert cluster.run(100) == []
    standby.has_store, standby.state = False, State.STOPPED
    assert cluster.run(4) == [1]


# Adoption and the first start


def to_adopt(terms):
    cluster = RunnerWorld(revision=1, adopt=2, terms=terms)
    cluster.put(f"{OWNERS}/web", encode(reservation(2, terms)))
    for node in cluster.nodes.values():
        node.state = State.STRAY
    return cluster, cluster.nodes[2]


@pytest.mark.parametrize("terms", [Terms(), Terms(0.5, 0.5), Terms(watchdog_s=5)])
@pytest.mark.parametrize("late_s", [0.1, 1000])
def test_the_adopter_keeps_its_units_once_and_nobody_overtakes_it(terms, late_s):
    cluster, adopter = to_adopt(terms)
    adopter.has_runner, cluster.nodes[3].is_slow = False, True
    assert (cluster.run(late_s), cluster.nodes[1].state) == ([], State.STOPPED)
    adopter.has_runner = True
    assert (cluster.run(2 * ADOPT_S), adopter.state, cluster.record.terms.mode) == ([], State.STRAY, MANUAL)
    assert not cluster.nodes[3].killed
    cluster.nodes[3].state = State.STOPPED
    assert (cluster.run(), adopter.state, cluster.record.terms) == ([], State.RUNNING, terms)
    adopter.restart()
    adopter.state = State.STRAY
    assert cluster.run() == [2]


@pytest.mark.parametrize("adopt", [0, 1, 3])
def test_a_reservation_adopts_nothing_unless_the_definition_names_the_same_node(adopt):
    cluster = RunnerWorld(revision=1, adopt=adopt, prefer=(2,))
    cluster.put(f"{OWNERS}/web", encode(reservation(2, Terms())))
    cluster.nodes[2].state = State.STRAY
    assert cluster.run() == [2], "the units that it has found are stopped, and started anew"


def test_an_adopter_that_cannot_claim_stops_its_units():
    cluster, adopter = to_adopt(Terms())
    adopter.term = ""
    assert (cluster.run(ADOPT_S), adopter.state) == ([], State.STRAY)
    assert (cluster.run(10), adopter.state) == ([], State.STOPPED)


@pytest.mark.parametrize("changed", [False, True])
@pytest.mark.parametrize(("lacks", "wait_s"), [("has_runner", NO_RUNNER_WAIT_S), ("has_store", SILENT_RUNNER_WAIT_S)])
def test_a_silent_member_delays_new_resources_for_a_while_but_no_failover(lacks, wait_s, changed):
    cluster = running()[0] if changed else RunnerWorld()
    setattr(cluster.nodes[3], lacks, False)
    cluster.change(resources=Resources(("b.service",)), revision=2, request=1)
    assert (cluster.run(wait_s - 1, 100), cluster.run(3)) == ([], [1])
    cluster.nodes[2].restart()
    cluster.run(0.1, 1)
    del cluster.nodes[1]
    assert cluster.run(Terms().takeover_s + 0.3, 100) == [2]


# Requests


def test_a_new_check_needs_no_restart():
    cluster, owner = running()
    cluster.change(resources=Resources(("a.service",), check="tcp://a:1"), revision=2, request=1)
    assert (cluster.run(), owner.definition.resources.check, cluster.record.request) == ([], "tcp://a:1", 1)


def test_a_restart_happens_once_in_place_and_is_no_failure():
    cluster, owner = running()
    owner.is_slow = True
    for request in (1, 2, 3):
        cluster.change(request=request, restart=request, maintenance=True)
        assert (cluster.run(), cluster.record.request) == ([], request - 1)
        cluster.change(maintenance=False)
        assert (cluster.run(), cluster.record.state) == ([], "stopping")
        owner.state = State.STOPPED
        assert (cluster.run(), cluster.record.state, cluster.record.request) == ([1], "running", request)
    assert cluster.placement.sightings.fitness[1].failures == 0
    del cluster.nodes[1]
    assert cluster.run(10) == [2]


def test_maintenance_of_one_service_leaves_the_others_managed():
    cluster, owner = running(2)
    cluster.change(maintenance=True)
    assert (cluster.run(), cluster.record.terms.mode) == ([], FROZEN)
    assert [one.name for one in owner.runner.owned(cluster.now)] == ["s1"]
    owner.term = ""
    assert cluster.run(10) == [2]
    assert [one.state.value for one in owner.workloads.values()] == ["running", "stopped"]


@pytest.mark.parametrize("terms", [Terms(0.5, 0.5), Terms(0.5, 0.5, 2), Terms(100.0)])
@pytest.mark.parametrize(("count", "down_s"), [(1, 0.1), (1, RESTART_GRACE_S - 3), *slow((FEW_SERVICES_MAX, 20))])
def test_a_planned_restart_of_the_daemon_stops_nothing(terms, count, down_s):
    cluster, owner = running(count, terms=terms)
    owner.runner.expect_restart(cluster.now)
    cluster.run(0.1, 1)
    assert owner.runner.ready_for_restart == (terms.grace_s > RESTART_GRACE_S)
    cluster.run(0.1, 1)
    assert owner.runner.ready_for_restart
    for owner.term, seconds in (("", down_s), ("second", 1), ("", 1), ("third", SETTLED_S + 1)):
        assert cluster.run(seconds) == []
    assert (cluster.record.terms, {event for event, _ in owner.notes}) == (terms, {"started"})


@pytest.mark.parametrize(("term", "starts"), [("term", []), ("", [2])])
def test_the_long_terms_end_if_the_daemon_does_not_stop_or_does_not_return(term, starts):
    cluster, owner = running()
    owner.runner.expect_restart(cluster.now)
    cluster.run()
    owner.term = term
    assert (cluster.run(RESTART_GRACE_S + 1), owner.state is State.RUNNING) == ([], bool(term))
    assert (cluster.run(10), cluster.record.terms) == (starts, Terms())


def test_a_leaving_runner_gives_its_reason():
    cluster, owner = running()
    owner.runner.leave("of an upgrade")
    assert (cluster.run(), cluster.placement.eligibility.obstacle(1)) == ([2], "of an upgrade")
    assert cluster.record.reason == "n1 released the service because of an upgrade"
    assert (cluster.run(PROVEN_S + 60), cluster.record.reason) == ([], "it has not moved or restarted recently")


@pytest.mark.parametrize(
    ("boot_id", "event"), [("first", "a restart"), ("second", "a reboot or power cut"), ("", "a reboot or a restart")]
)
def test_a_reboot_is_told_from_a_restart_of_the_runner(boot_id, event):
    cluster, owner = running()
    owner.restart(boot_id)
    owner.state = State.STOPPED
    assert cluster.run() == [1]
    assert f"across {event}" in cluster.record.reason


def test_only_services_with_news_are_stepped(monkeypatch):
    cluster, owner = running(FEW_SERVICES_MAX)
    cluster.run(10)
    stepped, step = set(), Service.step
    monkeypatch.setattr(Service, "step", lambda self, *rest: (stepped.add(self.name), step(self, *rest)))
    assert (cluster.run(10), stepped, owner.deadline) == ([], set(), pytest.approx(cluster.now + 5))
    owner.state = State.FAILED
    assert (cluster.run(), stepped) == ([1], {"web"})


@pytest.mark.parametrize(
    ("doubt", "is_reported"), [(maybe_present("its probe fails"), False), (unseen("details", present("details")), True)]
)
def test_a_merely_suspected_copy_is_stopped_but_not_reported(monkeypatch, doubt, is_reported):
    def observation(node):
        return combine(CLEAR, doubt) if node.state is State.STRAY else CLEAR

    cluster = RunnerWorld()
    cluster.run()
    standby = cluster.nodes[2]
    monkeypatch.setattr(type(standby), "observation", property(observation))
    standby.state = State.STRAY
    cluster.run()
    assert standby.state is State.STOPPED
    assert bool(cluster.placement.sightings.fitness[2].warnings) == is_reported
