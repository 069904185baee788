"""Nodes that start while another node fails gain quorum within the failure timeout's bounds, however long the token."""

from random import Random

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import Faults
from simulator.schedules.schedule import decode_schedule

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]


def violations(seed, nodes, actions):
    """Simulate `actions`, pairs of a time and a schedule line, with a long token and a short failure timeout."""
    lines = [f"seed {seed}", f"nodes {nodes}", "totem token 30000", "totem silence 1000"]
    lines += ["totem seqno_unchanged_const 2", "link delay_s 0.0005", f"one_socket {seed % 2}"]
    lines += [f"at {at_s:.6f} {action}" for at_s, action in sorted(actions)]
    schedule = decode_schedule("\n".join([*lines, "calm 28"]))
    return run_seed(seed, nodes=(nodes, nodes), faults=Faults(), schedule=schedule).violations


def cut_off(victim, others):
    return f"split {victim}|{','.join(map(str, others))}"


@pytest.mark.parametrize("seed", range(12))
def test_nodes_restart_while_another_is_cut_off(seed):
    random = Random(seed)
    count = random.randint(3, 5)
    victim, *others = nodes = random.sample(range(1, count + 1), count)
    actions = [(0, f"start {nodeid}") for nodeid in nodes] + [(3, cut_off(victim, others))]
    for nodeid in others[random.randint(0, 1) :]:
        actions += [(3.001, f"crash {nodeid} 0"), (random.uniform(3.01, 4.5), f"start {nodeid}")]
    if seed % 3 == 0:
        # The restarted nodes then hear a node that the survivor may have declared failed already.
        actions.append((random.uniform(4.5, 5.5), "heal"))
    assert violations(seed, count, actions) == []


@pytest.mark.parametrize("seed", range(6))
def test_a_node_is_cut_off_during_a_cold_start(seed):
    random = Random(seed)
    count = random.randint(3, 5)
    victim, *others = nodes = random.sample(range(1, count + 1), count)
    actions = [(0, f"start {nodeid}") for nodeid in nodes] + [(random.uniform(0.0005, 0.004), cut_off(victim, others))]
    assert violations(seed, count, actions) == []
