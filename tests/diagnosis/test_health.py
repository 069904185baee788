"""The health checks, on the state of a simulated cluster."""

import socket
import threading
import time
from dataclasses import replace
from itertools import chain, count, product, repeat
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from fake_daemon import STATUS, FakeDaemon, FakeRefusal
from simulator.verbs import NETWORK_ACTIONS
from totemd.admin import service_units
from totemd.admin.monitoring import state as health_state
from totemd.client.files import FileEntry
from totemd.client.records import (
    ClusterWarning,
    HistoryEvent,
    MemberDevice,
    PathEvidence,
    QuarantinedNode,
    Vitals,
    Votes,
    decode_status,
)
from totemd.diagnosis.detector_messages import quorum_blocker
from totemd.diagnosis.finding import Outcome, passed
from totemd.diagnosis.health.firewall_checks import firewall
from totemd.diagnosis.health.measure import measure
from totemd.diagnosis.health.model import Measured, ReplicaStatus, StoreReport, StoreStatus, SurveyResults
from totemd.diagnosis.health.registry import CHECKS, Verdict, concerns, diagnose, evaluate, verdict
from totemd.files.store import disk
from totemd.files.store.unwritten import Unwritten
from totemd.firewall.shared import ENABLED
from totemd.firewall.status import Shared
from totemd.presentation.render import jsonable
from totemd.releases import PREVIOUS, ClusterVersion, ProgramVersion
from totemd.web import source
from worlds.noting import HistoryWorld, with_outcome

PASSED = passed("works")
STORE = StoreStatus(True, "", "", False, 1, 1, (ReplicaStatus(1, True),), "", 0.001, 1)
VITALS = Vitals(1, 0, False, "none", 0)


@pytest.fixture(scope="module")
def healthy():
    return Measured(0.0, *HistoryWorld().seen(1), (), PASSED, PASSED, STORE, PASSED)


def test_the_manual_has_every_anchor():
    lines = (Path(__file__).parents[2] / "docs/health.md").read_text().splitlines()
    assert [line[4:] for line in lines if line.startswith("### ")] == [check.id for check in CHECKS]


@pytest.mark.parametrize(("writable", "code"), [(True, "firewall_rules.behind"), (False, "unknown.check")])
def test_a_missing_firewall_report_is_a_fault_only_if_it_could_be_written_and_never_a_pass(healthy, writable, code):
    enabled = Shared({ENABLED: FileEntry(ENABLED, "file", 1, 0, 0o644, "root", "root", 0, 1)})
    state = replace(healthy, firewall=enabled, store=replace(STORE, writable=writable))
    assert [result.code for result in firewall(state)] == [code]


def test_a_fault_comes_before_a_clean_departure(healthy):
    cluster = HistoryWorld()
    cluster.leave(3)
    cluster.run(5.0)
    status, nodes = cluster.seen(1)
    status = replace(status, paths=(PathEvidence(2, unicast=True, full_size=False),))
    state = replace(healthy, status=status, nodes=nodes, events=cluster.explained(1)[0].evidence)
    assert [each.cause for each in diagnose(state, evaluate(state))[:2]] == ["mtu", "left"]


@pytest.mark.parametrize(("fastest_ms", "root_cause"), [(None, "unknown"), (0.4, "unknown"), (250.0, "delay")])
def test_only_probes_confirm_a_slow_network(healthy, fastest_ms, root_cause):
    status = replace(
        healthy.status,
        members=healthy.status.members[:2],
        quarantined=(QuarantinedNode(3, "delay", "a round trip takes 0.3 s", 1, 1.0, "waiting", 4.0, 1.0),),
        paths=(PathEvidence(3, absent_s=1.0, round_trip_ms=fastest_ms),),
    )
    state = replace(healthy, status=status)
    assert diagnose(state, evaluate(state))[0].root_cause == root_cause


def test_healthy_only_if_every_applicable_check_passed(healthy):
    for outcomes in product(Outcome, repeat=3):
        delivery, reply, commit = (with_outcome(outcome, "measured") for outcome in outcomes)
        state = replace(healthy, delivery=delivery, store_reply=reply, commit=commit)
        expected = 2 if Outcome.FAILED in outcomes else 3 if Outcome.UNKNOWN in outcomes else 0
        assert verdict(evaluate(state)) == expected
        first = diagnose(state, evaluate(state))[0]
        assert (first.cause == "nothing") == (expected != 2)
        assert ("nothing is wrong" in first.sentence) == (expected == 0)


def test_each_fault_fails_only_its_check(healthy):
    def status(**fields):
        return replace(healthy, status=replace(healthy.status, **fields))

    def store(**fields):
        return replace(healthy, store=replace(STORE, **fields))

    devices = ("unregistered", "unresponsive", "not_voting", "new")
    for check, state in [
        *(("quorum_device", status(vitals=replace(VITALS, quorum_device=each))) for each in devices),
        *(("quorum_margin", status(votes=Votes(n, n, n // 2 + 1, n // 2 + 1))) for n in range(3, 33)),
        ("slow_clients", status(vitals=replace(VITALS, client_backlog_bytes=1 << 24))),
        ("versions", status(members=[replace(each, version=str(each.nodeid)) for each in healthy.status.members])),
        ("files_disk", store(disk_write_s=8.0)),
        ("files_replicas", store(copies=(ReplicaStatus(2, True, True),))),
        ("files_space", store(entries=1)),
        ("files_secrets", store(exposes_secrets=True)),
        ("files_space", store(quotas_damaged=True)),
    ]:
        results = evaluate(state)
        assert ([each.check for each in concerns(results)], verdict(results)) == ([check], Verdict.WARNING)
        assert diagnose(state, results)[0].cause == check
    assert verdict(evaluate(status(vitals=None))) is Verdict.UNKNOWN


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"syncing": True, "sync_waits_for": (3,)}, "waiting for node 3"),
        ({"ring_state": "gather"}, "state gather"),
        ({"vitals": replace(VITALS, waiting_for_all=True)}, "wait_for_all"),
        ({}, "cause is unknown"),
    ],
)
def test_no_quorum_with_enough_votes_is_not_blamed_on_a_warning(healthy, fields, reason):
    warnings = (ClusterWarning("latent", (2,), "the ring works; wait"),)
    state = replace(healthy, status=replace(healthy.status, quorate=False, warnings=warnings, **fields))
    sentence = diagnose(state, evaluate(state))[0].sentence
    assert reason in sentence
    assert reason in (quorum_blocker(state.status) or "cause is unknown")
    assert "ring works" not in sentence


def test_a_majority_that_last_man_standing_gave_up_is_explained(healthy):
    votes = replace(healthy.status.votes, expected=4, total=3, quorum=3)
    status = replace(healthy.status, quorate=False, votes=votes, flags=("LastManStanding", "AutoTieBreaker"))
    state = replace(healthy, status=status)
    assert "last_man_standing" in diagnose(state, evaluate(state))[0].sentence


@pytest.mark.parametrize(("delivered", "outcome"), [(1, Outcome.FAILED), (2, Outcome.PASSED)])
def test_pending_messages_are_watched_if_the_probe_is_refused(tmp_path, delivered, outcome):
    pending = replace(VITALS, pending_packets=5)
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("status", {**STATUS, "vitals": jsonable(replace(pending, delivered_seq=delivered))})
        daemon.on("cpg_join", FakeRefusal("access"))
        first = replace(decode_status(STATUS), vitals=pending)
        state = measure(first, (), (), daemon_socket=str(daemon.path), store_socket=None, probe=True, timeout_s=1)
    assert state.delivery.outcome is outcome


def test_a_stalled_ring_comes_before_a_missing_member(healthy):
    failed = with_outcome(Outcome.FAILED, "stuck")
    state = replace(healthy, status=replace(healthy.status, members=healthy.status.members[:2]))
    symptoms = replace(state, delivery=failed, commit=failed)
    found = diagnose(symptoms, evaluate(symptoms))
    assert [each.check for each in found[:3]] == ["ring_progress", "files_writable", "members"]


def test_the_last_change_is_explained_although_a_check_is_unknown(healthy):
    state = replace(healthy, events=(HistoryEvent(1, 1, 0.0, "link_up", (), "link 1 is up", {}),))
    state = replace(state, status=replace(state.status, vitals=None))
    first, *others = diagnose(state, evaluate(state))
    assert (first.cause, first.evidence) == ("link_up", state.events)
    assert "all is well" not in first.sentence
    assert {each.cause for each in others} == {"unknown"}


@pytest.mark.parametrize(("version", "expected"), [(None, Verdict.OK), ("1", Verdict.CRITICAL)])
def test_uninitialized_files_are_normal_beside_corosync(healthy, version, expected):
    members = [replace(each, version="1" if each.local else version) for each in healthy.status.members]
    store = replace(STORE, writable=False, reason="no_store", copies=())
    state = replace(healthy, status=replace(healthy.status, members=members), store=store, commit=None)
    assert verdict(evaluate(state)) is expected


def store_verdict(healthy, path, timeout_s):
    status = replace(healthy.status, vitals=VITALS)
    sockets = {"daemon_socket": str(path), "store_socket": str(path)}
    return verdict(evaluate(measure(status, healthy.nodes, (), **sockets, probe=False, timeout_s=timeout_s)))


@pytest.mark.parametrize("fields", [{"reason": "apart"}, {"reason": "comparing"}, {"behind": True}])
def test_a_store_has_until_the_timeout_to_settle(healthy, tmp_path, fields):
    unsettled = replace(STORE, writable=False, **fields)
    replies = chain([unsettled, STORE] * 2, repeat(unsettled))
    with FakeDaemon(tmp_path / "socket") as store:
        store.handlers["files_status"] = lambda *_: jsonable(next(replies))
        store.on("files_survey", jsonable(SurveyResults((StoreReport(1, disk_write_s=0.0),))))
        assert store_verdict(healthy, store.path, 10) is Verdict.OK
        assert store_verdict(healthy, store.path, 1) is Verdict.CRITICAL


def test_an_inaccessible_store_is_not_a_failure(healthy, tmp_path, monkeypatch):
    def deny(*_):
        raise PermissionError

    monkeypatch.setattr(socket.socket, "connect", deny)
    assert store_verdict(healthy, tmp_path / "socket", 1) is Verdict.UNKNOWN


@pytest.mark.parametrize("code", ["busy", "no_memory", "not_supported"])
def test_a_probe_refused_for_another_reason_than_access_is_unknown(tmp_path, code):
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("cpg_join", FakeRefusal(code))
        first = replace(decode_status(STATUS), vitals=VITALS)
        state = measure(first, (), (), daemon_socket=str(daemon.path), store_socket=None, probe=True)
    assert state.delivery.outcome is Outcome.UNKNOWN


@pytest.mark.parametrize(("rings", "timeout_s", "outcome"), [(2, 10, Outcome.PASSED), (1000, 1, Outcome.FAILED)])
def test_only_deliveries_within_one_ring_are_progress(tmp_path, rings, timeout_s, outcome):
    numbers = count(1)

    def status(*_):
        number = next(numbers)
        vitals = jsonable(replace(VITALS, pending_packets=5, delivered_seq=number))
        return {**STATUS, "ring": {**STATUS["ring"], "seq": min(number, rings)}, "vitals": vitals}

    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.handlers["status"] = status
        first, path = decode_status(status()), str(daemon.path)
        state = measure(first, (), (), daemon_socket=path, store_socket=None, probe=False, timeout_s=timeout_s)
    assert state.delivery.outcome is outcome


def test_only_a_finished_disk_write_is_forgotten(tmp_path):
    replica = disk.Disk(tmp_path / "files.db", bytes(16))
    try:
        replica._in_flight, replica._write_began_at = Unwritten(), time.monotonic() - 100.0
        assert replica.write_s > 99
        replica._finish()
        assert replica.write_s > 99
        replica._write_ended_at -= disk.WRITE_REPORTED_S + 1.0
        assert replica.write_s == 0
    finally:
        replica.close()


def test_a_masked_store_is_checked_only_while_it_runs(tmp_path, monkeypatch):
    path = tmp_path / "socket"
    for module in (health_state, service_units):
        monkeypatch.setattr(module, "REPLACING_FILE", tmp_path / "corosync.service")
    monkeypatch.setattr(health_state, "TOTEMD_FILES", SimpleNamespace(variable="UNSET_SOCKET", socket=str(path)))
    monkeypatch.setattr(health_state, "TOTEMD", SimpleNamespace(socket=str(tmp_path)))
    (tmp_path / "multi-user.target.wants").mkdir()
    (tmp_path / "multi-user.target.wants" / service_units.FILES_UNIT).touch()
    assert health_state.store_socket(str(tmp_path)) == str(path)
    (tmp_path / service_units.FILES_UNIT).symlink_to("/dev/null")
    assert health_state.store_socket(str(tmp_path)) is None
    path.touch()
    assert health_state.store_socket(str(tmp_path)) == str(path)


def test_the_web_ui_does_not_wait_for_a_cancelled_measurement(tmp_path, monkeypatch):
    release, scope = threading.Event(), trio.CancelScope()

    def hang(*_, **__):
        trio.from_thread.run_sync(scope.cancel)
        assert release.wait(10)

    async def fetch():
        with scope:
            await source.Source(str(tmp_path / "socket")).seen()

    monkeypatch.setattr(source, "measure", hang)
    monkeypatch.setattr(source.Source, "ask", lambda *_: trio.sleep(0))
    trio.run(fetch)
    release.set()
    assert scope.cancelled_caught


def surveyed(healthy, *reports):
    """Return the state of three replicas, of which the first is healthy and the others have sent `reports`."""
    survey = SurveyResults((StoreReport(1, disk_write_s=0.0), *reports))
    copies = tuple(ReplicaStatus(nodeid, True) for nodeid in (1, 2, 3))
    return replace(healthy, store=replace(STORE, copies=copies, survey=survey))


@pytest.mark.parametrize(
    ("fields", "check", "as_majority"),
    [
        ({"disk_write_s": 2.0}, "files_disk", Verdict.WARNING),
        ({"disk_free_bytes": 0}, "files_disk", Verdict.WARNING),
        ({"disk_error": "I/O error"}, "files_disk", Verdict.CRITICAL),
        ({"behind": True}, "files_replicas", Verdict.WARNING),
        ({"silent_s": 3.0}, "files_replicas", Verdict.CRITICAL),
    ],
)
def test_a_remote_replica_is_named(healthy, fields, check, as_majority):
    state = surveyed(healthy, StoreReport(2, disk_write_s=0.0), StoreReport(3, **fields))
    assert [(each.cause, each.nodes) for each in diagnose(state, evaluate(state))] == [(check, (3,))]
    assert verdict(evaluate(surveyed(healthy, StoreReport(2, **fields), StoreReport(3, **fields)))) is as_majority


@pytest.mark.parametrize("third", [(), (StoreReport(3, 0.1, disk_write_s=0.0),)])
def test_a_replica_that_has_not_reported_is_not_healthy(healthy, third):
    assert verdict(evaluate(surveyed(healthy, StoreReport(2, disk_write_s=0.0), *third))) is Verdict.UNKNOWN


def test_a_remote_quorum_device_is_named(healthy):
    vitals = replace(VITALS, quorum_device="voting", member_devices=(MemberDevice(3, "unregistered"),))
    (found,) = concerns(evaluate(replace(healthy, status=replace(healthy.status, vitals=vitals))))
    assert (found.check, found.subject) == ("quorum_device", "node:3")


@pytest.mark.parametrize("started", [(1,), (1, 2, 3)])
@pytest.mark.parametrize("silence", ["0", "1000"])
def test_the_token_of_an_idle_ring_is_never_overdue(started, silence):
    cluster = HistoryWorld(started=started, totem=(("token", "30000"), ("silence", silence)))
    for _ in range(30):
        cluster.run(0.5)
        assert all(cluster.seen(nodeid)[0].vitals.token_overdue_s < 0.1 for nodeid in started)


@pytest.mark.parametrize(("timeout_s", "outcome"), [(1.0, Outcome.FAILED), (0.5, Outcome.UNKNOWN)])
def test_a_reader_notices_an_idle_ring_without_a_token(tmp_path, timeout_s, outcome):
    cluster = HistoryWorld(totem=(("token", "30000"), ("silence", "0")))
    NETWORK_ACTIONS["split"](cluster.network, "1,2|3")
    cluster.run(15.0)
    status = cluster.seen(1)[0]
    assert (status.ring_state, status.vitals.pending_packets) == ("operational", 0)
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("status", cluster.lives[1].node.status())
        state = measure(
            status, (), (), daemon_socket=str(daemon.path), store_socket=None, probe=False, timeout_s=timeout_s
        )
    assert state.delivery.outcome is outcome


@pytest.mark.parametrize("part", ["totemd-files", "totemd-services"])
@pytest.mark.parametrize(
    ("version", "is_present", "codes"),
    [
        (str(PREVIOUS), True, ["versions.held_back"]),
        (str(PREVIOUS), False, ["versions.absent"]),
        ("", False, []),
        ("0.3 or older", True, ["versions.skipped"]),
        ("0.4", False, ["versions.skipped"]),
    ],
)
def test_a_program_that_holds_the_cluster_version_back_is_named(healthy, part, version, is_present, codes):
    programs = [*healthy.status.cluster_version.programs, ProgramVersion(2, "ling", part, version, is_present)]
    status = replace(healthy.status, cluster_version=ClusterVersion.of(programs))
    problems = concerns(evaluate(replace(healthy, status=status)))
    assert [problem.code for problem in problems] == codes
    for problem in problems:
        assert f"{part} on ling" in problem.text({})


def test_an_absent_witness_holds_the_cluster_version_back(healthy):
    programs = [*healthy.status.cluster_version.programs, ProgramVersion(0, "", "witness", str(PREVIOUS), False)]
    status = replace(healthy.status, cluster_version=ClusterVersion.of(programs))
    assert [problem.code for problem in concerns(evaluate(replace(healthy, status=status)))] == [
        "versions.absent_witness"
    ]


@pytest.mark.parametrize("outcome", [Outcome.FAILED, Outcome.UNKNOWN])
@pytest.mark.parametrize("probe", ["delivery", "commit"])
def test_latency_is_unknown_without_a_measurement(healthy, probe, outcome):
    results = evaluate(replace(healthy, **{probe: with_outcome(outcome, "measured")}))
    assert [each.outcome for each in results if each.check == "latency"] == [Outcome.UNKNOWN]


@pytest.mark.parametrize("check", ["files_mount", "connections"])
def test_a_silent_store_vouches_for_nothing(healthy, check):
    survey = SurveyResults((StoreReport(1, disk_write_s=0.0), StoreReport(2, silent_s=9.0)))
    results = evaluate(replace(healthy, store=replace(STORE, survey=survey)))
    assert [each.outcome for each in results if each.check == check] == [Outcome.UNKNOWN]


def test_a_replica_that_the_survey_has_missed_is_named(healthy):
    survey = SurveyResults((StoreReport(1, disk_write_s=0.0),))
    store = replace(STORE, copies=(ReplicaStatus(1, True), ReplicaStatus(2, True)), survey=survey)
    (finding,) = (each for each in evaluate(replace(healthy, store=store)) if each.check == "files_disk")
    assert finding.outcome is Outcome.UNKNOWN
    assert "node 2 has not reported" in finding.sentence
