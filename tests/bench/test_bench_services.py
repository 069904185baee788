"""The observer of bench/services.py notices outages and overlaps."""

import pytest

from totemd_lab.failover.scale import margin_s
from totemd_lab.judges.holders import Sample
from totemd_lab.judges.outages import Outcome, summarize

pytestmark = pytest.mark.realtime

ANSWERED = [[1, True], [2, True], [3, True]]
PARTS = {"nginx", "address"}


@pytest.mark.parametrize(
    ("requests", "outcome"),
    [
        (ANSWERED, Outcome(1, disturbed=False, overlap=False)),
        ([[1, True], [2, False], [3, True]], Outcome(2, disturbed=True, overlap=False)),
        ([[1, True], [2, False]], Outcome(3, disturbed=True, overlap=False)),
        ([[2, False]], Outcome(4, disturbed=True, overlap=False)),
    ],
)
def test_the_worst_address_determines_the_outage(requests, outcome):
    assert summarize(0, 4, [ANSWERED, requests], []) == outcome


@pytest.mark.parametrize("old", sorted(PARTS))
@pytest.mark.parametrize("new", sorted(PARTS))
def test_any_two_parts_on_different_hosts_overlap(old, new):
    move = [[{old}, set()], [set(), PARTS]]
    assert summarize(0, 4, [ANSWERED], move) == Outcome(1, disturbed=True, overlap=False)
    assert summarize(0, 4, [ANSWERED], [move[0], [{old}, {new}], move[1]]).overlap


@pytest.mark.parametrize("ends", range(1, 4))
@pytest.mark.parametrize("starts", range(1, 4))
def test_the_margin_is_negative_in_an_overlap(ends, starts):
    samples = [
        Sample(at, {"old": {"nginx" if at < ends else "other"}, "new": {"address" if at >= starts else "other"}})
        for at in range(5)
    ]
    assert margin_s(samples, PARTS, "old") == starts - ends
