"""The exit status of `service apply` tells the truth. For longer runs: python -m totemd_lab.failover --edits."""

import pytest

from totemd_lab.booted import WORK_TREE
from totemd_lab.failover.edits.rounds import Tally, play

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(600), pytest.mark.long]


def test_a_mistake_is_refused_or_can_be_undone_as_advised(tmp_path):
    tally = Tally()
    edits = ["follow-unrunnable", "rename-with-typo", "new-unit-ends", "followed-unit-replaced", "pass-address"]
    play(0, edits, WORK_TREE, tally, evidence=tmp_path)
    assert tally == {"refused": 2, "undone": 2, "applied": 1}
