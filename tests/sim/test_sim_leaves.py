"""A node leaves while the ring without an earlier leaver forms, and some miss its first leave [MEM-26], [MEM-27]."""

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import PRESETS
from simulator.schedules.schedule import decode_schedule

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]


@pytest.mark.parametrize("count", [4, 5, 6])
@pytest.mark.parametrize("apart_ms", [1, 2, 3, 4, 6, 8])
def test_a_second_leave_needs_no_timeout_in_any_phase(count, apart_ms):
    for seed in range(3):
        lines = [f"seed {seed}", f"nodes {count}", "totem token 300", "totem token_coefficient 0"]
        lines += [f"at 0 start {nodeid}" for nodeid in range(1, count + 1)]
        text = "\n".join([*lines, "calm 0.1", f"stop {seed + 1},{seed + 2} {apart_ms / 500} 0.4 10"])
        outcome = run_seed(seed, nodes=(1, 9), faults=PRESETS["all"], schedule=decode_schedule(text, "test"))
        assert outcome.violations == [], text
