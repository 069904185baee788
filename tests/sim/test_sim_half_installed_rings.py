"""A member dies as it installs a ring, so that only some install it: the majority does not wait for all [VQ-10]."""

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import PRESETS
from simulator.schedules.schedule import decode_schedule

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]


@pytest.mark.parametrize(("count", "ghost"), [(count, ghost) for count in (6, 7) for ghost in range(2, count + 1)])
def test_a_majority_keeps_quorum_with_a_tie_breaker_and_wait_for_all(count, ghost):
    lines = [f"seed {ghost}", f"nodes {count}", "totem token 330", "totem token_coefficient 0"]
    lines += ["quorum auto_tie_breaker 1", "quorum wait_for_all 1"]
    lines += [f"at 0 start {nodeid}" for nodeid in range(1, count + 1)]
    text = "\n".join([*lines, f"at 0.8 ghost {ghost} sync 0", "at 0.9 crash 1 0", "calm 2.5"])
    outcome = run_seed(ghost, nodes=(1, 9), faults=PRESETS["all"], schedule=decode_schedule(text, "test"))
    assert outcome.violations == []
