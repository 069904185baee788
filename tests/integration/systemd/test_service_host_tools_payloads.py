"""Containers and guests beside other people's. For more: python -m totemd_lab.failover --host-tools payloads."""

from contextlib import ExitStack

import pytest

from totemd_lab.failover.host_tools.disk import build_disk
from totemd_lab.failover.host_tools.judge import Tally
from totemd_lab.failover.host_tools.rounds import draw, play
from totemd_lab.failover.host_tools.workloads import installers

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900), pytest.mark.long, pytest.mark.debian13]

CASES = [
    ("plain", "coincidence"),
    ("podman-labels", "power-cut"),
    ("podman", "slow-owner-move"),
    ("podman-python", "slow-standby"),
    ("compose-env", "power-cut"),
    ("compose-profile", "coincidence"),
    ("compose-script", "reboot-standby"),
    ("compose-named", "power-cut"),
    ("guest-loop", "power-cut"),
]


@pytest.fixture(scope="module")
def disk():
    with ExitStack() as stack:
        yield build_disk(stack, installers([workload for workload, _ in CASES]))


@pytest.mark.parametrize(("workload", "event"), CASES)
def test_one_copy_moves_and_neither_bystanders_nor_hosts_are_harmed(disk, tmp_path, workload, event):
    tally = Tally()
    assert play(draw(0, [workload], [event]), disk, tally, evidence=tmp_path) == 1
    assert tally.ready_tried == 2, "the service has moved to both standbys"
