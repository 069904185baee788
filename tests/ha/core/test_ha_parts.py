"""The small parts from which a runner decides, each for all of its cases."""

from dataclasses import fields
from itertools import product
from math import inf
from pathlib import Path

import pytest
from test_ha_decisions import RunnerWorld

from totemd.documents import encode, encode_tersely
from totemd.ha.core.lifecycle import inheritance
from totemd.ha.core.lifecycle.examination import NO_RUNNER_WAIT_S, SILENT_RUNNER_WAIT_S
from totemd.ha.core.lifecycle.failback import DELAYS_S, PROVEN_S, Failback
from totemd.ha.core.lifecycle.leaving import AWAIT_S, DEPENDENTS_S, IDLE_TENURE_S
from totemd.ha.core.local.incidents import FORGIVEN_S, Incidents
from totemd.ha.core.local.local_copy import LocalCopy
from totemd.ha.core.local.situation import Situation
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.definitions import Definition, FenceDevice, Policy, Resources
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.paths import FENCE_DEVICES, NODES, OWNERS
from totemd.ha.core.model.reports import DeviceReport, Exposure, Fitness, ManagedUnit, NodeReport
from totemd.ha.core.model.signals import SIGNAL_AFTER_S, Signal, Signals, as_entry
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.templates import cleanup_of, instance_of
from totemd.ha.core.node.daemon_restart import RESTART_GRACE_S, SETTLED_S, DaemonRestart
from totemd.ha.core.node.reporter import ENTRY_BYTES_MAX, REPORT_BYTES_MAX, Reporter, _shortened
from totemd.ha.core.node.shutdown import ANSWER_S, HURRY_S, LINGER_S, RELEASE_S, STAY_S, TOGETHER_S, Phase, Shutdown
from totemd.ha.core.placing.eligibility import NO_RUNNER, NOT_EXAMINED, SHUTTING_DOWN
from totemd.ha.core.placing.placement import Placement
from totemd.ha.core.placing.reasons import why_claimed
from totemd.ha.core.ports import Purpose, Stop
from totemd.ha.core.timer import Stopwatch, Timer
from totemd.ownership import rules as ownership
from totemd.ownership.marks import ORDER_ENTRY, STATE_ENTRY, Mark, marks_in
from totemd.ownership.rules import AUTOMATIC, FROZEN, MANUAL, Contender, LeaseState, OwnerRecord, Terms
from totemd.ownership.states import PUBLISHED, State, parse_published
from totemd.record import replace

WEB = Definition(Resources(("a.service",)))
BOTH = (False, True)


def test_a_timer_asks_for_the_earliest_moment_that_has_not_come():
    timer = Timer()
    for moments in product(range(4), repeat=2):
        timer.begin(1)
        assert [timer.reached(moment) for moment in moments] == [moment <= 1 for moment in moments]
        assert timer.next_at == min((moment for moment in moments if moment > 1), default=inf)


def test_a_stopwatch_counts_only_time_without_a_break():
    for history in product(BOTH, repeat=4):
        timer = Timer()
        stopwatch = Stopwatch(timer)
        for now, holds in enumerate(history):
            timer.begin(now)
            stopwatch.run_if(holds)
        assert stopwatch.reached(2) == all(history[-3:])


def test_only_recent_failures_are_forgiven_and_a_request_forgets_all():
    timer = Timer()
    incidents = Incidents(timer)
    for now in (0, 1, FORGIVEN_S + 1):
        timer.begin(now)
        incidents.fail(f"at {now}")
        assert incidents.last_cause == f"at {now}"
    incidents.forgive()
    assert (incidents.last_cause, incidents.problem) == ("at 0", "")
    incidents.abandon("stopped by hand")
    incidents.reset()
    assert (incidents.last_cause, incidents.problem) == ("", "")


def test_the_longer_grace_of_a_restart_ends_once_and_for_all():
    restart = DaemonRestart(LeaseState("old", True), 0)
    for now in (1, 2):
        restart.polled(LeaseState("new", True), now)
    assert [restart.grace_s(now + SETTLED_S) for now in (0.9, 1)] == [RESTART_GRACE_S, 0]
    restart.polled(LeaseState(), 10)
    assert restart.grace_s(10) == 0


def test_a_request_is_newer_than_all_others_and_remembers_the_last_stop():
    for recorded, was_started, since, started, restarts in product((3, 7), BOTH, (0, 2), BOTH, BOTH):
        stored = replace(WEB, request=5, restart=1, started=was_started, started_since=since)
        new = replace(stored, started=started).requested(stored, recorded, 2, restarts=restarts)
        assert (new.request, new.target) == ({3: 6, 7: 8}[recorded], 2)
        assert new.restart == (new.request if restarts else 1)
        assert new.started_since == started * ((since or 5) if was_started else new.request)


def test_the_published_states_keep_their_numbers_and_any_other_is_unknown():
    assert " ".join(PUBLISHED) == "starting running waiting failed stopping blocked unknown"
    assert [parse_published(text) for text in ("running", "lost", "")] == [State.RUNNING, *[State.UNKNOWN] * 2]


def test_an_instance_of_a_template_has_its_unescaped_name():
    assert instance_of(r"ha-lvm@a\x2db-c.service") == ("lvm", "a-b-c")
    assert instance_of("ha-other@a.service") is None
    assert cleanup_of("ha-lvm@a@b.service") == "ha-lvm-cleanup@a@b.service"


def test_a_key_that_an_older_writer_omits_claims_nothing():
    for kind in (
        Assessment,
        Contender,
        Definition,
        DeviceReport,
        Exposure,
        Fitness,
        LeaseState,
        ManagedUnit,
        NodeReport,
        OwnerRecord,
        Policy,
        Signal,
        Situation,
    ):
        set_by_default = [
            field.name for field in fields(kind) if isinstance(field.default, int | float) and field.default
        ]
        assert set_by_default == (["started", "migration_timeout_s"] if kind is Definition else [])


def test_the_waits_are_those_of_the_specification():
    chapter = " ".join((Path(__file__).parents[3] / "protocol/27-service-ownership.md").read_text().split())
    for phrase in (
        f"F = {ownership.DRIFT} × (G + max(K, 2 W / {ownership.SOFTDOG_RATE})) + {ownership.KILL_MARGIN_S} s",  # noqa: RUF001
        f"acts within {ownership.SETTLE_S:g} s",
        f"unacknowledged for {SIGNAL_AFTER_S:g} s",
        f"unable to start for {IDLE_TENURE_S:g} s",
        f"not acknowledged within {inheritance.ADOPT_S:g} s",
        f"after {NO_RUNNER_WAIT_S:g} s of quorum, or after {SILENT_RUNNER_WAIT_S:g} s",
        f"raises G to at least {RESTART_GRACE_S:g} s",
        f"lease term has lasted {SETTLED_S:g} s",
        f"or tried for {RELEASE_S:g} s",
        f"STOPPING, and waits up to {ANSWER_S:g} s",
        f"first waits up to {DEPENDENTS_S:g} s",
        f"for the first {TOGETHER_S:g} s",
        f"also waits up to {LINGER_S:g} s",
        f"end after {HURRY_S:g} s without quorum",
        f"ends {STAY_S:g} s after GOING",
        f"failures from {FORGIVEN_S:g} s before",
        f"after a wait of {AWAIT_S:g} s",
        f"better node waits {DELAYS_S[0]:g} s",
        f"on the target for {PROVEN_S / 60:g} min",
        f"{DELAYS_S[1] / 60:g} min, {DELAYS_S[2] / 3600:g} h, {DELAYS_S[3] / 3600:g} h and {DELAYS_S[4] / 3600:g} h",
        f"at most {REPORT_BYTES_MAX / 1024:g} KiB",
    ):
        assert phrase in chapter


def test_an_owner_that_loses_its_record_during_a_write_keeps_the_earlier_deadline():
    """OWN-9."""
    me = Contender("a", 1)
    replies = []
    owner = ownership.Ownership(me, lambda _, done: replies.append(done))
    owner.observe(None, 0, Terms(), 0, 0)
    owner.polled(LeaseState("first", True), 0, 0)
    owner.hold(OwnerRecord(me, Terms()), 0)
    replies.pop()(1, 0)
    owner.polled(LeaseState("second", True), 2, 2)
    owner.hold(OwnerRecord(me, Terms(mode=MANUAL)), 2)
    owner.observe(None, 0, Terms(), 4, 4)
    assert (owner.token, owner.stop_at, owner.stopped_by) == (0, 3, 5)


def test_a_contender_polls_five_times_a_second_and_per_grace_period():
    assert [Terms(grace_s).poll_s for grace_s in (0.5, 1, 60)] == [0.1, 0.2, 0.2]


def test_a_fence_device_needs_a_plain_node_id_and_a_timeout_in_range():
    for name, timeout_s in product(("0", "01", "10", "x"), (0.9, 1, 600, 600.1)):
        snapshot = Snapshot({f"{FENCE_DEVICES}/{name}": (1, encode(FenceDevice("fence_test", timeout_s)))})
        assert list(snapshot.fence_devices) == ([10] if name == "10" and timeout_s in (1, 600) else [])


def test_an_oversized_report_is_shortened_and_then_left_alone():
    node = RunnerWorld().nodes[1]
    reporter = Reporter(node.me, node)
    small = Fitness("small", problem="short")
    reporter.update("small", small)
    for now, letter in enumerate("ab"):
        reporter.update("web", Fitness("web", problem=letter * REPORT_BYTES_MAX, units=(ManagedUnit("a"),) * 70))
        reporter.step(now, "", leaving=False)
        done, version = node.writes.pop()
        done(version, now)
        kept, shortened = node.cluster.snapshot.reports[1].services
        *units, rest = shortened.units
        assert (kept, set(shortened.problem), rest.origin) == (small, {letter}, f"{70 - len(units)} more")
        assert len(encode_tersely(shortened).rstrip()) < ENTRY_BYTES_MAX
        assert (len(units), len(shortened.problem)) == (32, 1056), "halving ends as soon as the entry fits"
        reporter.step(now, "", leaving=False)
        assert node.writes == []


def test_the_shortest_entry_keeps_its_gravest_condition():
    bar = Condition("unfit", "", "x" * 300, Effect.BARS)
    entry = Fitness("web", conditions=(bar, Condition("missing", "a", "no a")))
    assert _shortened(entry, 1).conditions == (replace(bar, evidence="x" * 8),)


def test_a_failback_is_put_off_only_after_one_that_did_not_last(cluster):
    placement = place(cluster)
    placement.chosen = 1
    for placement.reason_to_move, count, last_target in product(("", "failback"), (0, 1, 9), (1, 2)):
        timer = Timer()
        timer.begin(0)
        failback = Failback(2, timer)
        stored = OwnerRecord(Contender(), Terms(), failbacks=count, failback_to=last_target)
        failback.update(stored, placement, is_owner=True, is_running=True)
        delay_s = DELAYS_S[min(count, 4) if last_target == 1 else 0]
        assert timer.next_at == (delay_s if placement.reason_to_move else inf)
        assert bool(failback.remark) == (DELAYS_S[0] < timer.next_at < inf)


def test_a_failback_outlasts_its_reason_only_once_the_owner_is_stopping(cluster):
    placement = place(cluster)
    placement.chosen = 1
    for is_owner, is_running in product((False, True), repeat=2):
        timer = Timer()
        failback = Failback(2, timer)
        placement.reason_to_move = "failback"
        for now in (0, DELAYS_S[0]):
            timer.begin(now)
            failback.update(None, placement, is_owner=True, is_running=True)
        assert failback.due
        placement.reason_to_move = ""
        failback.update(None, placement, is_owner=is_owner, is_running=is_running)
        assert bool(failback.due) == (is_owner and not is_running)


# The local copy


def running_copy():
    node = RunnerWorld().nodes[1]
    node.is_slow = True
    timer = Timer()
    timer.begin(1)
    copy = LocalCopy(node, "web", WEB, timer)
    copy.observe(is_owner=True)
    copy.start(7)
    copy.observe(is_owner=True)
    return copy, node


def test_a_stop_gives_way_only_if_it_is_for_a_restart_or_to_the_deadline():
    """OWN-17."""
    urgency = {Purpose.RESTART: 0, Purpose.DEADLINE: 2}
    for first, second in product(Purpose, repeat=2):
        copy, node = running_copy()
        assert copy.begin_stop(Stop(first, "first"))
        gives_way = urgency.get(second, 1) > urgency.get(first, 1)
        assert copy.begin_stop(Stop(second, "second")) == gives_way
        assert (node.purpose, copy.stop_reason) == ((second, "second") if gives_way else (first, "first"))


@pytest.mark.parametrize(
    ("purpose", "end", "notes"),
    [
        (Purpose.MOVE, State.STOPPED, [("stopped", "why")]),
        (Purpose.MOVE, State.BLOCKED, [("blocked", "details")]),
        (Purpose.MOVE, State.HALTED, []),
        (Purpose.RESTART, State.HALTED, [("stopped", "why")]),
    ],
)
def test_the_history_has_the_end_of_a_stop_and_a_kill_once(purpose, end, notes):
    copy, node = running_copy()
    copy.begin_stop(Stop(purpose, "why"))
    node.state = end
    copy.observe(is_owner=True)
    copy.observe(is_owner=False)
    copy.kill_at(2)
    assert node.notes == [("started", ""), *notes]
    copy.kill_at(1)
    copy.kill_at(1)
    assert [event for event, _ in node.notes].count("failed") == node.killed == (end is State.BLOCKED)


# Placement


@pytest.fixture
def cluster():
    """Three runners that have reported on a service, and have not claimed it."""
    cluster = RunnerWorld(started=False)
    cluster.run(1, 3)
    return cluster


def place(cluster, definition=WEB, *, present=True, ended=0):
    """Return the placement, given whether the runner of node 1 is present, and the tenure that it has ended."""
    runners = {instance: nodeid for instance, nodeid in cluster.present.items() if present or nodeid != 1}
    signals = Signals(runners, [as_entry(cluster.nodes[1].me.instance, {"web": Signal(ended)})])
    return Placement(cluster.snapshot, runners, "web", definition, signals)


def test_what_follows_from_the_owner_record(cluster):
    states = (State.STARTING, State.RUNNING, State.BLOCKED)
    for mode, state, present, ended, started in product((AUTOMATIC, MANUAL, FROZEN), states, BOTH, (1, 2), BOTH):
        cluster.put(f"{OWNERS}/web", encode(OwnerRecord(cluster.nodes[1].me, Terms(mode=mode), state=state, tenure=2)))
        placement = place(cluster, replace(WEB, started=started), present=present, ended=ended)
        assert placement.standing.released == (present and ended == 2)
        if present and not placement.standing.released:
            assert (placement.standing.host, placement.standing.needs_node) == (1, False)
            assert placement.standing.runs == (state is State.RUNNING and (started or mode == FROZEN))
            assert placement.standing.can_stop == (state is not State.BLOCKED and mode != FROZEN)
        else:
            assert (placement.standing.host, placement.standing.runs, placement.standing.can_stop) == (0, False, False)
            assert placement.standing.needs_node == (started and (placement.standing.released or mode == AUTOMATIC))


def test_a_node_is_undecided_or_lacks_a_runner_only_if_that_is_its_first_obstacle(cluster):
    report = cluster.snapshot.reports[1]
    for banned, absent, leaving, ended, outdated, problem in product(*[BOTH] * 5, ("", "broken")):
        services = (Fitness("web", int(outdated), problem),)
        cluster.put(f"{NODES}/1", encode(replace(report, leaving=leaving, services=services)))
        placement = place(cluster, replace(WEB, allow=(2,) if banned else (1,)), present=not absent, ended=ended)
        causes = [
            ("allowed nodes", banned),
            (NO_RUNNER, absent),
            (problem, leaving and problem and not outdated),
            (SHUTTING_DOWN, leaving),
            ("cannot write", ended),
            (NOT_EXAMINED, outdated),
        ]
        first = next((text for text, applies in causes if applies), problem)
        assert first in placement.eligibility.obstacle(1)
        assert (1 in placement.eligibility.candidates) == (not first)
        assert placement.eligibility.lacks_runner(1) == (first == NO_RUNNER)
        assert placement.eligibility.is_undecided(1) == (first == NOT_EXAMINED)
        assert placement.gains_without(1) == banned


def test_fencing_gains_something_if_any_other_node_could_run_the_service(cluster):
    for owner, allowed in product(cluster.nodes, repeat=2):
        assert place(cluster, replace(WEB, allow=(allowed,))).gains_without(owner) == (allowed != owner)


@pytest.mark.parametrize("stray", BOTH)
def test_a_report_on_another_revision_still_tells_whether_the_node_has_a_copy(cluster, stray):
    services = (Fitness("web", 1, stray=stray),)
    cluster.put(f"{NODES}/1", encode(replace(cluster.snapshot.reports[1], services=services)))
    seen = place(cluster, WEB).eligibility.observation(1)
    assert ("are active" in seen.evidence, seen.is_absent) == (stray, False)


def test_a_running_guest_moves_only_to_a_qemu_that_is_known_to_be_as_new(cluster):
    cluster.put(f"{OWNERS}/web", encode(OwnerRecord(cluster.nodes[1].me, Terms())))
    for versions, request in product(product([(), (7, 2), (10, 0)], repeat=2), (0, 1)):
        for nodeid, version in enumerate(versions, 1):
            services = (Fitness("web", exposure=Exposure(qemu_version=version)),)
            cluster.put(f"{NODES}/{nodeid}", encode(replace(cluster.snapshot.reports[nodeid], services=services)))
        source, target = versions
        candidates = place(cluster, replace(WEB, allow=(1, 2), request=request)).eligibility.candidates
        assert candidates == ([1, 2] if target >= source else [1])


def test_a_claim_gives_its_true_reason(cluster):
    held = OwnerRecord(cluster.nodes[1].me, Terms(), tenure=2)
    released = OwnerRecord(Contender("", 1), Terms(), reason="a drain")
    for nodeid, stored, settings, ended, expected in [
        (1, None, {}, 0, "fewest services"),
        (2, None, {"memory_mib": 1}, 0, "by memory"),
        (1, replace(released, left_for_shutdown=True), {}, 0, "before the shutdown"),
        (2, None, {"prefer": (2,)}, 0, "preference list"),
        (2, None, {"prefer": (1, 2), "apart_from": ("db",)}, 0, "apart from"),
        (2, held, {}, 0, "1 was lost"),
        (2, held, {}, 2, "1 gave the service up"),
        (2, released, {}, 0, "a drain"),
        (2, released, {"request": 1}, 0, "fewest services"),
        (2, released, {"request": 1, "target": 2}, 0, "administrator"),
    ]:
        assert expected in why_claimed(nodeid, stored, place(cluster, replace(WEB, **settings), ended=ended), str)


# Shutdown


def test_marks_are_the_first_bytes_of_two_entries():
    assert [mark.value for mark in Mark] == [1 << bit for bit in range(8)]
    assert marks_in({STATE_ENTRY: b"\x03\xff", ORDER_ENTRY: b"\x21\xff"}) == 0x23
    assert marks_in({STATE_ENTRY: b""}) == 0


def exit_time(own, other, *, loses_quorum=True, owns=False, mute_s=0):
    """Return node 1 of two, which shuts down and sees these marks, and when it may exit; None if not in a minute."""
    shutdown = Shutdown(1, str)
    shutdown.leave(Stop(Purpose.SHUTDOWN, "poweroff"))
    present = {"a": 1} if mute_s else {"a": 1, "b": 2}
    shutdown.polled(LeaseState("t", True, "", present, (1, 2), marks=(own, other), loses_quorum=loses_quorum))
    for now in range(60):
        shutdown.begin(now)
        shutdown.finish(is_busy=False, owns=owns, mute={2: mute_s} if mute_s else {})
        if shutdown.may_exit:
            assert (shutdown.phase, shutdown.marks) == (Phase.STOPPING, GONE)
            return shutdown, now
    return shutdown, None


GONE = Mark.GOING | Mark.DONE


@pytest.mark.parametrize(
    ("own", "other", "options", "is_ending", "seconds"),
    [
        (GONE, 0, {"loses_quorum": False}, False, 0),
        (GONE, 0, {"loses_quorum": False, "owns": True}, False, RELEASE_S),
        (GONE, 0, {"loses_quorum": False, "mute_s": 7}, False, 0),
        (GONE, Mark.WITNESS_READY, {"loses_quorum": False}, False, 0),
        (0, 0, {"loses_quorum": False}, False, 2 * ANSWER_S),
        (GONE, 0, {}, True, 2 * ANSWER_S),
        (GONE, 0, {"mute_s": 7}, True, 7),
        (GONE, Mark.DONE, {"mute_s": 7}, True, 0),
        (GONE, Mark.STOPPING, {}, True, None),
        (GONE, Mark.WITNESS_READY, {}, False, ANSWER_S),
        (GONE, Mark.WITNESS_HELD, {}, False, 0),
        (GONE | Mark.WITNESS_HELD, Mark.DONE, {}, True, 0),
        (GONE | Mark.WITNESS_READY, Mark.DONE, {}, True, 0),
        (GONE, Mark.WITNESS_READY | Mark.STOP_ALL | Mark.DONE, {}, True, 0),
    ],
)
def test_a_going_node_keeps_its_vote_only_while_the_other_needs_it(own, other, options, is_ending, seconds):
    """OWN-19, OWN-20."""
    shutdown, exits_at = exit_time(own, other, **options)
    assert (shutdown.is_ending, exits_at) == (is_ending, seconds)
