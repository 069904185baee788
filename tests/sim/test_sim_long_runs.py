"""A few seeds of each fault set with production timeouts. `make simulate` plays more."""

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import preset

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]

SEEDS = {
    "sick": (0, 1, 4, 5),
    "overlap": (1, 2, 3, 4),
    "everything": (0, 2, 5, 7),
    "services": (0, 1, 2, 3, 4, 7, 9, 10, 12, 16, 21, 22, 24, 27, 43, 54, 87),
    "migration": (*range(10), 17, 51),
    "lossy,on-knet": (0, 1),
    "delayed,on-udpu": (0, 1),
    "flapping,on-managed": (0, 2),
    "blackhole,on-knet": (0, 2),
    "stolen,on-udp": (0, 1),
    "firewall,on-encrypted": (0, 1),
    "restarts": (0, 2),
    "announced": (0, 2),
    "machines,partitions,crashes": (0, 2),
}
GATED = ("everything", "services")
RUNS = [
    pytest.param(faults, seed, marks=pytest.mark.gate if faults in GATED and seed in seeds[:2] else ())
    for faults, seeds in SEEDS.items()
    for seed in seeds
]


@pytest.mark.parametrize(("faults", "seed"), RUNS)
def test_a_long_run_breaks_no_promise(faults, seed):
    assert run_seed(seed, nodes=(3, 5), faults=preset(faults)).violations == []
