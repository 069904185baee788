"""Health names each open warning once, with its own service and node, whatever else is wrong or acknowledged."""

from random import Random

import pytest

from markers import slow
from mutations import Mutation, planted
from totemd.diagnosis.health import service_checks
from totemd.ha.forecast.results import Move, Overcommitment
from totemd.ha.status import Overview
from totemd.record import replace
from worlds.warned_services import NODES, SERVICES, service_with, some, warning

CODES = {
    "frozen": "services.frozen",
    "fan": "services.condition",
    "stray": "services.stopped_copy",
    "unverified": "unknown.listeners",
    "job-failed": "service_work.job",
    "missing": "service_failover.missing",
    "replication": "service_failover.replication",
    "unobserved": "service_failover.unobserved",
}
HARMS = ("frozen", "fan")


def drawn_service(draw, name, kinds):
    conditions = {}
    for nodeid in NODES:
        conditions[nodeid] = []
        for kind in some(draw, kinds):
            subjects = [str(nodeid)] if kind == "unobserved" else some(draw, "ab")
            conditions[nodeid] += [warning(kind, subject, harms_clients=kind in HARMS) for subject in subjects]
    ids = sorted({one.id for own in conditions.values() for one in own})
    is_started = draw.random() < 0.7
    service = service_with(
        name,
        conditions,
        some(draw, ids),
        "running" if is_started else "stopped",
        started=is_started,
        maintenance=draw.random() < 0.15,
        allow=draw.choice(((), (), (1, 2), (1, 3))),
    )
    return replace(service, failing_disks=draw.choice(((), (), (), (3,), (2, 3))))


def matters(kind, nodeid, service, overview):
    """Return whether health has to name a warning that nobody has acknowledged."""
    definition = service.definition
    if kind == "stray":
        return definition.started
    if not CODES[kind].startswith("service_failover"):
        return True
    if overview.maintenance:
        return False
    if kind == "unobserved":
        return True
    if definition.maintenance or not definition.started:
        return kind == "replication"
    return nodeid in (definition.allow or NODES) and nodeid not in overview.drained + service.failing_disks


def expected_in(overview):
    expected = [
        (CODES[one.kind], service.name, (node.nodeid,), one.id)
        for service in overview.services
        for node in service.nodes
        for one in node.conditions
        if one.id not in service.definition.acknowledged and matters(one.kind, node.nodeid, service, overview)
    ]
    if any(code.startswith("services.") for code, *_ in expected):
        # A failure hides the doubts of its check.
        return [row for row in expected if row[0] != CODES["unverified"]]
    return expected


def play(seed):
    draw = Random(seed)
    for _ in range(100):
        kinds = draw.sample(sorted(CODES), 3)
        services = tuple(drawn_service(draw, name, kinds) for name in SERVICES)
        overview = Overview(services, draw.random() < 0.1, tuple(some(draw, NODES)), {})
        results = service_checks.running(overview) + service_checks.work(overview) + service_checks.failover(overview)
        named = [(one.code, one.service, one.nodes, one.facts["warning"]) for one in results if "warning" in one.facts]
        assert sorted(named) == sorted(expected_in(overview))
        assert "service_failover.warning" not in {one.code for one in results}


@pytest.mark.parametrize("seed", [0, 1, *slow(*range(2, 30))])
def test_each_open_warning_is_named_once_with_its_service_and_node(seed):
    play(seed)


@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        (
            service_checks._open_warnings,
            "not one.acknowledged",
            "not any(other.acknowledged and other.kind == one.kind for other in node.conditions)",
        ),
        (service_checks._all_warnings, "in service.nodes", "in service.nodes[:1]"),
        (service_checks._all_warnings, "in overview.services", "in overview.services[:1]"),
    ],
    ids=["an acknowledgement covers its kind", "only the first node", "only the first service"],
)
def test_the_generator_notices_a_planted_fault(function, old, new):
    with planted(Mutation("", function, old, new, ())), pytest.raises(AssertionError):
        play(0)


def test_each_waiting_service_names_the_end_of_its_own_chain():
    chains = {"a": "b", "b": "c", "c": "", "d": "e", "e": "removed", "x": "y", "y": "x"}
    waiting = {name: service_with(name, {1: []}, (), "waiting") for name in chains}
    services = tuple(replace(waiting[name], waits_for=(other,) if other else ()) for name, other in chains.items())
    needed = {one.service: one.facts.get("needed") for one in service_checks.running(Overview(services, False, (), {}))}
    assert needed == {"a": "c", "b": "c", "c": None, "d": "e", "e": None, "x": "y", "y": "x"}


def test_each_node_that_lacks_memory_has_its_own_cure():
    short = [Overcommitment(count + 1, 9, 4, 5, "", (Move("web", 7), Move("db", 8))[:count]) for count in range(3)]
    results = service_checks.failover(Overview((), False, (), {}, overcommitted=tuple(short)))
    cures = [(one.nodes, one.facts["cure"].code) for one in results]
    assert cures == [((1,), "step.add_memory"), ((2,), "step.relieve"), ((3,), "step.rebalance")]
