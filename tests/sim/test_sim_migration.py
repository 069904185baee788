"""The simulator's live migrations. test_sim_long_runs.py plays whole seeds."""

from itertools import product

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import preset
from simulator.schedules.migration_runs import migration_run
from simulator.schedules.schedule import GUEST_MOVE_WORDS, decode_schedule, encode_schedule
from totemd.errors import ConfigError

NO_DISK = """
nodes 3
link delay_s 0.001
totem seqno_unchanged_const 2
locks 1
at 0 start 1
at 0 start 2
at 0 start 3
at 1 service_add 0 3 2 0 1 0
at 4 guest_move drain releasing target no_disk 0 0 3
calm 11
"""


def test_the_memory_waits_on_a_target_without_the_disk():
    outcome = run_seed(1, nodes=(3, 3), faults=preset("migration"), schedule=decode_schedule(NO_DISK))
    assert outcome.violations == []
    assert outcome.figures == {"boots": 1, "events_releasing": 1, "live_moves": 1}


def test_consecutive_seeds_schedule_each_event_in_each_phase():
    schedules = [migration_run(seed, (3, 5)) for seed in range(100, 167)]
    moves = [action for schedule in schedules for action in schedule.actions if action.verb == "guest_move"]
    assert {move.arguments[1:4] for move in moves} == set(product(*GUEST_MOVE_WORDS[1:]))
    assert decode_schedule(encode_schedule(schedules[0])) == schedules[0]


def test_an_unknown_phase_is_refused():
    with pytest.raises(ConfigError, match="expected one of preparing"):
        decode_schedule(NO_DISK.replace("releasing", "landing"))
