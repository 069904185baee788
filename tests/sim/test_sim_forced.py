"""Forced expected votes cause no split brain unless the operator confirms the risk, and they expire."""

from dataclasses import replace
from random import Random

import pytest

from simulator.run import Outcome, run_seed
from simulator.schedules.faults import PRESETS
from simulator.schedules.generate import generate
from simulator.schedules.schedule import Action, Schedule
from totemd.services.votequorum import forced

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]


def with_force(seed: int, preset: str, *, yes: bool) -> Schedule:
    """Generate a schedule without quorum options in which nodes repeatedly force the expected votes.

    For odd seeds the last node never starts, so only the expiry of the override restores its votes.
    """
    faults = PRESETS[preset]
    schedule = generate(seed, (2, 5), faults)
    random = Random(f"forced {seed}")
    total = sum(schedule.votes)
    kept = [action for action in schedule.actions if action.verb not in ("expect", "vote", "force", "reload")]
    if seed % 2:
        gone = schedule.nodes
        kept = [action for action in kept if action.node != gone or action.verb not in ("start", "ghost")]
    for _ in range(8):
        votes = max(1, total - random.randint(1, 3))
        words = (str(votes), str(random.randint(1, 3)), str(int(yes)))
        kept.append(Action(random.uniform(0.1, schedule.calm_s), "force", random.randint(1, schedule.nodes), words))
    return replace(schedule, quorum=(), actions=tuple(sorted(kept, key=lambda action: action.at_s)))


def play(seed: int, preset: str, *, yes: bool) -> Outcome:
    return run_seed(seed, nodes=(2, 5), faults=PRESETS[preset], schedule=with_force(seed, preset, yes=yes))


@pytest.mark.parametrize("preset", ["partitions", "crashes", "all"])
def test_without_a_yes_no_second_component_is_quorate(preset: str) -> None:
    """R13, first half: the "one quorate" checker verifies these histories."""
    for seed in range(8):
        assert play(seed, preset, yes=False).violations == []


@pytest.mark.parametrize("preset", ["partitions", "crashes", "all"])
def test_a_force_expires_by_itself(preset: str) -> None:
    """R13, second half: once the run settles, all nodes have the configured expected votes, none forced."""
    for seed in range(8):
        outcome = play(seed, preset, yes=True)
        assert outcome.violations == []


def test_a_force_that_never_ends_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forced.ForcedExpectation, "_revert", lambda self: None)
    found = {violation.property for seed in range(8) for violation in play(seed, "partitions", yes=True).violations}
    assert found & {"settles", "force ends"}
