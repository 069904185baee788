"""A sick node does not harm the healthy ones, and quorum never overlaps: one short case of each kind of the sweep.

bench/sick_node.py describes the method and the figures.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from totemd_sick import sickness
from totemd_sick.cases import GRACE_S, Case, Limits, Outage, SickNode, Split
from totemd_sick.cluster import Setup

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.forked]

LIMITS = Limits(deadline_s=2.0, overlap_s=0.2, return_margin_s=90.0)
"""Wider than the benchmark's, because daemons and recording clients compete with other tests for the CPUs."""

SICK_S = GRACE_S + 3.0 + LIMITS.deadline_s
"""Messages are measured for 3 s."""


@pytest.fixture
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    # Not tmp_path: a socket's path must stay below 108 bytes.
    return tmp_path_factory.mktemp("lab")


def check(case: Case, directory: Path, limits: Limits = LIMITS) -> None:
    result = case.run(directory, limits)
    assert not result.missed, f"{case.fault}: {result.figures}; logs are in {directory}"


@pytest.mark.parametrize(
    ("ring", "nodes", "victim", "fault"),
    [
        pytest.param("udpu", 5, 5, sickness.loss(65), id="loss"),
        pytest.param("knet", 3, 3, sickness.delay(0.85), id="delay"),
        pytest.param("udpu", 3, 1, sickness.black_hole(1200), id="mtu"),
        pytest.param("udp", 3, 1, sickness.STOLEN, id="stolen"),
    ],
)
def test_healthy_nodes_are_unharmed_and_the_healed_node_returns(directory, ring, nodes, victim, fault) -> None:
    check(SickNode(Setup(ring, nodes, rate_per_s=10.0), victim, fault, SICK_S), directory)


def test_a_flapping_node_stays_out_until_it_is_healed(directory) -> None:
    case = SickNode(Setup("managed", rate_per_s=20.0), 2, sickness.flapping(down_s=2.0, up_s=1.0), SICK_S)
    # Each eviction stalls the ring for about 1.5 s, which the wider deadline would allow.
    check(case, directory, replace(LIMITS, deadline_s=1.0))


@pytest.mark.parametrize(
    ("variant", "ring", "victim", "silence_ms"),
    [
        # With a timeout of 1 s, the overlap of the first three would be too short to be seen on a busy machine.
        ("firewall", "udpu", 2, 3000),
        ("restart", "udp", 1, 3000),
        ("restart-both", "udpu", 1, 3000),
        ("pause", "knet", 3, 1000),
    ],
)
def test_quorum_does_not_overlap(directory, variant, ring, victim, silence_ms) -> None:
    check(Split(Setup(ring, silence_ms=silence_ms), victim, variant, pause_s=6), directory)


@pytest.mark.parametrize(("ring", "whole_switch"), [("knet", True), ("udp", False)], ids=["switch", "node"])
def test_an_outage_shorter_than_the_token_timeout_changes_nothing(directory, ring, whole_switch) -> None:
    # Longer than the 5 s that a guest of a hypervisor gets by default, and than knet's link timeout of half the token.
    check(Outage(Setup(ring, silence_ms=None, token_ms=10_500), 2, whole_switch, seconds=7.0), directory)
