"""The health checks, on the state of a simulated cluster."""

from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest

from fake_daemon import STATUS, FakeDaemon
from totemd.cli.render import jsonable
from totemd.client.records import ClusterWarning, HistoryEvent, Vitals, Votes, decode_status
from totemd.diagnosis.detector_messages import quorum_blocker
from totemd.diagnosis.health.measure import measure
from totemd.diagnosis.health.model import Measured, Observation, Outcome, ReplicaStatus, StoreStatus
from totemd.diagnosis.health.registry import CHECKS, Verdict, concerns, diagnose, evaluate, verdict
from worlds.noting import Cluster

PASSED = Observation(Outcome.PASSED, "works")
STORE = StoreStatus(True, "", "", False, 1, 1, (ReplicaStatus(1, True),), "", 0.001)
VITALS = Vitals(1, 0, False, "none", 0)


@pytest.fixture(scope="module")
def healthy():
    return Measured(0.0, *Cluster().seen(1), (), PASSED, PASSED, STORE, PASSED)


def test_the_manual_has_every_anchor():
    lines = (Path(__file__).parents[2] / "docs/health.md").read_text().splitlines()
    assert [line[4:] for line in lines if line.startswith("### ")] == [check.id for check in CHECKS]


def test_healthy_only_if_every_applicable_check_passed(healthy):
    for outcomes in product(Outcome, repeat=3):
        delivery, reply, commit = (Observation(outcome, "measured") for outcome in outcomes)
        state = replace(healthy, delivery=delivery, store_reply=reply, commit=commit)
        expected = 2 if Outcome.FAILED in outcomes else 3 if Outcome.UNKNOWN in outcomes else 0
        assert verdict(evaluate(state)) == expected
        assert (diagnose(state, evaluate(state))[0].cause == "nothing") == (expected == 0)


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
        ("clock_skew", replace(healthy, events=(HistoryEvent(2, 1, 60.0, "started", (), "", {}),))),
        ("files_disk", store(disk_write_s=8.0)),
        ("files_disk", store(disk_error="full")),
        ("files_replicas", store(copies=(ReplicaStatus(2, True, True),))),
    ]:
        results = evaluate(state)
        assert ([each.id for each in concerns(results)], verdict(results)) == ([check], Verdict.WARNING)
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


@pytest.mark.parametrize(("delivered", "outcome"), [(1, Outcome.FAILED), (2, Outcome.PASSED)])
def test_pending_messages_are_watched_if_the_probe_is_refused(tmp_path, delivered, outcome):
    pending = replace(VITALS, pending_packets=5)
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("status", {**STATUS, "vitals": jsonable(replace(pending, delivered_seq=delivered))})
        first = replace(decode_status(STATUS), vitals=pending)
        state = measure(first, (), (), daemon_socket=str(daemon.path), store_socket=None, probe=True, timeout_s=1)
    assert state.delivery.outcome is outcome
