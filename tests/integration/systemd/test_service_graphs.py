"""Generated unit graphs and events on booted hosts. For longer runs: python -m totemd_lab.failover --help."""

from contextlib import ExitStack

import pytest

from totemd_lab.builds import snapshot
from totemd_lab.failover import jobs
from totemd_lab.failover.graphs import SHAPES
from totemd_lab.failover.rounds import draw, play
from totemd_lab.failover.steps import STEPS

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(1200), pytest.mark.long]

SEEDS = (4, 5)


@pytest.fixture(scope="module")
def present():
    with ExitStack() as stack:
        yield snapshot(stack)


@pytest.mark.gate
def test_a_short_round_has_no_violation(present, tmp_path):
    events = ["reboot-standby", "disable", "restart-network", "freeze-init"]
    assert play(draw(1, ["wrapper", "alias", "mount", "timer"], events), present, evidence=tmp_path) == len(events)


def test_the_seeds_cover_all_events():
    assert {event for seed in SEEDS for event, _ in draw(seed).events} == {*STEPS, *jobs.EVENTS}


@pytest.mark.parametrize("seed", SEEDS)
def test_a_round_with_all_shapes_has_no_violation(present, tmp_path, seed):
    drawn = draw(seed, list(SHAPES))
    assert play(drawn, present, evidence=tmp_path) == len(drawn.events)
