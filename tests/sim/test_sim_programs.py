"""Clients that join, multicast in bursts, are killed, and request that nodes be killed."""

from dataclasses import replace

import pytest

from simulator.history import Accepted, Delivered, Ended, GroupChanged
from simulator.run import Outcome, run_seed
from simulator.schedules.faults import PRESETS
from simulator.schedules.generate import generate
from simulator.schedules.schedule import decode_schedule

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]

PROGRAMS = PRESETS["programs"]


def play(*actions: str) -> Outcome:
    """Three nodes on a perfect network."""
    starts = [f"at 0 start {nodeid}" for nodeid in (1, 2, 3)]
    lines = ["nodes 3", "totem token 300", "totem token_coefficient 0", *starts, *(f"at {each}" for each in actions)]
    schedule = decode_schedule("\n".join([*lines, "calm 2"]))
    outcome = run_seed(1, nodes=(3, 3), faults=PROGRAMS, schedule=schedule)
    assert outcome.violations == []
    return outcome


@pytest.mark.parametrize("seed", range(12))
def test_invariants_hold_for_any_client_behaviour(seed: int) -> None:
    assert run_seed(seed, nodes=(2, 5), faults=PROGRAMS).violations == []


def test_client_actions_do_not_alter_the_rest_of_the_schedule() -> None:
    plain = replace(PROGRAMS, programs=False)
    for seed in range(20):
        without, with_them = generate(seed, (2, 5), plain), generate(seed, (2, 5), PROGRAMS)
        assert set(without.actions) <= set(with_them.actions)
        assert without.stops == with_them.stops


def test_a_killed_client_leaves_the_group_on_all_nodes() -> None:
    history = play("0.8 guest 2 0.1").history
    changes = [event for event in history if isinstance(event, GroupChanged) and event.time > 0.7]
    assert {event.node for event in changes if any(word == "procdown" for *_, word in event.left)} == {1, 2, 3}


def test_batched_messages_are_delivered_in_order() -> None:
    history = play("0.8 burst 1 60 1300").history
    taken = [event.message for event in history if isinstance(event, Accepted) and event.node == 1]
    assert len(taken) >= 60
    for node in (1, 2, 3):
        heard = [event.message for event in history if isinstance(event, Delivered) and event.node == node]
        assert [message for message in heard if message[0] == taken[0][0]] == taken


def test_a_node_that_is_killed_by_another_ends() -> None:
    history = play("0.8 kill 1 3", "1.2 start 3").history
    ended = next(event for event in history if isinstance(event, Ended))
    assert ended.node == 3
    assert ended.reason.startswith("killed by node 1")
