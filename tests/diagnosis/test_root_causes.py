"""Root causes come with their consequences beneath them, and healed faults last."""

from dataclasses import replace
from itertools import combinations
from types import SimpleNamespace

import pytest
from test_many_services import checked, view_of

from totemd.alerts.problems import inhibited
from totemd.client.records import ClusterWarning, HistoryEvent
from totemd.diagnosis.finding import passed
from totemd.diagnosis.health.model import Measured, ReplicaStatus, StoreReport, StoreStatus, SurveyResults
from totemd.diagnosis.health.registry import diagnose, evaluate
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.status import NodeFitness, Overview, ServiceStatus
from totemd.presentation.findings import explanation_lines, health_report
from totemd.presentation.health_summary import problem_texts, verdict_facts
from totemd.web.dashboard import problem_cards
from worlds.noting import HistoryWorld

PASSED = passed("works")


def state_of(cluster, offline=(), full=(), **store):
    """Return what node 1 measures if the replicas and runners on `offline` are gone, and the disks of `full` full."""
    status, nodes = cluster.seen(1)
    online = [nodeid for nodeid in cluster.hosts if nodeid not in offline]
    reports = tuple(StoreReport(n, disk_write_s=0.0, disk_free_bytes=2**20 if n in full else 2**30) for n in online)
    copies = tuple(ReplicaStatus(nodeid, nodeid in online) for nodeid in cluster.hosts)
    files = replace(StoreStatus(True, "", "", False, 1, 1, copies, "", 0.0, 1, survey=SurveyResults(reports)), **store)
    fitness = tuple(NodeFitness(n, f"n{n}", "it is offline" * (n in offline)) for n in cluster.hosts)
    service = ServiceStatus("web", "running", "", 1, "n1", 7, "", Definition(Resources()), fitness)
    events = cluster.explained(1)[0].evidence
    return Measured(1000.0, status, nodes, events, PASSED, PASSED, files, PASSED, Overview((service,), False, (), {}))


def cards_of(state):
    cards = problem_cards(SimpleNamespace(found=diagnose(state, evaluate(state)), nodes=state.nodes))
    return [(card.severity, card.check, {each.check for each in card.consequences}) for card in cards]


def without(*absent):
    cluster = HistoryWorld()
    for nodeid in absent:
        cluster.crash(nodeid)
    cluster.run(8.0)
    return cluster


@pytest.mark.parametrize("absent", [2, 3])
def test_one_absent_node_is_one_problem(absent):
    state = state_of(without(absent), (absent,))
    consequences = {"quorum_margin", "files_replicas", "service_failover"}
    assert cards_of(state) == [("warning", "members", consequences)]
    assert {each.id for each in health_report(evaluate(state)).checks if each.caused_by == "members"} == consequences
    text = "\n".join(explanation_lines(diagnose(state, evaluate(state)), {}))
    assert (text.count("To do"), text.count("As a result"), text.count("Other findings")) == (1, 1, 0)


def test_a_fault_on_another_node_is_not_blamed_on_the_absent_one():
    state = state_of(without(3), (2, 3))
    consequences = {check: following for _, check, following in cards_of(state)}
    assert consequences.keys() == {"members", "files_replicas"}
    assert "service_failover" in consequences["files_replicas"]
    assert "service_failover" not in consequences["members"]


@pytest.mark.parametrize("kind", ["processor", "overload"])
def test_all_causes_precede_consequences_and_hard_faults_a_lack_of_cpu_time(kind):
    state = state_of(without(3), (3,), full=(2,))
    warnings = ClusterWarning(kind, (1,), "busy"), ClusterWarning("link down", (1, 2), "down")
    state = replace(state, status=replace(state.status, warnings=warnings))
    found = diagnose(state, evaluate(state))
    assert [each.cause for each in found[:4]] == ["crash", "link_down", "files_disk", kind]
    assert {each.caused_by.cause for each in found[4:]} == {"crash"}
    assert [len(consequences) for _, _, consequences in cards_of(state)] == [3, 0, 0, 0]
    assert problem_texts(state.status, evaluate(state))[-1] == "busy"


def test_lost_quorum_is_told_with_its_cause():
    state = state_of(without(2, 3), (2, 3), writable=False, reason="no_quorum")
    assert cards_of(state) == [("critical", "quorum", {"files_writable", "files_replicas", "service_failover"})]
    assert diagnose(state, evaluate(state))[0].cause == "crash"
    assert {"quorum", "members"} <= {each["id"] for each in verdict_facts(evaluate(state))["checks"]}
    # A consequence alerts if its cause does not, as while the ring synchronizes.
    assert not inhibited([each for each in evaluate(state) if each.check == "files_writable"], is_paused=False)


def test_a_critical_consequence_of_a_warning_still_alerts():
    state = state_of(without(3), (3,), writable=False, reason="no_majority")
    assert [card[:2] for card in cards_of(state)] == [("critical", "files_writable")]
    assert "files_writable" not in {each.check for each in inhibited(evaluate(state), is_paused=False)}


def test_a_current_fault_comes_before_any_healed_ones():
    def past(kind, count, nodes, **details):
        return [HistoryEvent(2, n, 700.0 + n, kind, nodes, kind, details) for n in range(count)]

    stories = past("crashed", 3, (2,)), past("membership", 15, ()), past("stalled", 1, (2,), seconds=3.0)
    state = state_of(without(), full=(3,))
    for chosen in (each for count in (1, 2, 3) for each in combinations(stories, count)):
        seen = replace(state, events=tuple(event for story in chosen for event in story))
        first, *others = found = diagnose(seen, evaluate(seen))
        assert (first.code, [each.rule.healed for each in others]) == ("files_disk.full", [True] * len(chosen))
        assert "\nEarlier:" in explanation_lines(found, {})


@pytest.mark.parametrize(
    "fault", [{"disk_error": "I/O error"}, {"disk_fault": "read_only"}, {"disk_free_bytes": 0}, {"disk_write_s": 9.0}]
)
@pytest.mark.parametrize(("sick", "codes"), [(1, []), (2, ["service_failover.disks"])])
def test_a_failover_needs_a_majority_of_disks_besides_the_owner_s(fault, sick, codes):
    view = view_of(3, 1, failing=[sick] if StoreReport(sick, **fault).cannot_write else [])
    assert [each.code for each in checked(view) if each.failed and each.check == "service_failover"] == codes
