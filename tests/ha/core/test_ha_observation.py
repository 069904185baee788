"""What runners, the status and health make of the nodes' observations."""

import json
from itertools import combinations
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from test_ha_decisions import RunnerWorld, running

from totemd.client.errors import Refused
from totemd.client.records import Votes
from totemd.diagnosis.health import service_checks
from totemd.documents import InvalidDocument, decode, encode
from totemd.ha.admin.requests import successor
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.lifecycle.leaving import IDLE_TENURE_S
from totemd.ha.core.local.incidents import FAILURE_EXPIRY_S
from totemd.ha.core.model.job_runs import JobRecord, JobRecords, Run
from totemd.ha.core.model.observation import (
    CLEAR,
    PENDING,
    UNEXAMINED,
    Ability,
    Observation,
    combine,
    maybe_present,
    maybe_unable,
    present,
    unable,
    unlikely,
    unseen,
)
from totemd.ha.core.model.paths import JOBS, NODES
from totemd.ha.core.model.reports import Caveat, ManagedUnit
from totemd.ha.forecast.voters import Replica
from totemd.ha.status import View
from totemd.ownership.states import State
from totemd.presentation.service_timers import timer_rows
from totemd.record import replace

NO_ANSWER = maybe_present("no answer")
LAPSED = unseen("no memory", CLEAR)
MISSING = Caveat("missing:/bin/a", "/bin/a is missing")


def view(cluster):
    nodes = [SimpleNamespace(nodeid=nodeid, name=f"n{nodeid}", votes=1) for nodeid in cluster.nodes]
    ring = MagicMock(members=nodes, quorum_overlap="", witness=None, votes=Votes(3, 3, 3, 2), nodeid=1)
    replicas = [Replica(node.nodeid, node.has_store) for node in cluster.nodes.values()]
    return View(cluster.snapshot, ring, nodes, cluster.present, "", replicas, entries=cluster.entries)


def status(cluster):
    return view(cluster).service("web")


def findings(cluster):
    overview = view(cluster).overview()
    results = service_checks.running(overview) + service_checks.failover(overview)
    return [result.code for result in results if result.failed]


@pytest.mark.parametrize(
    "ranking",
    [
        (CLEAR, LAPSED, NO_ANSWER, present("a")),
        (CLEAR, unlikely("a", Ability.UNKNOWN), unlikely("b"), maybe_unable("c"), unable("d")),
    ],
)
def test_the_worst_part_decides(ranking):
    for better, worse in combinations(ranking, 2):
        for whole in (combine(better, worse), combine(worse, better)):
            assert replace(whole, conditions=()) == replace(worse, conditions=())
            assert (whole.ability, whole.obstacle, whole.bar) == (worse.ability, worse.obstacle, worse.bar)
        assert decode(Observation, encode(worse)) == worse


@pytest.mark.parametrize("value", ["gone", "", 1, None, []])
def test_a_malformed_activity_is_not_read_as_absent(value):
    with pytest.raises(InvalidDocument):
        decode(Observation, json.dumps({"activity": value}).encode())


def test_a_failure_to_look_is_harmless_only_after_absence():
    earlier = (CLEAR, LAPSED, UNEXAMINED, NO_ANSWER, present("a"))
    assert [unseen("a", last).suggests_copy for last in earlier] == [False, False, True, True, True]


@pytest.mark.parametrize(
    ("seen", "ability", "starts"),
    [
        (LAPSED, "unknown", []),
        (NO_ANSWER, "unknown", []),
        (unable("not installed"), "unable", []),
        (maybe_unable("no verdict"), "unknown", []),
        (unlikely("no file"), "unable", [2]),
    ],
)
def test_only_an_absent_and_able_standby_is_ready(seen, ability, starts):
    cluster, owner = running(allow=(1, 2))
    assert [node.ready for node in status(cluster).nodes] == [False, True, False]
    assert not status(cluster).no_takeover
    cluster.nodes[2].probed = seen
    cluster.run()
    assert [node.nodeid for node in status(cluster).nodes if node.last_resort] == starts
    standby = status(cluster).nodes[1]
    assert not standby.ready
    assert standby.problem == (seen.evidence or seen.obstacle)
    assert (standby.observation.activity, standby.observation.ability) == (seen.activity, ability)
    assert status(cluster).no_takeover
    if not starts:
        with pytest.raises(Refused, match=standby.problem):
            successor(view(cluster), "web")
    owner.term = ""
    assert cluster.run(10) == starts


def test_a_move_or_drain_goes_to_a_ready_node_or_else_to_the_last_resort():
    cluster, _ = running()
    cluster.nodes[2].warnings = (MISSING,)
    cluster.run()
    assert successor(view(cluster), "web") == 3
    cluster.nodes[3].probed = unable("not installed")
    cluster.run()
    assert successor(view(cluster), "web") == 2


def test_a_standby_that_lacks_a_file_still_shows_that_the_owner_is_reachable():
    cluster, _ = running()
    cluster.nodes[2].warnings = (MISSING,)
    cluster.nodes[3].warnings = (Caveat("unreachable:192.0.2.1", "TCP port 80 does not answer"),)
    cluster.run()
    assert findings(cluster) == ["service_failover.missing", "service_failover.unreachable"]
    cluster.nodes[2].has_runner = False
    cluster.run()
    assert findings(cluster)[0] == "services.unreachable"


def test_a_preferred_node_that_lacks_a_file_comes_last_until_that_is_acknowledged():
    cluster = RunnerWorld(revision=1, prefer=(1, 2), allow=(1, 2), failback=True)
    cluster.nodes[1].warnings = (MISSING,)
    assert cluster.run() == [2]
    assert status(cluster).nodes[0].problem == MISSING.text
    assert findings(cluster) == ["service_failover.missing", "service_failover.node"]
    cluster.nodes[2].warnings = (MISSING,)
    assert cluster.run(2 * FAILBACK_S) == []
    cluster.change(acknowledged=(MISSING.id,))
    assert status(cluster).nodes[0].ready
    assert cluster.run(2 * FAILBACK_S) == [1]


def test_a_pending_part_costs_the_preferred_node_nothing():
    cluster = RunnerWorld(revision=1, prefer=(3,))
    cluster.nodes[3].probed = PENDING
    assert cluster.run() == []
    assert not status(cluster).nodes[2].ready
    cluster.nodes[3].probed = CLEAR
    assert cluster.run() == [3]


@pytest.mark.parametrize("way_out", ["answer", "acknowledgement", "no runner"])
def test_a_possible_copy_prevents_a_takeover(way_out):
    cluster, owner = running(allow=(1, 3))
    cluster.nodes[2].probed = combine(NO_ANSWER, PENDING)
    cluster.run()
    assert "service_failover.unobserved" in findings(cluster)
    assert "may be active on n2 (no answer)" in status(cluster).no_takeover
    assert cluster.placement.sightings.fitness[2].stray
    owner.term = ""
    assert cluster.run(100) == []
    assert "acknowledge web unobserved:2" in status(cluster).reason
    if way_out == "answer":
        cluster.nodes[2].probed = CLEAR
    elif way_out == "acknowledgement":
        cluster.change(acknowledged=("unobserved:2",))
        assert not cluster.placement.sightings.unobserved
    else:
        cluster.nodes[2].has_runner = False
    assert cluster.run() == [3]


@pytest.mark.parametrize(("seen", "has_store", "starts"), [(LAPSED, True, [3]), (NO_ANSWER, False, [])])
def test_a_lapse_holds_back_no_other_node_and_a_doubt_needs_no_store(seen, has_store, starts):
    cluster, owner = running()
    cluster.nodes[2].has_store = has_store
    cluster.nodes[2].probed = seen
    owner.term = ""
    assert cluster.run(20) == starts


@pytest.mark.parametrize(
    "wish", [{"request": 1, "target": 3}, {"allow": (2, 3)}, {"prefer": (3,), "failback": True}], ids=str
)
def test_beside_a_possible_copy_the_owner_stays_and_may_restart(wish):
    cluster, owner = running()
    cluster.nodes[2].probed = NO_ANSWER
    cluster.run()
    cluster.change(**wish)
    assert cluster.run(2 * FAILBACK_S) == []
    assert owner.state is State.RUNNING
    owner.state = State.FAILED
    assert cluster.run() == [1]
    cluster.change(acknowledged=("unobserved:2",))
    assert cluster.run() == [3]


@pytest.mark.parametrize("reboots", [False, True])
def test_a_start_after_a_stop_or_a_boot_is_no_restart(reboots):
    cluster, owner = running()
    cluster.nodes[2].probed = NO_ANSWER
    cluster.change(started=reboots)
    cluster.run()
    if reboots:
        owner.state = State.STOPPED
        owner.restart("second")
    else:
        assert status(cluster).state == "stopped"
        cluster.change(started=True)
    assert cluster.run() == []
    assert "may be active on n2" in status(cluster).reason


def test_an_owner_in_doubt_gives_up_only_once_the_others_know_it():
    cluster, owner = running()
    write = owner.write
    owner.write = lambda path, *rest: path.startswith(NODES) or write(path, *rest)
    owner.state = State.STOPPED
    owner.probed = NO_ANSWER
    owner.restart("second")
    owner.runner.entry = bytes
    assert cluster.run(2 * IDLE_TENURE_S) == []
    assert cluster.record.owner == owner.me
    assert not owner.runner.services["web"].ownership.ended_tenure


def test_a_copy_is_critical_and_keeps_the_owner_in_place():
    cluster, owner = running(acknowledged=("unobserved:2",))
    standby = cluster.nodes[2]
    standby.is_slow = True
    standby.state = State.STRAY
    cluster.run()
    assert standby.state is State.STOPPING
    assert findings(cluster)[0] == "services.copy"
    assert [(node.ready, node.has_copy) for node in status(cluster).nodes[:2]] == [(False, False), (False, True)]
    cluster.change(allow=(3,), prefer=())
    cluster.run()
    assert owner.state is State.RUNNING
    standby.state = State.STOPPED
    assert cluster.run() == [3]
    assert findings(cluster) == ["services.stopped_copy"]
    cluster.change(request=1)
    cluster.run()
    assert not findings(cluster)


def test_a_restart_shows_its_cause_and_its_present_obstacle():
    cluster, owner = running()
    owner.start = lambda _: setattr(owner, "state", State.STARTING)
    owner.detail = "it crashed"
    owner.state = State.FAILED
    cluster.run(0.5)
    assert status(cluster).reason == "it is starting again because it crashed"
    owner.detail = "HTTP status 503"
    cluster.run()
    assert status(cluster).reason == "HTTP status 503; it is starting again because it crashed"


def test_age_costs_no_writes_and_a_node_that_cannot_report_is_unknown():
    cluster, _ = running()
    cluster.nodes[2].probed = Observation(max_age_s=60)
    cluster.run()
    version = cluster.version
    cluster.run(300)
    assert cluster.version == version
    assert str(status(cluster).nodes[1].observation) == "absent, at most 60 s ago"
    cluster.nodes[2].has_store = False
    cluster.nodes[3].has_runner = False
    for node in status(cluster).nodes[1:]:
        assert (node.ready, node.observation.activity, node.observation.max_age_s) == (False, "unknown", None)


def test_a_last_resort_that_lacks_something_comes_after_one_in_doubt():
    cluster, owner = running(prefer=(1, 2, 3))
    cluster.nodes[2].probed = unlikely("no program")
    cluster.nodes[3].probed = unlikely("no file behind the link", Ability.UNKNOWN)
    cluster.run()
    owner.runner.leave()
    assert cluster.run(5) == [3]


def test_a_node_whose_start_has_failed_is_not_ready_until_the_service_runs():
    cluster, owner = running(allow=(1,))
    owner.start = lambda _token: setattr(owner, "state", State.FAILED)
    owner.state = State.FAILED
    cluster.run(2)
    cluster.change(started=False)
    cluster.run(2 * FAILURE_EXPIRY_S)
    node = status(cluster).nodes[0]
    assert (node.ready, node.last_resort) == (False, True)
    assert node.problem == "the last start on this node failed: details"
    cluster.change(started=True, allow=())
    assert cluster.run(5) == [2]
    assert status(cluster).nodes[0].ready


def test_a_restart_replaces_the_reason_of_an_earlier_move():
    cluster, _ = running()
    cluster.change(request=1, target=2)
    assert cluster.run(5) == [2]
    assert status(cluster).reason == "an administrator moved it"
    cluster.nodes[2].state = State.FAILED
    assert cluster.run() == [2]
    assert status(cluster).reason == "it started again after a stop: details"


def test_a_job_counts_as_running_only_while_its_node_owns_the_service():
    cluster, owner = running()
    stored = JobRecord("web", "a.service", ("a.timer",), last=Run(10**6, "running", nodeid=owner.nodeid))
    cluster.put(JOBS, encode(JobRecords((stored,))))
    for node in cluster.nodes.values():
        node.units = (ManagedUnit("a.timer"),)
    cluster.run(5)
    assert [timer.result for timer in status(cluster).timers] == ["running"]
    cluster.change(allow=(2,), prefer=())
    assert cluster.run(10) == [2]
    assert [timer.result for timer in status(cluster).timers] == ["interrupted"]
    [(_, text)] = timer_rows(status(cluster))
    assert "interrupted" in text
