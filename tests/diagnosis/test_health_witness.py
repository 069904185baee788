"""What health, why, doctor, alerts and metrics say in each state of a witness."""

from dataclasses import replace

import pytest

from totemd.alerts.problems import inhibited, is_local, problems
from totemd.client.records import Votes, WitnessStatus
from totemd.diagnosis.doctor.cluster import check_health
from totemd.diagnosis.finding import Outcome, passed
from totemd.diagnosis.health.metrics import metrics_text
from totemd.diagnosis.health.model import Measured, ReplicaStatus, StoreStatus
from totemd.diagnosis.health.registry import diagnose, evaluate
from totemd.web.dashboard import quorum_margin
from worlds.noting import Cluster

PASSED = passed("works")
REPLICAS = (ReplicaStatus(1, True), ReplicaStatus(2, True))
STORE = StoreStatus(True, "", "", False, 1, 1, REPLICAS, "", 0.001, 1, witness="ready")
READY = WitnessStatus("", "192.0.2.9", 5407, "ready", "", True, "", None, True, 0.2)
UNREACHABLE = replace(READY, state="unreachable", reachable=False, error="timed out", round_trip_s=None)
STATUS, NODES = Cluster().seen(1)


def measured(witness, members=2):
    total = members + (witness.state == "holding")
    status = replace(
        STATUS, members=STATUS.members[:members], votes=Votes(3, 3, total, 2), quorate=total >= 2, witness=witness
    )
    return Measured(0.0, status, NODES[:2], (), PASSED, PASSED, STORE, PASSED)


@pytest.mark.parametrize(
    ("witness", "members", "alerts"),
    [
        (READY, 2, []),
        (UNREACHABLE, 2, ["witness"]),
        *((replace(READY, state=state), 2, ["witness"]) for state in ("unknown", "enrolling", "retiring")),
        (replace(READY, covers_files=False), 2, ["witness"]),
        (replace(READY, state="holding", holder=1), 2, ["quorum_margin"]),
        (replace(READY, state="stale", holder=2), 2, ["quorum_margin"]),
        (replace(READY, state="holding", holder=1), 1, ["members"]),
        (replace(UNREACHABLE, state="holding", holder=1), 1, ["members", "witness"]),
        (replace(READY, state="stale", holder=2), 1, ["quorum"]),
        (UNREACHABLE, 1, ["quorum"]),
    ],
)
def test_each_fault_raises_one_alert_and_only_a_ready_witness_is_a_reserve(witness, members, alerts):
    state = measured(witness, members)
    results = evaluate(state)
    muted = inhibited(results, is_paused=False)
    raised = problems(state.status, state.nodes, [each for each in results if each not in muted], ())
    assert [each.what.check for each in raised] == alerts
    assert all(is_local(each.keys) == (each.what.check == "witness") for each in raised)
    assert any(each.outcome is Outcome.FAILED for each in results) == bool(alerts)
    is_ready = witness.state == "ready"
    assert bool(quorum_margin(state.status)) == is_ready
    assert any("after losing 1 of them" in finding.sentence for finding in check_health(state)) == is_ready
    assert f"\ntotemd_witness_ready {is_ready:.1f}\n" in metrics_text(state, ()).decode()


@pytest.mark.parametrize(
    ("witness", "reason", "remedy"),
    [
        (replace(READY, state="stale", holder=2), "node 2 continued alone", "witness takeover"),
        (replace(READY, state="stale"), "that this node lacks", "witness takeover"),
        (replace(READY, state="unknown"), "no record", "witness remove"),
        (UNREACHABLE, "192.0.2.9 is unreachable", "port 5407"),
    ],
)
def test_why_explains_the_missing_vote_and_the_missing_node(witness, reason, remedy):
    state = measured(witness, members=1)
    (first,) = (each for each in diagnose(state, evaluate(state)) if reason in each.sentence)
    assert first.sentence.startswith("there is no quorum")
    assert remedy in first.remedy
    assert first.nodes == (2,)
    assert ("takeover" in first.remedy) == (witness.state == "stale")
