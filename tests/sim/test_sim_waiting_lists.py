"""All guarantees hold when faults strike while members are waiting for the token loan ([DIR-25])."""

from dataclasses import replace
from random import Random

import pytest

from totemd.sim.run import run_seed
from totemd.sim.schedules.faults import PRESETS
from totemd.sim.schedules.generate import generate
from totemd.sim.schedules.schedule import decode_schedule, encode_schedule
from totemd.totem.lending import direct

NODES = (4, 8)


def with_simultaneous_senders(schedule):
    """Shorten the latency, and make several nodes send at once: just before each fault, and at random times."""
    random = Random(schedule.seed)
    times = [action.at_s - random.uniform(0, 0.003) for action in schedule.actions if action.verb != "send"]
    times += [random.uniform(0, schedule.calm_s) for _ in range(30)]
    sends = "".join(
        f"at {max(0, at_s):.6f} send {nodeid} 1 30 0\n"
        for at_s in times
        for nodeid in random.sample(range(1, schedule.nodes + 1), random.randint(3, 4))
    )
    quick = replace(schedule, path=replace(schedule.path, delay_s=0.0005))
    return decode_schedule(encode_schedule(quick) + sends)


@pytest.mark.parametrize("preset", [pytest.param("loss", marks=pytest.mark.slow), "crashes", "partitions"])
def test_guarantees_hold_while_loans_carry_waiting_lists(preset, monkeypatch):
    loans, encode, faults = [], direct.encode_token_loan, PRESETS[preset]
    monkeypatch.setattr(direct, "encode_token_loan", lambda loan: loans.append(loan) or encode(loan))
    for seed in range(20):
        schedule = with_simultaneous_senders(generate(seed, NODES, faults))
        assert run_seed(seed, nodes=NODES, faults=faults, schedule=schedule).violations == []
        if sum(bool(loan.waiting) for loan in loans) >= 10:
            return
    pytest.fail("the workload produced fewer than 10 waiting lists")
