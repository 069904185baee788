"""The check that no default read succeeds without the lease."""

from totemd_chaos.file_leases import DefaultRead, Standing, absences, judged, violations

MAJORITY = [Standing(1, at, at + 0.1, "ring", frozenset({1, 2}), quorate=True, has_votes=True) for at in (1, 2, 5)]
ALONE = [Standing(3, at, at + 0.1, "own", frozenset({3}), quorate=False, has_votes=False) for at in (1, 5)]


def found(standings, read, *, has_leases=True):
    return list(violations(judged([read], list(absences(standings, (1, 2, 3), has_leases=has_leases)))))


def test_a_read_must_fail_while_the_others_have_quorum_without_its_node():
    assert "node 1 had quorum without it" in found(MAJORITY, DefaultRead("get", 3, 3, 4, succeeded=True))[0]
    assert not found(MAJORITY, DefaultRead("get", 3, 3, 4, succeeded=False))
    assert not found(MAJORITY, DefaultRead("get", 2, 3, 4, succeeded=True))


def test_a_read_that_overlaps_an_end_of_the_period_may_succeed():
    assert not found(MAJORITY, DefaultRead("get", 3, 1.05, 4, succeeded=True))
    assert not found(MAJORITY, DefaultRead("get", 3, 3, 5.05, succeeded=True))


def test_without_leases_only_the_own_ring_counts():
    read = DefaultRead("get", 3, 3, 4, succeeded=True)
    assert not found(MAJORITY, read, has_leases=False)
    assert "too few votes" in found(ALONE, read, has_leases=False)[0]
