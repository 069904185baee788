"""The failure benchmark: outage time, availability, needless membership changes, and the choice of failing node."""

from types import SimpleNamespace
from typing import Any

import pytest
from test_bench_command import options

from totemd_bench import report
from totemd_bench.failures import (
    longest_silence_ns,
    parse_pulses,
    rings_for_nothing,
    threw_out,
    victims_of,
    working_share,
)
from totemd_bench.plan import CELLS, DETECT, Engine, Options, choose, schedule, skipped
from totemd_bench.suite import Key, Outcome, Results
from totemd_bench.watch import View

pytestmark = pytest.mark.realtime

SECOND = 1_000_000_000


def test_deliveries_are_read_up_to_the_last_whole_line() -> None:
    assert parse_pulses("5 1 3 2\n6 2 4 2\n7") == [(5, 1, 3, 2), (6, 2, 4, 2)]


def test_outage_counts_from_the_last_message_before_the_failure() -> None:
    deliveries = [(0, 1), (50, 1), (60, 1), (90, 1), (100, 1)]
    assert longest_silence_ns(deliveries, 70) == 30
    assert longest_silence_ns(deliveries, 95) == 10
    assert longest_silence_ns(deliveries, 100) == 0


def heard(nodes: tuple[int, ...], begin_s: float, end_s: float) -> list[tuple[int, int]]:
    times = range(int(begin_s * 10), int(end_s * 10), 2)
    return [(time * SECOND // 10, node) for time in times for node in nodes]


def test_a_ring_works_while_most_nodes_hear_most_nodes() -> None:
    alone = heard((3,), 0, 10)
    both = heard((1, 2), 0, 10)
    assert working_share({1: both, 2: both, 3: alone}, SECOND, 9 * SECOND) == 1
    assert working_share({1: both, 2: alone, 3: alone}, SECOND, 9 * SECOND) == 0
    half = heard((1, 2), 0, 5)
    assert working_share({1: half, 2: half, 3: alone}, SECOND, 9 * SECOND) == pytest.approx(0.5, abs=0.1)


def test_needless_changes_are_seen_in_the_views() -> None:
    views = {1: [View(1, 0, (1, 2), 8), View(2, 0, (1, 2), 12), View(3, 0, (1, 2), 12)], 2: [View(1, 0, (1, 2), 8)]}
    assert rings_for_nothing(views) == 1
    assert not threw_out(views, (1, 2))
    assert threw_out(views | {2: [View(1, 0, (2,), 8)]}, (1, 2))


def test_each_node_fails_in_turn() -> None:
    nodes: list[Any] = [SimpleNamespace(nodeid=nodeid) for nodeid in range(1, 9)]
    who = [[node.nodeid for node in victims_of(CELLS["fail-kill"], nodes, number)] for number in range(4)]
    assert who == [[8], [1], [2], [8]]
    assert all(len({n.nodeid for n in victims_of(CELLS["fail-two"], nodes, number)}) == 2 for number in range(3))


def test_each_failure_is_a_step_and_needs_three_nodes() -> None:
    asked = Options(engines=[Engine("corosync")], nodes=(2, 3), cells=choose([DETECT]), rounds=1, failures=4)
    (two, three) = schedule(asked)
    assert [step.cell.name for step in two.steps] == ["idle"]
    assert [step.cell.name for step in three.steps].count("fail-off") == 4
    assert [step.cell.name for step in three.steps].count("cut-pair") == 1
    assert any("needs three nodes" in reason for reason in skipped(asked))


def test_failures_have_a_plan_of_their_own() -> None:
    assert options("--work", "detect").nodes == (3, 8)
    quick = options("--work", "detect", "--quick", "--failures", "2")
    assert (quick.nodes, quick.failures, quick.token_ms) == ((3,), 2, None)
    assert DETECT not in {cell.work for cell in options().cells}


def shown(count: int) -> str:
    outcomes: list[Outcome] = [
        {"detected": float(number), "stood": 1.0, "evicted": float(number == 7), "for_nothing": 0.0}
        for number in range(count)
    ]
    run = Results(began=0.0)
    run.rounds[Key("fail-kill", 3, "totemd", "libcpg")] = outcomes
    return " ".join(report.text(run, []).split())


def test_a_percentile_is_reported_only_with_enough_failures() -> None:
    assert "p99, s | totemd | 98 |" in shown(100)
    assert "failures measured | totemd | 100 |" in shown(100)
    assert "p99, s" not in shown(99)
    assert "longest, s | totemd | 98 |" in shown(99)
    assert "threw out a healthy node | totemd | 1 |" in shown(99)
