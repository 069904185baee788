"""Predictions come true under latent faults. For longer runs: python -m totemd_lab.failover --latent."""

import pytest

from totemd_lab.booted import WORK_TREE, hardware
from totemd_lab.failover.latent.judge import Tally
from totemd_lab.failover.latent.rounds import draw, play

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(600), pytest.mark.long]


@pytest.mark.parametrize(
    ("fault", "event", "prediction"),
    [
        ("listens-on-loopback@owner", "client", "outage"),
        ("lost-bridge-uplink@owner", "client", "served"),
        ("full-run@standbys", "power-cut", "no takeover"),
        ("full-disk@standby", "add", "served"),
        ("little-memory@standbys", "drain", "overcommitted"),
    ],
)
def test_a_prediction_comes_true_and_the_fault_leaves_no_trace(fault, event, prediction, tmp_path):
    drawn = draw(0, [fault], [event])
    if drawn.needs_disks and not hardware.can_limit():
        pytest.skip(f"needs {hardware.REQUIREMENTS}")
    tally = Tally()
    assert play(drawn, WORK_TREE, tally, evidence=tmp_path) == 1
    assert tally.confirmed[prediction]


def test_a_unit_passes_to_another_service_while_it_stops(tmp_path):
    tally = Tally()
    # The other service is on the same node, and then on another.
    play(draw(6, [], ["pass-by-import-while-stopping"] * 2), WORK_TREE, tally, evidence=tmp_path)
    assert tally.confirmed["ended wait"] == 2
