"""What health, why, doctor, alerts and metrics say in each state of a witness."""

from dataclasses import replace
from itertools import product

import pytest

from totemd.alerts.problems import inhibited, is_local, problems
from totemd.client.records import FileFault, HostFacts, HostReport, Votes, WitnessStatus
from totemd.diagnosis.doctor.cluster import check_health
from totemd.diagnosis.finding import Outcome, passed
from totemd.diagnosis.health import checks
from totemd.diagnosis.health.metrics import metrics_text
from totemd.diagnosis.health.model import Measured, ReplicaStatus, StoreReport, StoreStatus, SurveyResults
from totemd.diagnosis.health.registry import diagnose, evaluate
from totemd.ha.forecast.voters import Replica, Voters
from totemd.web.dashboard import quorum_margin
from worlds.noting import HistoryWorld

PASSED = passed("works")
REPLICAS = (ReplicaStatus(1, True), ReplicaStatus(2, True))
STORE = StoreStatus(True, "", "", False, 1, 1, REPLICAS, "", 0.001, 1, witness="ready")
READY = WitnessStatus("", "192.0.2.9", 5407, "ready", "", True, "", None, True, 0.2)
UNREACHABLE = replace(READY, state="unreachable", reachable=False, error="timed out", round_trip_s=None)
STATUS, NODES = HistoryWorld().seen(1)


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
    assert bool(quorum_margin(state.status, state.voters)) == is_ready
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


def with_peer(mine, peers):
    return replace(measured(mine), hosts=(HostReport(2, 0.0, None, HostFacts(1, 0.0, 1, None, witness=peers)),))


def unwritable(kind):
    return replace(UNREACHABLE, storage_fault=FileFault(kind, "/state", "Input/output error"))


@pytest.mark.parametrize(
    ("mine", "peers", "code", "nodeid"),
    [
        (READY, UNREACHABLE, "one_sided", 2),
        (UNREACHABLE, READY, "one_sided", 1),
        (UNREACHABLE, UNREACHABLE, "unreachable", 1),
        (UNREACHABLE, None, "unreachable", 1),
        (READY, replace(READY, state="unknown"), "peer", 2),
        (unwritable("read_only"), READY, "read_only", 1),
        (READY, unwritable("full"), "full", 2),
        (unwritable("from_a_later_release"), UNREACHABLE, "unwritable", 1),
    ],
)
def test_either_nodes_trouble_with_the_witness_shows_here(mine, peers, code, nodeid):
    state = with_peer(mine, peers)
    results = evaluate(state)
    cause, consequence = diagnose(state, results)
    assert (cause.code, cause.nodes, consequence.code) == (f"witness.{code}", (nodeid,), "quorum_margin")
    assert consequence.caused_by == cause
    assert quorum_margin(state.status, state.voters) == 0
    assert READY.address in cause.sentence
    assert cause.advice(None).command in cause.remedy
    assert len(problems(state.status, state.nodes, [cause], ())) == (nodeid == 1)


@pytest.mark.parametrize("peers", [None, READY, replace(READY, state="connecting"), replace(UNREACHABLE, id="former")])
def test_an_old_or_starting_peer_is_no_fault(peers):
    assert not any(each.failed for each in evaluate(with_peer(READY, peers)))


@pytest.mark.parametrize(("holder", "slow"), [(1, 2), (2, 1), (1, 1), (2, 2)])
def test_only_the_other_nodes_slow_disk_explains_a_held_vote(holder, slow):
    survey = SurveyResults(tuple(StoreReport(n, disk_write_s=1.5 * (n == slow)) for n in (1, 2)))
    state = measured(replace(READY, state="holding" if holder == 1 else "stale", holder=holder))
    state = replace(state, store=replace(STORE, survey=survey))
    found = {each.check: each for each in diagnose(state, evaluate(state))}
    assert found["quorum_margin"].caused_by == (None if holder == slow else found["files_disk"])
    assert "start" not in found["quorum_margin"].remedy


@pytest.mark.parametrize("survivor", [1, 2])
@pytest.mark.parametrize("state", ["holding", "stale", "unreachable"])
def test_the_recorded_holder_takes_over_only_if_it_says_that_it_holds_the_vote(survivor, state):
    own, peers = replace(READY, state=state, holder=survivor), replace(READY, state="stale", holder=survivor)
    local, views = (own, {2: peers}) if survivor == 1 else (peers, {2: own})
    replicas = [Replica(1, True), Replica(2, True)]
    obstacle = Voters(measured(local).status, views, str, replicas).obstacle_without(3 - survivor)
    assert (obstacle is None) == (state == "holding")


@pytest.mark.parametrize("members", [1, 2])
def test_nothing_suggests_losing_data_while_the_witness_sees_the_other_node(members):
    witness = replace(READY, state="stale", holder=2)

    def suggests_loss(sees_peer):
        store = replace(STORE, writable=False, reason="no_witness_vote", copies=(REPLICAS[0], ReplicaStatus(2, False)))
        state = replace(measured(replace(witness, sees_peer=sees_peer), members), store=store)
        results = evaluate(state)
        return any("cluster recover" in finding.remedy for finding in (*results, *diagnose(state, results)))

    assert suggests_loss(sees_peer=False)
    assert not suggests_loss(sees_peer=True)


@pytest.mark.parametrize("votes", [(1, 1), (1, 1, 1), (3, 1, 1), (1, 1, 1, 1, 1), (2, 2, 1, 1, 1, 1, 1)], ids=str)
def test_without_a_witness_the_margin_counts_absent_nodes_and_failing_disks(votes):
    members = tuple(replace(STATUS.members[0], nodeid=nodeid, votes=own) for nodeid, own in enumerate(votes, 1))
    host = HostFacts(1, 0.0, 1, None, faults=(FileFault("state_read_only", "/x"),))
    for absent, failing in product((0, 1), ((), (1,), (2,), (1, 2))):
        expected = sum(votes) + absent
        status = replace(STATUS, members=members, votes=Votes(expected, expected, sum(votes), expected // 2 + 1))
        hosts = tuple(HostReport(nodeid, 0.0, None, host) for nodeid in failing)
        result = checks.quorum_margin(Measured(0.0, status, NODES, (), PASSED, PASSED, hosts=hosts))
        sound = [member.votes for member in members if member.nodeid not in failing]
        if 2 * (sum(votes) - max(votes)) <= expected:
            assert result.outcome is (Outcome.FAILED if absent else Outcome.NOT_APPLICABLE)
        elif 2 * (sum(sound) - max(sound)) <= expected:
            assert (result.code, result.nodes) == ("quorum_margin.disk", failing)
        else:
            assert result.outcome is Outcome.PASSED


@pytest.mark.parametrize("holder", [1, 2])
def test_the_margin_names_the_node_that_is_behind(holder):
    state = measured(replace(READY, state="holding" if holder == 1 else "stale", holder=holder))
    result = checks.quorum_margin(state)
    assert (result.code, result.facts["behind"]) == ("quorum_margin.behind", (3 - holder,))
