"""The table of states, local restarts, the order between services, and moves that fail."""

import random
import re
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from test_ha_decisions import RunnerWorld, running

from totemd.documents import encode
from totemd.ha.core.lifecycle.failback import FAILBACK_S, PROVEN_S
from totemd.ha.core.lifecycle.leaving import AWAIT_S
from totemd.ha.core.model.definitions import Policy, Resources
from totemd.ha.core.model.paths import DEFINITIONS, POLICY
from totemd.ha.core.model.reports import Caveat
from totemd.ha.core.model.signals import Signal, Signals, as_entry, sendable
from totemd.ha.core.ports import Purpose
from totemd.limits import CLIENT_ENTRIES_BYTES_MAX, SERVICES_MAX
from totemd.ownership.rules import Terms
from totemd.ownership.runners import RUNNER_ENTRY
from totemd.ownership.states import TRANSITIONS, State
from totemd.record import replace
from totemd.wire.member_records import size_of


def test_the_specification_has_the_table_of_transitions():
    """OWN-16."""
    text = (Path(__file__).parents[3] / "protocol/27-service-ownership.md").read_text()
    rows = re.findall(r"^\| ([A-Z]{5,}) \|.*\| ([A-Z, ]+) \|$", text, re.MULTILINE)
    assert {State[name]: {State[one] for one in after.split(", ")} for name, after in rows} == TRANSITIONS


def next_states(node):
    """What a host can report next, with steps that the core does not see."""
    over = [State.STOPPED, State.STOPPED, State.STRAY]
    if node.state is State.STOPPING:
        return [*over, State.BLOCKED, *[State.HALTED] * 3 * (node.purpose in (Purpose.RESTART, Purpose.MOVE))]
    if node.state in (State.RUNNING, State.PAUSED, State.FAILED):
        return [State.RUNNING, State.PAUSED, State.FAILED]
    return [node.state] if node.state is State.HALTED else over


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=[pytest.mark.slow] * (seed > 5)) for seed in range(200)])
def test_no_order_of_events_leaves_the_table_or_keeps_the_service_down(seed):
    draw, (cluster, _) = random.Random(seed), running(2)
    for request in range(1, 150):
        node = cluster.nodes[draw.choice([cluster.record.owner.nodeid, draw.randint(1, 3)])]
        event = draw.randrange(12)
        for workload in node.workloads.values():
            workload.is_slow = draw.random() < 0.7
        if event < 7:
            workload = draw.choice([node, node, node.workloads["s1"]])
            workload.state = draw.choice(next_states(workload))
        elif event == 7:
            node.has_store, node.term = draw.random() < 0.8, draw.choice(["", *[f"t{request}"] * 4])
        elif event == 8:
            node.restart()
            for one in node.workloads.values():
                one.state = State.STOPPED if one.state is State.STOPPED else State.STRAY
        else:
            changes = [
                {"target": draw.randint(0, 3)},
                {"restart": request},
                {"started": draw.random() < 0.7},
                {"maintenance": draw.random() < 0.3},
                {"after": draw.choice([(), ("s1",)])},
                {"resources": Resources((f"u{request}.service",)), "revision": request + 1},
            ]
            cluster.change(request=request, **draw.choice(changes))
        cluster.run(draw.choice([0.1, 1, 6] * 4 + [2 * 3600, 30 * 3600]), draw.randint(1, 4))
    for node in cluster.nodes.values():
        node.has_store, node.term = True, "last"
        for workload in node.workloads.values():
            workload.is_slow = False
            if workload.state in (State.STOPPING, State.BLOCKED, State.PAUSED):
                workload.state = State.RUNNING if workload.state is State.PAUSED else State.STOPPED
    cluster.change(request=1000, started=True, maintenance=False, target=0)
    cluster.run(80, 80)
    for name in ("web", "s1"):
        conditions = [node.workloads[name].state.value for node in cluster.nodes.values()]
        assert sorted(conditions) == ["running", "stopped", "stopped"]


@pytest.mark.parametrize("is_halted", [False, True])
@pytest.mark.parametrize("purpose", list(Purpose))
def test_what_a_restart_leaves_active_is_stopped_before_a_release(purpose, is_halted):
    """OWN-17."""
    cluster, owner = running()
    owner.is_slow, owner.state = True, State.FAILED
    cluster.run()
    if purpose is Purpose.MOVE:
        cluster.put(POLICY, encode(Policy(drained=(1,))))
    elif purpose is Purpose.ADMINISTRATOR:
        cluster.change(started=False)
    elif purpose is Purpose.SHUTDOWN:
        owner.runner.leave(purpose=purpose)
    elif purpose is Purpose.DEADLINE:
        owner.term, cluster.now = "", cluster.now + 3
    if is_halted:
        owner.state = State.HALTED
    assert (cluster.run(), owner.purpose, cluster.record.owner) == ([], purpose, owner.me)
    assert owner.state is (State.RUNNING if is_halted and purpose is Purpose.RESTART else State.STOPPING)


@pytest.mark.parametrize("cause", ["move", "drain", "failback"])
def test_a_refused_move_keeps_the_service_until_the_next_request(cause):
    cluster, owner = running()
    owner.is_slow = True
    if cause == "drain":
        cluster.put(POLICY, encode(Policy(drained=(1,))))
    else:
        cluster.change(request=5, **({"target": 2} if cause == "move" else {"prefer": (2,), "failback": True}))
    cluster.run(FAILBACK_S + 5, 20)
    assert (owner.state, owner.purpose) == (State.STOPPING, Purpose.MOVE)
    owner.is_slow, owner.state = False, State.HALTED
    assert (cluster.run(600, 20), owner.state) == ([], State.RUNNING)
    assert (cluster.record.state, cluster.record.reason[:18]) == ("running", "a move was refused")
    cluster.change(request=6, target=2)
    assert cluster.run(5, 20) == [2]


def test_a_node_whose_trial_fails_gets_a_guest_only_as_the_last_resort():
    cluster, owner = running()
    for nodeid in (2, 3):
        for name, workload in cluster.nodes[nodeid].workloads.items():
            workload.warnings = (Caveat("unstartable:vm", "no bridge"),)
            cluster.nodes[nodeid].runner.workload_changed(name)
    cluster.change(prefer=(2,), failback=True)
    assert (cluster.run(2 * FAILBACK_S, 20), cluster.placement.eligibility.obstacle(2)) == ([], "no bridge")
    owner.runner.leave()
    assert cluster.run(5, 20) == [2]


# Order


def change_database(cluster, **settings):
    cluster.put(f"{DEFINITIONS}/s1", encode(replace(cluster.snapshot.definitions["s1"], **settings)))


def test_a_service_starts_once_the_other_runs_on_any_node():
    cluster = RunnerWorld(2, prefer=(1,))
    cluster.change(after=("s1",))
    change_database(cluster, started=False, prefer=(3,))
    assert cluster.run(1000) == []
    change_database(cluster, started=True)
    assert cluster.run() == [3, 1]


@pytest.mark.parametrize("down_s", [1, 30, AWAIT_S + 30])
@pytest.mark.parametrize("fails", ["before", "during", "after"])
def test_failures_for_want_of_another_service_use_up_no_tries(down_s, fails):
    cluster, owner = running(2)
    cluster.change(after=("s1",))
    for _ in range(3):
        for moment, started in (("before", True), ("during", False), ("after", True)):
            change_database(cluster, started=started)
            cluster.run(1, 10)
            if moment == fails:
                owner.state = State.FAILED
            starts = cluster.run(1 if started else down_s, 10)
            restarts_now = moment == fails and started
            assert starts == ([1] if restarts_now else [])
        assert (owner.state, cluster.placement.sightings.fitness[1].failures) == (State.RUNNING, 0)


def test_a_lost_watchdog_stops_a_service_also_while_the_other_is_down():
    cluster, owner = running(2, terms=Terms(watchdog_s=5))
    cluster.change(after=("s1",))
    change_database(cluster, started=False)
    cluster.run()
    owner.watchdog_error = "gone"
    assert (cluster.run(), owner.state) == ([], State.STOPPED)


def test_a_halted_service_is_released_after_one_wait():
    cluster, owner = running(2)
    cluster.change(after=("s1",))
    change_database(cluster, started=False)
    owner.is_slow, owner.state = True, State.FAILED
    cluster.run()
    owner.is_slow, owner.state = False, State.HALTED
    cluster.run(AWAIT_S - 1)
    assert (owner.state, cluster.record.state) == (State.HALTED, "waiting")
    cluster.run(10)
    assert (owner.state, cluster.record.owner.instance) == (State.STOPPED, "")


# Moves that fail


def run_with_a_bad_node(cluster, bad, seconds):
    starts, until = [], cluster.now + seconds
    while cluster.now < until:
        if bad.state is State.RUNNING:
            bad.state = State.FAILED
        else:
            starts += cluster.run(900, 1)
        starts += cluster.run(0.6, 6)
    return starts


def test_a_service_that_does_not_start_on_its_target_returns():
    cluster, _ = running(prefer=(1, 2, 3))
    cluster.change(request=1, target=3)
    assert cluster.run() == [3]
    bad = cluster.nodes[2]
    bad.start = lambda _: setattr(bad, "state", State.FAILED)
    cluster.change(request=2, target=2)
    assert cluster.run(4, 40) == [3]


@pytest.mark.parametrize("cure", ["request", "time"])
def test_failback_to_a_bad_node_backs_off(cure):
    cluster, preferred = running(failback=True)
    tries = run_with_a_bad_node(cluster, preferred, 24 * 3600).count(2) - 1
    assert tries == 4
    assert "waits 1440 min" in cluster.record.reason
    if cure == "request":
        cluster.change(request=1)
    assert cluster.run(FAILBACK_S if cure == "request" else 24 * 3600, 1) + cluster.run() == [1]
    cluster.run(2 * PROVEN_S)
    assert cluster.record.failbacks == 0


# Signals

SIGNALS = st.builds(
    Signal,
    st.integers(1, 2**32 - 1),
    st.sampled_from(["", "starting", "running", "waiting", "failed", "stopping", "blocked", "unknown"]),
    st.none() | st.booleans(),
)


@given(st.dictionaries(st.sampled_from(["a", "b", "state", "x" * 63]), SIGNALS), st.binary())
@example(signals={"a": Signal(1)}, garbage=bytes.fromhex("00000000 20 00000000"))
def test_an_entry_carries_the_signals_of_a_present_runner(signals, garbage):
    by_entry = Signals(
        {"me": 1, "other": 2}, [as_entry("me", signals), as_entry("gone", signals), b"other\0" + garbage]
    )
    item_bytes = 9
    for name, signal in signals.items():
        by_runner = by_entry.about(name)
        if len(garbage) % item_bytes == 0:
            # Such bytes are a valid entry, which speaks only for its own runner.
            by_runner.pop("other", None)
        assert by_runner == {"me": signal}


def test_signals_about_all_services_fit_into_the_member_record():
    signals = {f"s{number}": Signal(1, stray=True) for number in range(SERVICES_MAX)}
    entry = as_entry("f" * 16, sendable(signals, signals, 0))
    # The rest is for the versions, the store's entry, marks and intents to stop.
    assert size_of({RUNNER_ENTRY: entry}) + 512 <= CLIENT_ENTRIES_BYTES_MAX


def test_no_signal_is_sent_that_could_free_another_service_with_the_same_key():
    cluster, owner = running()
    for name in ("plumless", "buckeroo"):
        definition = replace(cluster.snapshot.definitions["web"], resources=Resources((f"{name}.service",)))
        cluster.put(f"{DEFINITIONS}/{name}", encode(definition))
    assert cluster.run() == [1, 1]
    owner.has_store = False
    for expected in ([1], []):
        owner.workloads["buckeroo"].state = State.FAILED
        assert cluster.run(5) == expected
    owner.has_store = True
    assert cluster.run(5) == [2]
