"""Generated combinations of features and operations. For longer runs: python -m totemd_lab.failover --management."""

from contextlib import ExitStack

import pytest

from totemd_lab.builds import snapshot
from totemd_lab.failover.management.changes import WAYS
from totemd_lab.failover.management.features import FEATURES
from totemd_lab.failover.management.rounds import Round, draw, play
from totemd_lab.failover.management.steps import STEPS

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

CUT = [("power-off", "cli")]
ROUNDS = {
    "lost-shutdown": Round(0, 3, ["console", "floating-console"], [("shutdown-here", "api")]),
    "repeated-restart": Round(0, 1, ["console", "wiki"], [("restart", "api-lost")]),
    "restored-firewall": Round(0, 2, ["firewall-restricted-ssh"], backup="cli"),
    "restored-console": Round(0, 2, ["console"], backup="api"),
    "restored-address": Round(0, 2, ["shop"], backup="cli"),
    "two-nodes": Round(0, 2, ["shop"], CUT),
    "allowed-node-left": Round(0, 3, ["limited-shop", "leave", "join"], CUT),
}
"""The smallest rounds that have shown a fault."""


@pytest.fixture(scope="module")
def present():
    with ExitStack() as stack:
        yield snapshot(stack)


def test_the_seeds_draw_every_feature_and_every_step_in_every_way():
    rounds = [draw(seed) for seed in range(400)]
    assert rounds[7] == draw(7)
    assert {feature for each in rounds for feature in each.features} == set(FEATURES)
    assert {event for each in rounds for event in each.events} == {(step, way) for step in STEPS for way in WAYS}


@pytest.mark.parametrize("fault", ROUNDS)
def test_a_known_fault_stays_mended(present, tmp_path, fault):
    assert play(ROUNDS[fault], present, evidence=tmp_path) >= 1


def test_a_ruleset_names_a_service_that_has_just_started(present, tmp_path):
    assert play(Round(0, 1, ["wiki", "firewall-web"], [("restart", "cli")]), present, evidence=tmp_path) >= 1


def test_a_restored_service_can_be_mended_before_its_other_nodes_return(present, tmp_path):
    assert play(Round(0, 2, ["limited-shop"], backup="cli"), present, evidence=tmp_path) >= 1


def test_a_drawn_round_has_no_violation(present, tmp_path):
    assert play(draw(1), present, evidence=tmp_path) >= 5
