"""OWN-39: each wait of a service has a deadline, and a result when that passes."""

import pytest
from test_ha_decisions import RunnerWorld, running
from test_ha_states import change_database

from totemd.documents import encode
from totemd.ha.core.lifecycle.examination import SILENT_RUNNER_WAIT_S
from totemd.ha.core.lifecycle.inheritance import ADOPT_S
from totemd.ha.core.lifecycle.leaving import AWAIT_S, IDLE_TENURE_S
from totemd.ha.core.lifecycle.waits import CATCH_UP_S, LOOK_S, START_MAX_S, Awaited, Wait
from totemd.ha.core.local.starts import START_SLOT_S, STARTS_MAX, StartQueue
from totemd.ha.core.model.definitions import Resources, Supervision
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS
from totemd.ha.runner.systemd import Systemd
from totemd.ha.runner.unit_group import UnitGroup
from totemd.ownership.rules import Terms, reservation
from totemd.ownership.states import State
from totemd.record import replace

SETTINGS = Supervision(startup_s=700, restart_wait_s=900)


def wait_of(node, name="web"):
    return node.runner.services[name].wait


def run_until(cluster, moment):
    return cluster.run(moment - cluster.now, 2)


def assert_waits(cluster, node, awaited, limit_s):
    """The wait has begun within the last two seconds. Return its end."""
    wait = wait_of(node)
    assert wait.awaited is awaited
    assert limit_s - 2 <= wait.until - cluster.now <= limit_s
    assert node.runner.services["web"].due_at <= wait.until
    return wait.until


def stopping(cause="stop"):
    """Return a cluster, and its node on which a stop of the service does not end by itself."""
    cluster, node = running()
    if cause == "found":
        node = cluster.nodes[2]
        node.restart()
        node.state = State.STRAY
        cluster.change(started=False, resources=Resources(("b.service",)), revision=2)
        cluster.files.pop(f"{OWNERS}/web")
    node.is_slow = True
    node.stop_ends_by = cluster.now + 500
    if cause == "restart":
        cluster.change(request=1, restart=1)
    elif cause == "removal":
        del cluster.files[f"{DEFINITIONS}/web"]
    elif cause == "new units":
        cluster.change(resources=Resources(("b.service",)), revision=2)
    elif cause != "found":
        cluster.change(started=False)
    cluster.run()
    if cause == "maintenance":
        cluster.change(maintenance=True)
    assert node.state is State.STOPPING
    return cluster, node


@pytest.mark.parametrize("cause", ["stop", "restart", "removal", "new units", "maintenance", "found"])
def test_a_stop_that_gets_nowhere_ends_with_a_kill(cause):
    cluster, node = stopping(cause)
    assert wait_of(node) == Wait(Awaited.STOP, node.stop_ends_by + CATCH_UP_S)
    run_until(cluster, node.stop_ends_by)
    run_until(cluster, node.stop_ends_by + CATCH_UP_S - 0.1)
    assert not node.killed
    cluster.run(0.2, 1)
    assert node.killed
    assert [event for event, _ in node.notes[-1:]] == ["failed"]


@pytest.mark.parametrize("pause_s", [0, 5 * 3600])
def test_a_stop_that_goes_on_is_not_killed_even_if_the_runner_has_stood_still(pause_s):
    cluster, node = stopping()
    for _ in range(2):
        cluster.run(node.stop_ends_by + pause_s - cluster.now, 1)
        cluster.run(CATCH_UP_S / 2, 1)
        node.stop_ends_by = cluster.now + 3600
        cluster.run(2 * CATCH_UP_S, 4)
    assert not node.killed
    node.state = State.STOPPED
    cluster.run()
    assert wait_of(node) is None


@pytest.mark.parametrize(("state", "extra_s"), [(State.STARTING, 5000 + 700), (State.PAUSED, 5000 + 700 + 900)])
@pytest.mark.parametrize("maintenance", [False, True])
def test_a_start_or_pause_that_lasts_a_day_is_a_failure(state, extra_s, maintenance):
    cluster, owner = running(supervision=SETTINGS)
    owner.start_timeouts_s = 5000
    assert wait_of(owner) is None
    if state is State.STARTING:
        owner.start = lambda _token: setattr(owner, "state", State.STARTING)
        cluster.change(request=1, restart=1)
    else:
        owner.state = State.PAUSED
    cluster.run()
    until = assert_waits(cluster, owner, Awaited.START, START_MAX_S + extra_s)
    vars(owner).pop("start", None)
    cluster.change(maintenance=maintenance)
    assert run_until(cluster, until - 0.1) == []
    assert cluster.run() == ([] if maintenance else [1])
    assert cluster.placement.sightings.fitness[1].failures == (0 if maintenance else 1)
    assert wait_of(owner) is None


def test_an_owner_whose_host_does_not_look_says_unknown_and_keeps_the_service():
    cluster, owner = running()
    replace_workload = owner.workload

    def unexamined(name, definition):
        owner.state = State.UNKNOWN
        return replace_workload(name, definition)

    owner.workload = unexamined
    cluster.change(resources=Resources(("b.service",)), revision=2)
    cluster.run()
    run_until(cluster, assert_waits(cluster, owner, Awaited.LOOK, LOOK_S) - 0.1)
    assert cluster.record.state == State.STARTING
    assert cluster.run(3 * 3600) == []
    assert (cluster.record.state, cluster.record.owner, wait_of(owner)) == (State.UNKNOWN, owner.me, None)
    owner.state = State.STOPPED
    assert cluster.run() == [1]


@pytest.mark.parametrize("keeper", [1, 2])
@pytest.mark.parametrize("acknowledged", [(), ("unobserved:1", "unobserved:2")])
def test_no_node_starts_a_service_while_another_one_keeps_its_unit(keeper, acknowledged):
    """OWN-38. An acknowledgement may stem from an earlier doubt, and this copy is known."""
    units = UnitGroup(Systemd(lambda: None, lambda _: None))
    units.scope.awaited["b.service"] = "former"
    cluster, _ = running(acknowledged=acknowledged)
    cluster.nodes[keeper].probed = units.suspicion()
    cluster.change(resources=Resources(("b.service",)), revision=2)
    assert cluster.run(5 * SILENT_RUNNER_WAIT_S, 60) == []
    assert (cluster.placement.sightings.strays, cluster.placement.sightings.unobserved) == ([keeper], [])
    units.scope.awaited.clear()
    cluster.nodes[keeper].probed = units.suspicion()
    assert cluster.run() == [1]


@pytest.mark.parametrize("revision", [0, 1])
def test_the_wait_for_the_other_nodes(revision):
    cluster, owner = running(revision=revision)
    cluster.nodes[3].store_hangs = True
    cluster.change(resources=Resources(("b.service",)), revision=2)
    cluster.run()
    assert run_until(cluster, assert_waits(cluster, owner, Awaited.OTHER_NODES, SILENT_RUNNER_WAIT_S) - 0.1) == []
    assert cluster.run() == [1]


@pytest.mark.parametrize("has_store", [True, False])
def test_the_wait_for_another_service(has_store):
    cluster, owner = running(2)
    cluster.change(after=("s1",))
    change_database(cluster, started=False)
    cluster.run()
    owner.state = State.FAILED
    cluster.run()
    run_until(cluster, assert_waits(cluster, owner, Awaited.OTHER_SERVICE, AWAIT_S) - 0.1)
    owner.has_store = has_store
    assert owner.runner.services["web"].ownership.token
    cluster.run(IDLE_TENURE_S)
    assert (owner.runner.services["web"].ownership.token, wait_of(owner)) == (0, None)


def test_an_owner_that_cannot_start_ends_its_tenure_unless_it_lacks_quorum():
    cluster, owner = running()
    cluster.nodes[2].is_slow = True
    cluster.nodes[2].state = State.STRAY
    cluster.run()
    owner.state = State.FAILED
    cluster.run()
    until = assert_waits(cluster, owner, Awaited.OWN_ACTION, IDLE_TENURE_S)
    run_until(cluster, until - 0.1)
    assert wait_of(owner) == Wait(Awaited.OWN_ACTION, until)
    owner.term = ""
    cluster.run(1)
    assert wait_of(owner) is None
    owner.term = "next"
    cluster.run()
    run_until(cluster, assert_waits(cluster, owner, Awaited.OWN_ACTION, IDLE_TENURE_S))
    assert owner.runner.services["web"].ownership.ended_tenure


def test_an_intent_to_fence_suspends_the_owner_s_own_limit():
    cluster, owner = running()
    intent = replace(cluster.record, fencer=cluster.nodes[2].me, fencer_s=100.0, previous=cluster.version + 1)
    cluster.put(f"{OWNERS}/web", encode(intent))
    cluster.change(started=False)
    cluster.run()
    ownership = owner.runner.services["web"].ownership
    until = wait_of(owner).until
    assert wait_of(owner).awaited is Awaited.INTENT
    assert (ownership.is_locked(until - 0.01), ownership.is_locked(until)) == (True, False)
    run_until(cluster, until - 0.1)
    assert ownership.token
    cluster.run()
    assert (cluster.record.owner.instance, wait_of(owner)) == ("", None)


def test_a_stop_has_its_deadline_without_quorum_and_a_bystander_waits_for_nothing():
    cluster, owner = stopping()
    owner.term = ""
    cluster.run(1)
    assert wait_of(owner).awaited is Awaited.STOP
    assert [wait_of(cluster.nodes[nodeid]) for nodeid in (2, 3)] == [None, None]


def test_the_wait_for_an_adoption():
    cluster = RunnerWorld(adopt=1, revision=1)
    cluster.put(f"{OWNERS}/web", encode(reservation(1, Terms())))
    adopter = cluster.nodes[1]
    adopter.state = State.STRAY
    adopter.write = lambda *_: None
    cluster.run()
    run_until(cluster, assert_waits(cluster, adopter, Awaited.ADOPTION, ADOPT_S) - 0.1)
    assert adopter.state is State.STRAY
    cluster.run()
    assert adopter.state is State.STOPPED


@pytest.mark.parametrize("waiting", [1, STARTS_MAX, STARTS_MAX + 1, 3 * STARTS_MAX])
def test_the_queue_of_starts_keeps_its_word(waiting):
    queue = StartQueue()
    admitted = [name for name in map(str, range(STARTS_MAX + waiting)) if queue.admits(name, 0.0)]
    promised_s = queue.longest_wait_s
    now = 0.0
    while len(admitted) < STARTS_MAX + waiting:
        now = queue.due_at
        admitted += queue.step(now)
    assert now == promised_s


def test_a_start_waits_for_its_turn_without_losing_its_tenure():
    cluster = RunnerWorld(STARTS_MAX + 1, prefer=(1,), revision=1)
    owner = cluster.nodes[1]
    for name, definition in cluster.snapshot.definitions.items():
        workload = owner.workload(name, definition)
        workload.start = lambda _token, workload=workload: setattr(workload, "state", State.STARTING)
    cluster.run(1, 5)
    (wait,) = [one.wait for one in owner.runner.services.values() if one.state is State.ASSIGNED]
    assert wait.awaited is Awaited.TURN
    assert cluster.now < wait.until <= cluster.now + START_SLOT_S
    run_until(cluster, wait.until)
    assert {one.wait.awaited for one in owner.runner.services.values()} == {Awaited.START}
