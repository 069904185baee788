"""Problems of two services on two nodes come and go, seconds or hours apart. Each has its own alerts."""

from itertools import product
from math import inf
from random import Random

import pytest

from markers import slow
from mutations import Mutation, planted
from totemd.alerts import problems
from totemd.alerts.policy import HOLD_DOWN_MAX_S, HOLD_DOWN_S, MEASURED_S, REMEMBERED_S, SETTLE_S, AlertPolicy
from totemd.diagnosis.finding import unknown
from totemd.diagnosis.health import service_checks
from totemd.diagnosis.health.registry import FAILOVER
from totemd.diagnosis.health.registry import SERVICES as RUNNING
from totemd.ha.status import Overview
from worlds.noting import HistoryWorld, as_sent
from worlds.warned_services import SERVICES, service_with, some, warning

NODES = (2, 3)
CHECKS = {"frozen": (RUNNING, service_checks.running), "missing": (FAILOVER, service_checks.failover)}
PROBLEMS = list(product(CHECKS, SERVICES, NODES))
WARNINGS = list(product(CHECKS, SERVICES, NODES, "ab"))
GAPS_S = (3.0, 20.0, 40.0, 100.0, 2 * 3600.0, 30 * 3600.0)


@pytest.fixture(scope="module")
def ring():
    return HistoryWorld().seen(1)


class Site:
    """What is wrong now."""

    def __init__(self):
        self.warnings = set()
        self.acknowledged = set()
        """Each has a kind, a service and a subject, and so holds for all nodes."""
        self.unknown = []
        """The kinds whose check cannot be evaluated."""

    def change(self, draw):
        self.warnings -= set(some(draw, sorted(self.warnings)))
        self.warnings |= set(some(draw, WARNINGS))
        if draw.random() < 0.15:
            self.warnings.clear()
        self.acknowledged = {(kind, name, subject) for kind, name, _, subject in some(draw, sorted(self.warnings))}
        self.unknown = some(draw, CHECKS) if draw.random() < 0.2 else []

    def failing(self):
        unheeded = (one for one in self.warnings if (one[0], one[1], one[3]) not in self.acknowledged)
        return {(kind, name, nodeid) for kind, name, nodeid, _ in unheeded if kind not in self.unknown}

    def _service(self, name):
        conditions = {nodeid: [] for nodeid in (1, *NODES)}
        for kind, service, nodeid, subject in sorted(self.warnings):
            if service == name:
                conditions[nodeid].append(warning(kind, subject, harms_clients=kind == "frozen"))
        ids = [f"{kind}:{subject}" for kind, service, subject in self.acknowledged if service == name]
        return service_with(name, conditions, ids)

    def results(self):
        overview = Overview(tuple(map(self._service, SERVICES)), False, (), {})
        results = []
        for kind, (check, evaluate) in CHECKS.items():
            results += map(check.result, [unknown("no answer")] if kind in self.unknown else evaluate(overview))
        return results


class Operator:
    """Knows what was wrong when, and judges the alerts by that."""

    def __init__(self):
        self.open = {}
        """The problems of each alert that has fired and is not resolved."""
        self.idents = set()
        self.told = set()
        """The problems that have fired, and have not been away for long since."""
        self.owed = set(PROBLEMS)
        """Those that have been away for so long that they need a new alert."""
        self.well_since = dict.fromkeys(PROBLEMS, -inf)
        self.last_well_at = dict.fromkeys(PROBLEMS, -inf)
        self.resolved_at = dict.fromkeys(PROBLEMS, -inf)

    def look(self, site, now):
        failing = site.failing()
        for problem in PROBLEMS:
            away_s = now - self.well_since[problem]
            if away_s >= HOLD_DOWN_S:
                self.told.discard(problem)
            if away_s >= HOLD_DOWN_MAX_S:
                self.owed.add(problem)
            if problem in failing or problem[0] in site.unknown:
                self.well_since[problem] = inf
            else:
                self.well_since[problem] = min(self.well_since[problem], now)
                self.last_well_at[problem] = now

    def hear_firing(self, alert, site, now):
        named = {(one.facts["warning"].partition(":")[0], one.service, *one.nodes) for one in alert.found}
        assert named <= site.failing() - self.told
        assert all(now - self.last_well_at[problem] >= MEASURED_S - SETTLE_S for problem in named)
        assert alert.ident not in self.idents
        self.idents.add(alert.ident)
        self.open[alert.ident] = named
        self.told |= named
        self.owed -= named

    def hear_resolved(self, alert, now):
        for problem in self.open.pop(alert.ident):
            assert now - self.well_since[problem] >= HOLD_DOWN_S
            self.resolved_at[problem] = now

    def check_nothing_lingers(self, now):
        for named in self.open.values():
            has_flapped = any(now - self.resolved_at[problem] <= REMEMBERED_S for problem in named)
            over_s = now - max(self.well_since[problem] for problem in named)
            assert over_s < (HOLD_DOWN_MAX_S if has_flapped else HOLD_DOWN_S)

    def check_knows_of(self, failing):
        assert failing <= set().union(*self.open.values()) - self.owed


def play(ring, seed):
    draw = Random(seed)
    site = Site()
    operator = Operator()
    policy = AlertPolicy(1)
    now = 1000.0
    for _ in range(60):
        if draw.random() < 0.3:
            stored = as_sent(policy.state())
            policy = AlertPolicy(1)
            policy.restore(stored)
        policy.set_monitors([1], now)
        site.change(draw)
        results = site.results()
        gap_s = draw.choice(GAPS_S)
        for after_s in sorted(min(gap_s, one) for one in (0, MEASURED_S, HOLD_DOWN_S, inf)):
            at = now + after_s
            operator.look(site, at)
            for alert in policy.evaluate(*ring, (), at, results):
                if alert.state == "firing":
                    operator.hear_firing(alert, site, at)
                else:
                    operator.hear_resolved(alert, at)
            operator.check_nothing_lingers(at)
            if after_s >= MEASURED_S:
                operator.check_knows_of(site.failing())
        now += gap_s
    assert len(operator.idents) > len(operator.open)


@pytest.mark.parametrize("seed", [*range(4), *slow(*range(4, 100))])
def test_each_lasting_problem_fires_once_and_is_resolved_when_it_is_over(ring, seed):
    play(ring, seed)


@pytest.mark.parametrize(
    ("function", "old", "new"),
    [
        (problems.problems, "{what.check}/{what.service}", "{what.check}/any"),
        (problems._keys, "{(check, nodeid) for", "{(check, 0) for"),
        (AlertPolicy._resolve, "not trouble.keys.isdisjoint(present)", "trouble.keys <= set(present)"),
        (AlertPolicy.evaluate, "past.over_at > now - REMEMBERED_S", "True"),
    ],
    ids=["one alert for all services", "one alert for all nodes", "one cure ends all", "flapping is never forgotten"],
)
def test_the_generator_notices_a_planted_fault(ring, function, old, new):
    with planted(Mutation("", function, old, new, ())), pytest.raises(AssertionError):
        [play(ring, seed) for seed in range(4)]
