"""Neither a crash of the runner nor an exception about one service costs a service (OWN-52, OWN-53)."""

from math import inf

import pytest
from test_ha_decisions import running

from totemd.documents import encode
from totemd.ha.core.lifecycle import report
from totemd.ha.core.lifecycle.failback import FAILBACK_S
from totemd.ha.core.lifecycle.operation import Operation
from totemd.ha.core.lifecycle.service import Service
from totemd.ha.core.local.incidents import WARNING_S
from totemd.ha.core.model.definitions import Policy
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, POLICY
from totemd.ha.core.ports import Purpose
from totemd.ownership.rules import AUTOMATIC, MANUAL, Contender, Terms
from totemd.ownership.states import State
from totemd.record import replace

NAMES = ("web", "s1")
UNSTABLE_S = 600.0


def crash(node, *, is_intact=True, is_unstable=False):
    """Replace a node's runner. What was active stays so."""
    for workload in node.workloads.values():
        workload.is_intact = is_intact and workload.state in (State.RUNNING, State.STRAY)
        if workload.state is not State.STOPPED:
            workload.state = State.STRAY
    node.notes.clear()
    node.restart(unstable_until=node.cluster.now + UNSTABLE_S if is_unstable else -inf)


def warnings(cluster, nodeid, name="web"):
    return [one.id for one in cluster.snapshot.fitness[nodeid][name].conditions if one.is_warning]


@pytest.mark.parametrize("terms", [Terms(), Terms(watchdog_s=5)])
def test_a_new_runner_takes_its_services_over_as_they_are(terms):
    cluster, owner = running(2, terms=terms)
    tokens = [owner.workloads[name].token for name in NAMES]
    for _ in range(2):
        crash(owner)
        assert cluster.run(60, 100) == []
        assert [(owner.workloads[name].state, owner.workloads[name].token) for name in NAMES] == [
            (State.RUNNING, token) for token in tokens
        ]
        assert [cluster.snapshot.owners[name].owner for name in NAMES] == [owner.me] * 2
        assert [event for event, _ in owner.notes] == ["stayed"] * 2
        assert owner.deadline == cluster.now + terms.grace_s + terms.stop_s


@pytest.mark.parametrize(
    ("allow", "next_owner", "reason"), [((1, 2), 2, "n1 was lost"), ((1,), 1, "across a reboot or power cut")]
)
def test_the_history_explains_the_next_start_if_a_reboot_has_erased_the_record_of_a_kill(allow, next_owner, reason):
    cluster, owner = running(allow=allow)
    owner.notes.clear()
    owner.has_runner = False
    owner.state = State.STOPPED
    cluster.run(60, 100)
    owner.restart("second")
    owner.has_runner = True
    cluster.run(60, 100)
    [(event, text)] = cluster.nodes[next_owner].notes
    assert event == "started"
    assert reason in text


@pytest.mark.parametrize("lack", ["has_store", "store_hangs", "loses_replies", "term"])
def test_the_old_deadline_holds_until_a_write_of_the_new_runner_is_acknowledged(lack):
    cluster, owner = running(2, terms=Terms(watchdog_s=5))
    deadline, fed_at = owner.deadline, owner.fed_at
    crash(owner)
    setattr(owner, lack, not getattr(owner, lack))
    assert cluster.run(4) == []
    assert [(owner.workloads[name].state, owner.workloads[name].deadline) for name in NAMES] == [
        (State.STRAY, deadline)
    ] * 2
    assert (owner.fed_at, owner.runner.feeds_until) == (fed_at, None)


@pytest.mark.parametrize("mode", [AUTOMATIC, MANUAL])
def test_a_deadline_is_renewed_before_the_host_has_looked_and_the_record_keeps_its_terms(mode):
    cluster, owner = running(2)
    before = replace(cluster.record, terms=Terms(mode=mode), previous=cluster.snapshot.versions[f"{OWNERS}/web"])
    token, deadline = owner.token, owner.deadline
    crash(owner)
    cluster.put(f"{OWNERS}/web", encode(before))
    other = owner.workloads["s1"]
    owner.state = other.state = State.UNKNOWN
    other.is_intact = False
    assert (cluster.run(4), owner.deadline, other.deadline) == ([], cluster.now + 5, deadline)
    other.state = State.STOPPED
    after = cluster.record
    assert after == replace(before, owner=owner.me, previous=after.previous, token=token, tenure=after.tenure)
    cluster.run(70, 100)
    assert (cluster.record.state, cluster.record.terms.mode) == (State.UNKNOWN, mode)
    owner.state = State.STRAY
    assert (cluster.run(), owner.state, owner.token, owner.notes[-1][0]) == ([], State.RUNNING, token, "stayed")


def store_record(cluster, **changes):
    previous = cluster.snapshot.versions[f"{OWNERS}/web"]
    cluster.put(f"{OWNERS}/web", encode(replace(cluster.record, previous=previous, **changes)))


@pytest.mark.parametrize("state", [State.STOPPING, State.BLOCKED])
def test_a_recorded_stop_gets_no_new_deadline_before_the_host_has_looked(state):
    cluster, owner = running()
    crash(owner)
    store_record(cluster, state=state.value)
    owner.state = State.UNKNOWN
    deadline, record = owner.deadline, cluster.record
    assert (cluster.run(3), owner.deadline, cluster.record) == ([], deadline, record)


def test_a_new_runner_withdraws_an_intent_to_fence_before_the_host_has_looked():
    cluster, owner = running(terms=Terms(30.0))
    crash(owner)
    store_record(cluster, fencer=cluster.nodes[2].me, fencer_s=1.0)
    owner.state = State.UNKNOWN
    cluster.run(10, 100)
    assert (cluster.record.owner, cluster.record.fencer, cluster.record.fencer_s) == (owner.me, Contender(), 0.0)


def test_the_first_write_of_a_new_runner_keeps_the_terms_of_what_is_active():
    cluster, owner = running(terms=Terms(watchdog_s=5))
    crash(owner)
    owner.watchdog_error = "it is busy"
    owner.is_slow = True
    cluster.change(terms=Terms(watchdog_s=4))
    cluster.run()
    assert (cluster.record.owner, cluster.record.terms.watchdog_s) == (owner.me, 5)


def test_a_copy_that_has_outlasted_its_grace_period_unseen_is_stopped():
    cluster, owner = running()
    crash(owner)
    owner.state = State.UNKNOWN
    cluster.run()
    owner.term = ""
    cluster.run(4)
    deadline, owner.term = owner.deadline, "another"
    assert (cluster.run(0.5), owner.deadline) == ([], deadline)
    owner.state = State.STRAY
    assert (cluster.run(), owner.purpose) == ([1], Purpose.DEADLINE)


def test_a_new_runner_loses_to_a_claim_that_it_has_not_seen():
    cluster, owner = running()
    deadline, before = owner.deadline, cluster.snapshot
    version = before.versions[f"{OWNERS}/web"]
    claim = replace(cluster.record, owner=cluster.nodes[2].me, previous=version, token=0)
    cluster.put(f"{OWNERS}/web", encode(claim))
    crash(owner)
    owner.runner.observe(before, cluster.now, cluster.now)
    owner.runner.polled(cluster.lease(owner), cluster.now, cluster.now)
    owner.runner.step(cluster.now)
    assert (cluster.record, owner.deadline) == (claim, deadline)
    assert (cluster.run(), owner.state) == ([2], State.STOPPED)


def test_only_the_intact_service_keeps_its_token():
    cluster, owner = running(2)
    tokens = [owner.workloads[name].token for name in NAMES]
    crash(owner)
    owner.workloads["s1"].is_intact = False
    assert cluster.run() == [1]
    assert (owner.token, owner.workloads["s1"].purpose) == (tokens[0], Purpose.DEADLINE)
    assert owner.workloads["s1"].token > tokens[1]


def test_a_stop_that_was_under_way_goes_on_under_a_renewed_deadline_and_watchdog():
    cluster, owner = running(terms=Terms(watchdog_s=5))
    owner.is_slow = True
    cluster.change(target=2, request=1)
    cluster.run()
    crash(owner)
    assert (cluster.run(60, 100), owner.state, owner.purpose) == ([], State.STOPPING, Purpose.SHUTDOWN)
    assert (owner.fed_at, owner.killed, owner.deadline > cluster.now) == (cluster.now, False, True)
    owner.state = State.STOPPED
    assert cluster.run() == [2]


@pytest.mark.parametrize("has_run_here", [False, True])
def test_an_unexamined_service_keeps_the_watchdog_unfed_only_if_it_may_be_active(has_run_here):
    cluster, owner = running(2, terms=Terms(watchdog_s=5))
    cluster.change(target=2, request=1)
    assert cluster.run() == [2]
    fed_at = owner.fed_at
    crash(owner)
    owner.state = State.UNKNOWN
    owner.token = int(has_run_here)
    cluster.run(10, 50)
    assert owner.fed_at == (fed_at if has_run_here else cluster.now)


def test_the_watchdog_may_be_fed_without_the_runner_until_the_first_grace_period_ends():
    cluster, owner = running(2, terms=Terms(9.0, watchdog_s=5))
    assert owner.runner.feeds_until == cluster.now + 9
    cluster.change(terms=Terms(4.0, watchdog_s=5))
    cluster.run()
    assert owner.runner.feeds_until == cluster.now + 4
    cluster.change(terms=Terms(4.0))
    cluster.run()
    assert (owner.runner.feeds_until, cluster.nodes[2].runner.feeds_until) == (cluster.now + 9, -inf)


@pytest.mark.parametrize("life_steps", [1, 2, 3, 100])
def test_services_leave_a_runner_that_keeps_crashing_and_stay_away(life_steps):
    cluster, owner = running(2, failback=True)
    starts = []
    for _ in range(6):
        crash(owner, is_unstable=True)
        starts += cluster.run(0.1 * life_steps, life_steps)
    starts += cluster.run(UNSTABLE_S - 20, 200)
    assert (sorted(starts), owner.purpose) == ([2, 3], Purpose.MOVE)
    assert cluster.run(20 + 2 * FAILBACK_S, 100) == [1, 1]


def test_a_runner_that_keeps_crashing_renews_the_deadline_of_a_stop_only_once():
    cluster, owner = running()
    owner.is_slow = True
    crash(owner, is_unstable=True)
    cluster.run()
    assert (cluster.record.state, cluster.record.owner) == (State.STOPPING, owner.me)
    deadline, record = owner.deadline, cluster.record
    crash(owner, is_unstable=True)
    cluster.run()
    assert (owner.state, owner.deadline, cluster.record) == (State.STOPPING, deadline, record)
    owner.state = State.STOPPED
    assert cluster.run() == [2]


@pytest.mark.parametrize("obstacle", ["all crash", "alone", "maintenance"])
def test_a_service_stays_with_a_crashing_runner_if_no_node_is_better(obstacle):
    cluster, owner = running(allow=(1,) if obstacle == "alone" else ())
    if obstacle == "all crash":
        for nodeid in (2, 3):
            crash(cluster.nodes[nodeid], is_unstable=True)
    cluster.put(POLICY, encode(Policy(maintenance=obstacle == "maintenance")))
    cluster.run()
    crash(owner, is_unstable=True)
    assert (cluster.run(60, 100), cluster.record.state, cluster.record.owner) == ([], State.RUNNING, owner.me)
    assert owner.state is (State.STRAY if obstacle == "maintenance" else State.RUNNING)


def test_an_administrator_can_move_a_service_back_to_a_node_that_has_crashed():
    cluster, owner = running()
    crash(owner, is_unstable=True)
    assert cluster.run() == [2]
    cluster.change(target=1, request=1)
    assert cluster.run(60, 100) == [1]


def plant_bug(monkeypatch, cluster, home, function):
    """Make a function raise for the service "web" on node 1. Return what the nodes log."""
    logged = []
    original = getattr(home, function)

    def buggy(first, *arguments, **options):
        context = getattr(first, "_context", first)
        if function == "__init__":
            is_hit = (arguments[0].me.nodeid, arguments[1]) == (1, "web")
        else:
            is_hit = (context.nodeid, context.name) == (1, "web")
        if is_hit:
            raise KeyError("a bug")
        return original(first, *arguments, **options)

    monkeypatch.setattr(home, function, buggy)
    for node in cluster.nodes.values():
        node.log_bug = lambda name, error: logged.append((name, type(error)))
    return logged


PLACES = [(Service, "define"), (Service, "place"), (Service, "review"), (Service, "step"), (report, "fitness")]


@pytest.mark.parametrize(("home", "function"), [*PLACES, (Service, "polled")])
def test_an_exception_about_one_service_is_shown_and_leaves_the_other_alone(monkeypatch, home, function):
    cluster, owner = running(2)
    logged = plant_bug(monkeypatch, cluster, home, function)
    cluster.change(failback=True)
    assert cluster.run() == []
    assert (set(logged), warnings(cluster, 1), warnings(cluster, 1, "s1")) == (
        {("web", KeyError)},
        ["internal-error:web"],
        [],
    )
    assert owner.deadline <= cluster.now + 5
    cluster.put(f"{DEFINITIONS}/s1", encode(replace(cluster.snapshot.definitions["s1"], target=2, request=1)))
    assert cluster.run() == [2]
    monkeypatch.undo()
    cluster.change(target=3, request=1)
    assert cluster.run() == [3]
    cluster.run(2 * WARNING_S)
    assert warnings(cluster, 1) == []


@pytest.mark.parametrize(("home", "function"), PLACES)
def test_a_service_with_a_bug_runs_on_only_while_its_node_has_quorum(monkeypatch, home, function):
    cluster, owner = running(2)
    plant_bug(monkeypatch, cluster, home, function)
    cluster.change(failback=True)
    assert (cluster.run(60, 100), owner.state, owner.deadline) == ([], State.RUNNING, cluster.now + 5)
    deadline = owner.deadline
    owner.term = ""
    assert (cluster.run(4), owner.deadline, owner.workloads["s1"].state) == ([], deadline, State.STOPPED)


def test_a_service_whose_start_raises_goes_to_another_node(monkeypatch):
    cluster, _ = running(2)
    plant_bug(monkeypatch, cluster, Operation, "_start")
    cluster.change(restart=1, request=1)
    assert cluster.run(5, 50) == [2]


def test_a_service_whose_step_raises_does_not_keep_the_runner_from_exiting(monkeypatch):
    cluster, owner = running(2)
    plant_bug(monkeypatch, cluster, Service, "step")
    owner.runner.leave()
    assert (cluster.run(20, 100), owner.runner.shutdown.may_exit) == ([2], True)


@pytest.mark.parametrize(("owner", "has_copy"), [(1, False), (2, False), (2, True)])
def test_a_node_that_cannot_describe_a_service_reports_only_a_copy_that_it_does_not_own(monkeypatch, owner, has_copy):
    cluster, node = running(2)
    cluster.change(target=owner, request=1)
    cluster.run()
    assert cluster.record.owner.nodeid == owner
    plant_bug(monkeypatch, cluster, report, "fitness")
    if has_copy:
        node.is_slow = True
        node.state = State.STRAY
    cluster.change(prefer=(owner, 3))
    cluster.run()
    assert "internal-error:web" in warnings(cluster, 1)
    assert cluster.snapshot.fitness[1]["web"].stray == has_copy


def test_a_service_without_a_controller_keeps_its_deadline_and_the_watchdog_unfed(monkeypatch):
    cluster, owner = running(2, terms=Terms(watchdog_s=5))
    deadline, fed_at = owner.deadline, owner.fed_at
    plant_bug(monkeypatch, cluster, Service, "__init__")
    crash(owner)
    cluster.run()
    assert (owner.deadline, owner.fed_at, warnings(cluster, 1)) == (deadline, fed_at, ["internal-error:web"])
    monkeypatch.undo()
    assert (cluster.run(), owner.state, owner.fed_at) == ([], State.RUNNING, cluster.now)


def test_a_warning_about_data_outlasts_time_and_restarts_until_it_is_acknowledged():
    cluster, owner = running(2)
    owner.term = ""
    owner.overdue_s = 9.0
    cluster.run(10)
    cluster.nodes[1].workloads["s1"].state = State.STRAY
    owner.state = State.STRAY
    owner.overdue_s = 0.0
    cluster.run()
    owner.term = "another"
    for _ in range(2):
        crash(owner)
        cluster.run(2 * WARNING_S)
    late, stray = warnings(cluster, 1)
    assert (late.partition(":")[0], stray, warnings(cluster, 2)) == ("late-stop", "stray:web", [])
    cluster.change(acknowledged=(late,))
    cluster.run()
    crash(owner)
    cluster.change(acknowledged=())
    cluster.run()
    assert (warnings(cluster, 1), warnings(cluster, 1, "s1")) == (["stray:web"], ["stray:s1"])
    del cluster.files[f"{DEFINITIONS}/s1"]
    cluster.run()
    assert owner.kept_warnings["s1"] == ()
