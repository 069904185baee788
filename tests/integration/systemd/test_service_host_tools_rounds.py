"""The hosts' own tools, and mistakes with agents. For longer runs: python -m totemd_lab.failover --host-tools."""

from contextlib import ExitStack

import pytest

from totemd_lab.failover.host_tools.disk import build_disk
from totemd_lab.failover.host_tools.judge import Tally
from totemd_lab.failover.host_tools.rounds import draw, play
from totemd_lab.failover.host_tools.workloads import installers

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900), pytest.mark.long]


def test_a_short_round_has_no_violation(tmp_path):
    drawn = draw(0, ["haproxy"], ["apt-remove"])
    drawn.events.update({"ocf-route": ["wrong-parameter"], "ocf-daemon": ["missing-program"]})
    tally = Tally()
    with ExitStack() as stack:
        assert play(drawn, build_disk(stack, installers([*drawn.events])), tally, evidence=tmp_path) == 3
    assert tally.ready_tried == 3, "both standbys of haproxy, and the one that has the agent's program"
