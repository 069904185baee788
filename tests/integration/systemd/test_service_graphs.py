"""Generated unit graphs and events on booted hosts. For longer runs: python -m totemd_lab.failover --help."""

from contextlib import ExitStack
from dataclasses import replace

import pytest

from totemd_lab.builds import snapshot
from totemd_lab.failover.graphs import SHAPES
from totemd_lab.failover.rounds import draw, play
from totemd_lab.failover.steps import STEPS
from totemd_lab.judges.services import Violation
from totemd_lab.released import THIRD_RELEASE
from totemd_lab.requirements import require_release

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

SEEDS = (4, 5)


@pytest.fixture(scope="module")
def present():
    with ExitStack() as stack:
        yield snapshot(stack)


@pytest.fixture(scope="module")
def released():
    with ExitStack() as stack:
        yield require_release(stack, THIRD_RELEASE)


@pytest.mark.gate
def test_a_short_round_has_no_violation(present, tmp_path):
    events = ["reboot-standby", "disable", "restart-network", "freeze-init"]
    assert play(draw(1, ["wrapper", "alias", "mount", "timer"], events), present, evidence=tmp_path) == len(events)


def test_the_seeds_cover_all_events():
    assert {event for seed in SEEDS for event, _ in draw(seed).events} == set(STEPS)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_round_with_all_shapes_has_no_violation(present, tmp_path, seed):
    drawn = draw(seed, list(SHAPES))
    assert play(drawn, present, evidence=tmp_path) == len(drawn.events)


@pytest.mark.parametrize(
    ("shape", "event", "crowd", "violation"),
    [
        ("wrapper", "reboot-standby", 0, "two copies: .*wrapper0@"),
        ("wrapper", "crash", 0, "false status: not running"),
        ("mount", "move", 0, "two copies: .*/srv/mount0"),
        ("alias", "disable", 0, "two copies: .*alias0-server"),
        # Release 0.2.0 is late by a time per service, which with 40 is not enough on a fast host.
        ("plain", "move", 90, "two copies: (slow|s0)"),
        ("plain", "restart-network", 0, "host harmed"),
    ],
)
def test_the_judge_finds_the_faults_of_release_0_2_0(released, tmp_path, shape, event, crowd, violation):
    drawn = replace(draw(0, [shape], [event], crowd), managers=["ifupdown"] * 3)
    service = drawn.services[0]
    service.enabled = service.enabled or service.listed
    service.running_on = ()
    # As with PostgreSQL, systemd does not repair a crash by itself.
    service.files["wrapper0@.service.d/restart.conf"] = "[Service]\nRestart=no\n"
    with pytest.raises(Violation, match=violation):
        play(drawn, released, evidence=tmp_path)
