"""Disturbed live migrations. For longer runs: python -m totemd_lab.failover --migration."""

from contextlib import ExitStack

import pytest

from totemd_lab.builds import snapshot
from totemd_lab.failover.migration.rounds import Coverage, draw, play

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900), pytest.mark.long]


def test_a_short_round_has_no_violation(tmp_path):
    cases = [
        "cancel@preparing",
        "kill-target-qemu@copying",
        "kill-source-command@switching",
        "fail-mount@releasing",
        "kill-source-host@releasing",
        "stop@resuming",
    ]
    with ExitStack() as stack:
        assert play(draw(0, cases), snapshot(stack), Coverage(), evidence=tmp_path) == len(cases)
