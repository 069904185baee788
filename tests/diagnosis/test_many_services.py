"""What the status and the health checks cost and print with many nodes and services."""

import cProfile
import pstats

import pytest

from totemd.alerts.policy import AlertPolicy
from totemd.client._decoding import decode
from totemd.client.records import Node, Status
from totemd.diagnosis.explanation import grouped
from totemd.diagnosis.finding import found, passed
from totemd.diagnosis.health import service_checks
from totemd.diagnosis.health.model import Measured, StoreStatus
from totemd.diagnosis.health.registry import concerns, evaluate, in_order
from totemd.diagnosis.names import names_of
from totemd.ha.core.model.paths import NODES
from totemd.ha.core.model.reports import Caveat
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.forecast.voters import Replica
from totemd.ha.status import View
from totemd.naming import abbreviated
from totemd.presentation.findings import explanation_lines, explanations, health_report
from totemd.web.service_table import service_table
from worlds.many_services import daemon_replies, service_files


def view_of(nodes, services, lost=0, offline=(), special=(), failing=(), **reported):
    """With `special`, only those nodes have the `reported` fields in their reports."""
    replies = daemon_replies(nodes, lost)
    ring = decode(Status, replies["status"])
    known = tuple(decode(Node, node) for node in replies["nodes"]["nodes"])
    contents = service_files(nodes, services, **reported)
    if special:
        paths = [f"{NODES}/{nodeid}" for nodeid in special]
        contents = service_files(nodes, services) | {path: contents[path] for path in paths}
    files = {path: (1, data) for path, data in contents.items()}
    online = {node.nodeid for node in known if node.state == "member"}.difference(offline)
    replicas = [Replica(node.nodeid, node.nodeid in online, disk_fails=node.nodeid in failing) for node in known]
    return View(Snapshot(files), ring, known, ring.service_runners, "", replicas)


def checked(view):
    works = passed("works")
    store = StoreStatus(True, "", "", False, 1, 1, (), "", 0.001, 1)
    return evaluate(Measured(0.0, view.ring, view.nodes, (), works, works, store, works, view.overview()))


@pytest.mark.parametrize(
    ("names", "text"),
    [
        (["n1", "n2", "n3"], "n1, n2, n3"),
        ([f"n{n}" for n in range(1, 33) if n not in (3, 31)], "n1, n2, n4 to n30, n32"),
        ([f"pve{n:02}" for n in range(1, 13)], "pve01 to pve12"),
        ([*"abcdefghi", "n1", "n2", "n3"], "a, b, c, d, e, f, g, h and 4 more"),
    ],
)
def test_long_lists_are_abbreviated(names, text):
    assert abbreviated(names) == text


def test_people_get_one_finding_for_many_services_and_json_gets_all():
    view = view_of(12, 20, warnings=(Caveat("enabled:a", "it is enabled"),))
    results = checked(view)
    text = "\n".join(explanation_lines(concerns(results), names_of(view.nodes)))
    assert text.count("has a warning on n1 to n12: it is enabled") == 1
    assert "19 more services have the same kind of problem as app0000: app0001 to app0019" in text
    everyone = ", ".join(node.name for node in view.nodes)
    assert sum(everyone in check.evidence for check in health_report(results).checks) == 20


def test_the_passed_check_says_where_each_service_runs():
    overview = view_of(3, 2).overview()
    first, second = overview.services
    text = f"app0000 running on {first.node}, app0001 running on {second.node}"
    assert service_checks.running(overview) == [passed(text)]


def test_a_blocked_service_is_not_hidden_among_starting_ones():
    states = ["starting"] * 9 + ["blocked"]
    findings = [found("services", service=f"s{n}", state=state, summary="") for n, state in enumerate(states)]
    assert [finding.service for finding in grouped(findings)] == ["s0", "", "s9"]


def test_a_standby_that_cannot_report_is_not_ready_like_the_others():
    nodes = view_of(7, 3, lost=1, offline=[5]).service("app0002").nodes
    assert [node.name for node in nodes if node.ready] == ["n1", "n2", "n4", "n6"]


def test_the_work_of_the_checks_grows_in_proportion_to_the_services():
    def calls(services):
        view = view_of(3, services, lost=1, warnings=(Caveat("enabled:a", "it is enabled"),))
        with cProfile.Profile() as profile:
            results = checked(view)
            explanations(in_order(results))
            AlertPolicy(1).evaluate(view.ring, view.nodes, (), 1.0, results)
        return pstats.Stats(profile).total_calls

    calls(3)
    assert calls(96) < 4 * calls(24)


def test_the_consoles_table_searches_and_puts_trouble_first():
    services = view_of(12, 24, lost=1).overview().services

    def shown(search, first=0):
        return [int(row.name[3:]) for row in service_table(services, search, first, rows_max=3).rows]

    assert shown("") == shown("", 99) == [11, 23, 0]
    assert shown("", 3) == [1, 2, 3]
    assert shown("node:n1") == [0, 12]
    assert shown("WAITING 198.18.0.24") == [23]
    assert shown("<b>") == []


def test_the_advice_to_accept_a_risk_names_every_node_to_inspect():
    blind = range(2, 22, 2)
    advice = view_of(20, 1, special=blind, unobserved=True).why_held_back("app0000")
    assert f"may be active on {', '.join(f'n{nodeid}' for nodeid in blind)} (" in advice


def test_the_warning_of_one_standby_is_not_lost_among_the_others():
    view = view_of(5, 1, special=[4], warnings=(Caveat("enabled:a", "it is enabled"),))
    assert [node.name for node in view.service("app0000").nodes if node.warnings] == ["n4"]
