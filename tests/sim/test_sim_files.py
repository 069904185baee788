"""The shared files keep their guarantees under all faults, and the runs exercise catch-up and conflict copies."""

from unittest.mock import patch

import pytest

from simulator import run
from simulator.run import run_seed, settle_bound_s
from simulator.schedules.faults import preset
from simulator.schedules.schedule import decode_schedule
from simulator.world import World
from totemd.totem.sequencing.timers import PATIENCE_S

pytestmark = [pytest.mark.gate, pytest.mark.slow, pytest.mark.long, pytest.mark.simulation]


@pytest.fixture
def worlds():
    """Collect the simulated worlds that the test runs."""
    made = []

    def world(*arguments):
        made.append(World(*arguments))
        return made[-1]

    # The simulator is never compiled, so this also works on the faster build, which `monkeypatch` would rule out.
    with patch.object(run, "World", world):
        yield made


@pytest.mark.parametrize(("faults", "seeds"), [("files", 12), ("files,sealed", 4), ("files,lies", 6)])
def test_promises_hold(worlds, faults, seeds):
    for seed in range(seeds):
        assert run_seed(seed, nodes=(3, 5), faults=preset(faults)).violations == []
    assert sum(world.file_checker.answers for world in worlds) > 10 * seeds
    assert sum(world.file_checker.caught_up for world in worlds) > 0


def test_promises_hold_with_a_witness(worlds):
    for seed in range(9):
        assert run_seed(seed, nodes=(2, 2), faults=preset("witness,files")).violations == []
    assert sum(world.file_checker.answers_alone for world in worlds) > 20


@pytest.mark.parametrize("seed", [2, 5], ids=["deadlines", "overlapping faults"])
def test_promises_hold_while_a_node_steps_out(seed):
    assert run_seed(seed, nodes=(3, 5), faults=preset("stepout")).violations == []


def play(*actions, nodes=3, calm_s=3):
    """Run the actions on a perfect network."""
    lines = ["seed 1", f"nodes {nodes}", "totem token 300", "totem token_coefficient 0"]
    lines += [f"at 0 start {nodeid}" for nodeid in range(1, nodes + 1)]
    schedule = decode_schedule("\n".join([*lines, *(f"at {each}" for each in actions), f"calm {calm_s}"]))
    world = World(schedule)
    world.play(settle_bound_s(schedule))
    assert world.violations == []
    assert world.settled_s is not None
    return world


@pytest.mark.parametrize("late_s", [0.0001, 0.001, 2 * PATIENCE_S])
def test_writes_of_a_node_before_it_detects_its_isolation(late_s):
    """Node 1 is the sequencer as its links are cut, and orders its own messages until the token is overdue."""
    world = play("0.9 work 1 5", "1 split 1|2,3", f"{1 + late_s} work 1 8", "1.5 work 2 3", "2 heal")
    assert (world.file_checker.aside > 0) == (late_s < PATIENCE_S)
    digests = {life.store.replica.state.digest() for life in world.living}
    assert len(digests) == 1


def test_all_hosts_lose_power_at_once():
    crashes = [f"1.0{nodeid} crash {nodeid} 0" for nodeid in (1, 2, 3)]
    starts = [f"1.5 start {nodeid}" for nodeid in (1, 2, 3)]
    world = play(
        *(f"{0.7 + 0.03 * step} work {1 + step % 3} 2" for step in range(10)), *crashes, *starts, "2.5 work 1 3"
    )
    assert world.file_checker.answers > 10
    assert all(life.store.replica.reason == "" for life in world.living)


def test_promises_hold_while_each_of_six_stores_freezes_in_turn():
    """Random runs seldom have enough stores for a collector, and hardly ever replace one."""
    actions = ["1 work 1 1"]
    for step in range(60):
        at_s = 6 + step / 10
        actions.append(f"{at_s} work {1 + step % 6} 2")
        if step % 11 == 0:
            actions.append(f"{at_s + 0.01} freeze {1 + step % 6} 1.3")
    world = play(*actions, nodes=6, calm_s=14)
    assert world.file_checker.answers > 100
