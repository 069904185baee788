"""What health, why, status, alerts and metrics say in each state of a highly available service."""

from dataclasses import replace

import pytest

from totemd.alerts.policy import AlertPolicy
from totemd.cli.cluster.status import status_text
from totemd.diagnosis.finding import passed
from totemd.diagnosis.health.metrics import metrics_text
from totemd.diagnosis.health.model import Measured, StoreStatus
from totemd.diagnosis.health.registry import Verdict, concerns, diagnose, evaluate, is_ready, verdict
from totemd.firewall.endpoints import CutOff
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.forecast.results import MemoryShortage
from totemd.ha.status import STATES, NodeFitness, Overview, ServiceStatus, ServiceWarning, shown_conditions
from worlds.noting import HistoryWorld

PASSED = passed("works")
STORE = StoreStatus(True, "", "", False, 1, 1, (), "", 0.001, 1)
STATUS, NODES = HistoryWorld().seen(1)
DEFINITION = Definition(Resources(("nginx.service",)))


def warned(kind, text="silence"):
    """Return the fields of a node that has this warning."""
    conditions = shown_conditions([Condition(kind, "192.0.2.9", text)] if kind else [], ())
    return {"conditions": conditions, "warnings": tuple(ServiceWarning(one.id, text, False) for one in conditions)}


def service(state="running", name="web", no_takeover="", allow=(), **standby):
    definition = None if state == "invalid" else replace(DEFINITION, started=state != "stopped", allow=allow)
    nodes = (NodeFitness(1, "hake", ""), replace(NodeFitness(2, "ling", ""), **standby))
    return ServiceStatus(name, state, "the reason", 1, "hake", 7, no_takeover, definition, nodes)


def measured(*services, **policy):
    overview = replace(Overview(services, False, (), {}), **policy)
    return Measured(0.0, STATUS, NODES, (), PASSED, PASSED, STORE, PASSED, overview)


def test_the_worst_shortage_of_memory_is_a_warning():
    shortages = (MemoryShortage(1, ("web",), 1), MemoryShortage(2, tuple("abcdefg"), 2048))
    seen = measured(service(), memory_shortages=shortages)
    results = evaluate(seen)
    (finding,) = diagnose(seen, results)
    assert verdict(results).name == "WARNING"
    assert "of 2 such nodes) would leave 2 GiB too little memory for a, b, c, d, e and 2 more" in finding.sentence


@pytest.mark.parametrize("state", STATES)
def test_only_a_running_or_stopped_service_is_healthy(state):
    seen = measured(service(state), invalid={"/web": "the reason"} if state == "invalid" else {})
    results = evaluate(seen)
    expected = {"running": "OK", "stopped": "OK", "unknown": "UNKNOWN", "invalid": "WARNING"}.get(state, "CRITICAL")
    assert verdict(results).name == expected
    assert is_ready(results)
    assert any("the reason" in each.sentence for each in diagnose(seen, results)) == (expected != "OK")
    assert ("web" in status_text(STATUS, NODES, None, results)) == (state != "unknown")
    metrics = metrics_text(seen, ()).decode()
    assert f'totemd_service_state{{name="web",state="{state}"}} 1' in metrics
    assert (f'totemd_service_running{{name="web"}} {state == "running":d}' in metrics) == (state != "unknown")


@pytest.mark.parametrize(
    ("seen", "warning"),
    [
        (measured(), ""),
        (measured(service(), maintenance=True), "maintenance is on"),
        (measured(service(no_takeover="two_node")), "no automatic takeover because two_node"),
        (measured(service(problem="no unit")), "cannot run on ling: no unit"),
        (measured(service(**warned("any", "enabled"))), "on ling: enabled"),
        (
            measured(replace(service(), nodes=tuple(NodeFitness(1, name, "", **warned("any", "x")) for name in "ab"))),
            "a, b: x",
        ),
        (measured(service(failures=1, last_failure="exit 1")), "on ling: exit 1"),
        (measured(service(problem="drained"), drained=(2,)), ""),
        (measured(service(problem="drained", no_takeover="alone"), drained=(2,)), "because alone"),
        (measured(service(problem="not allowed", no_takeover="alone", allow=(1,))), ""),
        (measured(service(problem="not allowed", no_takeover="alone", allow=(1, 5))), "have left the cluster"),
        (measured(replace(service(no_takeover="1 of 2"), lack="voters")), "because 1 of 2"),
        (measured(service("stopped", problem="no unit")), ""),
    ],
)
def test_risks_to_a_failover_are_warnings(seen, warning):
    found = [(each.check, warning in each.sentence) for each in concerns(evaluate(seen))]
    assert found == [("service_failover", True)] * bool(warning)


@pytest.mark.parametrize("kind", ["unreachable", "no-answer"])
@pytest.mark.parametrize("third", ["", "same", "cut-off"])
@pytest.mark.parametrize("has_gateway", [False, True])
def test_a_service_that_no_standby_reaches_is_critical_if_the_owner_or_the_gateway_answers(kind, third, has_gateway):
    web = service(reaches_gateway=has_gateway, **warned(kind))
    other = NodeFitness(3, "tope", "", **warned(kind if third == "same" else third))
    results = evaluate(measured(replace(web, nodes=(*web.nodes, other))))
    is_on_network = has_gateway or kind == "unreachable"
    assert verdict(results) is (Verdict.CRITICAL if is_on_network and third else Verdict.WARNING)
    assert any("firewall" in each.remedy for each in concerns(results)) == (kind == "unreachable")


@pytest.mark.parametrize(("name", "expected"), [("", "WARNING"), ("db", "WARNING"), ("web", "CRITICAL")])
def test_a_port_that_the_firewall_closes(name, expected):
    web = replace(service(), definition=Definition(Resources(addresses=("192.0.2.9/24",))))
    closed = CutOff(name, 1, (80,), "tcp dport 80 accept", "input")
    results = evaluate(replace(measured(web, service(name="db")), cut_off=(closed,)))
    (found,) = concerns(results)
    assert (verdict(results).name, found.service, closed.rule in found.remedy) == (expected, name, True)


def test_a_closed_replication_port_is_one_warning_also_for_a_service_with_clients():
    web = replace(service(), definition=Definition(Resources(addresses=("192.0.2.9/24",))))
    rule = "tcp dport { 7788 } accept"
    closed = tuple(CutOff("web", nodeid, (7788,), rule, "input and output", "r0") for nodeid in (1, 2))
    results = evaluate(replace(measured(web), cut_off=closed))
    (concern,) = concerns(results)
    assert verdict(results) is Verdict.WARNING
    assert rule in concern.remedy


def test_unreadable_services_are_not_healthy():
    assert verdict(evaluate(replace(measured(), services=None, services_error="timed out"))) is Verdict.UNKNOWN


def test_each_service_has_its_own_alert():
    policy, now = AlertPolicy(1), 1000.0
    policy.set_monitors({1}, now)
    for web, db, seconds, expected in [
        ("running", "running", 30, []),
        ("waiting", "running", 10, []),
        ("running", "running", 5, []),
        ("failed", "running", 30, ["firing"]),
        ("failed", "blocked", 30, ["firing"]),
        ("unknown", "unknown", 90, []),
        ("running", "blocked", 90, ["resolved"]),
        ("running", "stopped", 90, ["resolved"]),
    ]:
        results = evaluate(measured(service(web), service(db, "db")))
        alerts = [each for at in range(seconds) for each in policy.evaluate(STATUS, NODES, (), now + at, results)]
        assert [each.state for each in alerts] == expected, (web, db)
        now += seconds
