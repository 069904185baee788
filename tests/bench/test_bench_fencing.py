"""The verdicts of bench/fencing.py."""

import pytest

from fencing import Case, problem
from totemd_lab.places import LabError
from totemd_lab.stack.fencing import Failover

pytestmark = pytest.mark.realtime

TOTEMD, COROSYNC = Case("cut", "long", "totemd"), Case("cut", "long", "corosync")


@pytest.mark.parametrize(
    ("result", "expected"),
    [
        (Failover(stopped_s=2, reset_s=9, started_s=10), None),
        (Failover(stopped_s=None, reset_s=9, started_s=10), "margin 9.0 s smaller than corosync's"),
        (Failover(stopped_s=11, reset_s=19, started_s=10), "overlap"),
        (LabError("no cluster\nlogs"), "run failed: no cluster"),
    ],
)
def test_totemd_is_judged_against_corosync(result, expected) -> None:
    results = {COROSYNC: Failover(stopped_s=20, reset_s=29, started_s=30), TOTEMD: result}
    assert problem(TOTEMD, results, tolerance_s=2) == expected


def test_an_overlap_of_corosync_does_not_fail_the_benchmark() -> None:
    assert problem(COROSYNC, {COROSYNC: Failover(stopped_s=None, reset_s=11, started_s=10)}, tolerance_s=2) is None
