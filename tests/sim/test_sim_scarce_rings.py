"""Rings with slow ports or CPU quotas keep the four properties. `make simulate` plays more seeds.

Release 0.3.0 fails in each of these runs.
"""

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import PRESETS

pytestmark = pytest.mark.simulation


def seeds(quick, slow):
    return [*quick, *(pytest.param(seed, marks=pytest.mark.slow) for seed in slow)]


@pytest.mark.parametrize("seed", seeds((6, 16), (2, 4, 5, 9, 12, 13, 15, 17, 18, 19)))
def test_bulk_through_slow_ports_costs_no_lease_and_holds_up_nobody(seed):
    outcome = run_seed(seed, nodes=(3, 5), faults=PRESETS["bulk"])
    assert outcome.violations == []
    assert {"quorum_losses", "bytes_per_byte", "port_use"} <= outcome.figures.keys()


@pytest.mark.parametrize("seed", seeds((2,), (0, 4, 5, 6, 10, 12)))
def test_a_ring_is_stable_again_on_its_budget(seed):
    outcome = run_seed(seed, nodes=(3, 5), faults=PRESETS["budgets"])
    assert outcome.violations == []
    assert "comeback_s" in outcome.figures
