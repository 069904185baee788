"""Fault schedules: determinism for a seed, bounds, and effects on the network."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd_chaos.network import filters_of
from totemd_chaos.schedule import CUTS, Action, Fault, Terrain, draw_schedule

TERRAIN = Terrain("TCTCT", 0.6, anchor=1)
ADDRESSES = {node: f"10.78.0.{node}" for node in (1, 2, 3)}
NODES = [SimpleNamespace(nodeid=node, place=node, address=address) for node, address in ADDRESSES.items()]
ENDS = (Fault.KILL, Fault.LEAVE, Fault.STORM)


@given(st.text(max_size=20), st.floats(1.0, 120.0))
def test_a_schedule_is_drawn_from_its_seed_and_ends_in_time(seed: str, seconds: float) -> None:
    schedule = draw_schedule(seed, seconds, TERRAIN)
    assert schedule == draw_schedule(seed, seconds, TERRAIN)
    assert all(action.at_s > 0 and action.at_s + action.lasts_s <= seconds + 1e-9 for action in schedule)
    assert all(set(action.nodes) <= set(TERRAIN.nodes) for action in schedule)


def test_anchor_is_never_stopped_and_corosync_nodes_keep_their_interface() -> None:
    schedule = draw_schedule("long", 5000.0, TERRAIN)
    assert {action.fault for action in schedule} == set(Fault)
    for action in schedule:
        assert TERRAIN.anchor not in action.nodes or action.fault not in ENDS
        if action.fault is Fault.INTERFACE:
            assert all(TERRAIN.kinds[node - 1] == "T" for node in action.nodes)


def test_stores_are_restarted_while_their_node_is_cut_off() -> None:
    schedule = draw_schedule("cuts", 200.0, replace(TERRAIN, faults=CUTS))
    restarts = [action for action in schedule if action.fault not in CUTS]
    assert {action.fault for action in restarts} == {Fault.STORE}
    for restart in restarts:
        active = [cut for cut in schedule if cut.at_s < restart.at_s < cut.at_s + cut.lasts_s]
        assert any(set(restart.nodes) <= set(cut.nodes) for cut in active)


@pytest.mark.parametrize(
    ("fault", "nodes", "unheard"),
    [
        (Fault.SPLIT, (1,), {1: {2, 3}, 2: {1}, 3: {1}}),
        (Fault.BRIDGE, (1, 3), {1: {3}, 2: set(), 3: {1}}),
        (Fault.DEAF, (2, 1), {1: set(), 2: {1}, 3: set()}),
        (Fault.PAUSE, (2,), {1: set(), 2: set(), 3: set()}),
    ],
)
def test_firewall_rules_block_the_expected_peers(
    fault: Fault, nodes: tuple[int, ...], unheard: dict[int, set[int]]
) -> None:
    action = Action(0.0, 1.0, fault, nodes)
    for node, peers in unheard.items():
        rules = " ".join(rules_of(node, [action]))
        assert {peer for peer, address in ADDRESSES.items() if address in rules} == peers


def rules_of(node, actions):
    return [one.chains for action in actions for one in filters_of(action, NODES) if one.places == [node]]


def test_faults_add_up() -> None:
    faults = [
        Action(0.0, 1.0, Fault.DEAF, (1, 2)),
        Action(0.5, 1.0, Fault.DEAF, (1, 3)),
        Action(0.6, 1.0, Fault.LOSS, (1,), 20),
    ]
    second, third, loss = rules_of(1, faults)
    assert "< 20" in loss
    assert "10.78.0.2" in second
    assert "10.78.0.3" in third


def test_scarcity_covers_its_ranges_and_overlaps_other_faults() -> None:
    schedule = draw_schedule("long", 5000.0, TERRAIN)
    ports = [action.capacity for action in schedule if action.fault is Fault.PORT]
    speeds = sorted(port.mbit_per_s for port in ports)
    assert speeds[0] == 1
    assert 500 < speeds[-1] <= 1000
    assert {64, 4096} <= {port.queue_kib for port in ports}
    for fault in (Fault.PORT, Fault.QUOTA):
        spans = [(action.at_s, action.at_s + action.lasts_s) for action in schedule if action.fault is fault]
        during = {action.fault for action in schedule if any(begin < action.at_s < end for begin, end in spans)}
        assert during >= {Fault.SPLIT, Fault.KILL, Fault.LOSS}
