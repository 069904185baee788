"""The judge of bench/postgresql.py and of the manual's test notices each kind of violation."""

import pytest

from totemd_lab.judges.holders import simultaneous
from totemd_lab.judges.writes import lost_writes

pytestmark = pytest.mark.realtime


def reports(*periods):
    return [[at + 0.1, at, any(start <= at <= end for start, end in periods)] for at in range(30)]


@pytest.mark.parametrize("start", range(25))
def test_primaries_may_follow_each_other_but_not_overlap(start):
    hake, ling = reports((9.5, 15.5)), reports((start - 0.5, start + 2.5))
    assert bool([*simultaneous(hake, ling), *simultaneous(ling, hake)]) == (8 < start < 15)


def test_only_acknowledged_transactions_must_be_stored():
    assert not list(lost_writes("hake", ["a"], ["a", "b"]))
    assert "1 acknowledged" in next(lost_writes("hake", ["a", "c"], ["a", "b"]))
