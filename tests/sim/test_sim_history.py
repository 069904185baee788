"""Nodes that keep an event history converge on the same events under all faults, and keep all other guarantees."""

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import PRESETS
from simulator.schedules.generate import generate
from simulator.schedules.schedule import decode_schedule, encode_schedule

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]


@pytest.mark.parametrize("seed", range(12))
def test_history_invariants_hold_under_faults(seed):
    assert run_seed(seed, nodes=(2, 5), faults=PRESETS["history"]).violations == []


def test_a_schedule_records_the_history_option():
    schedule = generate(3, (2, 5), PRESETS["history"])
    assert schedule.history == 1
    assert decode_schedule(encode_schedule(schedule)) == schedule
