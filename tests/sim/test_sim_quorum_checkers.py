"""The checkers for overlapping quorum, healthy majorities and delayed quorum, on hand-made histories."""

from dataclasses import replace
from math import inf

import pytest

from simulator.checkers import ALL, check
from simulator.history import (
    Accepted,
    Configured,
    Delivered,
    End,
    Ended,
    Exemption,
    GroupChanged,
    Health,
    Limits,
    Measured,
    QuorumChanged,
    Synchronized,
)
from totemd.ids import RingId
from totemd.totem.api import MembershipKind

pytestmark = pytest.mark.long

EVERYONE = (1, 2, 3)


def found(name, events, limits):
    checkers = tuple(checker for checker in ALL if checker.name == name)
    assert checkers
    return check(checkers, sorted(events, key=lambda event: event.time), limits)


def claim(time, node, members, seq=4, quorate=True):
    return QuorumChanged(time, node, node, quorate, RingId(members[0], seq), members)


def install(time, node, members, seq=4):
    return Configured(time, node, node, MembershipKind.REGULAR, RingId(members[0], seq), members, (), ())


FORMED = [event for node in EVERYONE for event in (install(1, node, EVERYONE), claim(1, node, EVERYONE))]


# No overlap

LEASES = Limits(leases=True)
TAKEOVER = [*FORMED, claim(5, 1, (1, 2), 8)]
RETRACTS_LATE = [*TAKEOVER, claim(7, 3, EVERYONE, quorate=False)]


@pytest.mark.parametrize("end", [claim(4, 3, EVERYONE, quorate=False), Ended(4, 3, 3, End.CRASH, "killed")])
def test_a_claim_that_ends_before_the_takeover_is_no_overlap(end):
    assert not found("no overlap", [*TAKEOVER, end], LEASES)


def test_an_overlap_is_reported_with_its_duration():
    (violation,) = found("no overlap", RETRACTS_LATE, LEASES)
    assert violation.time == 5
    assert (
        violation.text
        == "split brain: node 3 claims quorum for (1, 2, 3) while node 1 claims it for (1, 2), for 2.000 s"
    )


def test_a_late_claim_for_an_old_ring_overlaps():
    assert found("no overlap", [claim(5, 1, (1, 2), 8), claim(6, 3, EVERYONE)], LEASES)


def test_a_merge_is_no_overlap():
    assert not found("no overlap", [claim(1, 1, (1, 2)), claim(5, 3, EVERYONE, 8), claim(6, 1, EVERYONE, 8)], LEASES)


@pytest.mark.parametrize("seq", [4, 8])
def test_two_claims_that_exclude_each_other_overlap(seq):
    assert found("no overlap", [claim(1, 1, (1, 2)), claim(5, 3, (2, 3), seq)], LEASES)


@pytest.mark.parametrize("limits", [Limits(), replace(LEASES, quorum_gives_up="two_node")])
def test_overlap_is_allowed_without_the_promise(limits):
    assert not found("no overlap", RETRACTS_LATE, limits)


@pytest.mark.parametrize(
    ("exemptions", "times"),
    [
        ([Exemption(3, 2, 7)], []),
        ([Exemption(3, 6, 7), Exemption(3, 2, 6)], []),
        ([Exemption(3, 2, 6)], [6]),
        ([Exemption(3, 6, 7)], [5]),
        ([Exemption(2, 2, 7)], [5]),
        ([Exemption(2, 2, 7, as_grantor=True)], []),
        ([Exemption(3, 2, 7, as_grantor=True)], [5]),
    ],
)
def test_an_exemption_covers_only_its_node_and_time(exemptions, times):
    violations = found("no overlap", RETRACTS_LATE, replace(LEASES, exemptions=tuple(exemptions)))
    assert [violation.time for violation in violations] == times


# A healthy majority


def healthy(*nodes, until=100, **more):
    """All are healthy at first; from second 2 only `nodes` are, and progress is due from second 17."""
    health = Health(0, frozenset(EVERYONE), 0), Health(2, frozenset(nodes), 17), Health(until, frozenset(), inf)
    return Limits(**{"votes": (1, 1, 1), "health": health, "delivery_s": 1, **more})


@pytest.mark.parametrize(
    ("event", "limits", "broken"),
    [
        (claim(5, 1, EVERYONE, quorate=False), healthy(1, 2), True),
        (claim(5, 3, EVERYONE, quorate=False), healthy(1, 2), False),
        (claim(5, 1, EVERYONE, quorate=False), healthy(1), False),
        (claim(5, 1, EVERYONE, quorate=False), healthy(1, votes=(3, 1, 1)), True),
        (claim(5, 1, EVERYONE, quorate=False), healthy(1, 2, until=4), False),
        (claim(5, 1, EVERYONE, quorate=False), healthy(1, 2, votes=()), False),
        (install(5, 1, (1, 3), 8), healthy(1, 2), True),
        (install(5, 1, (1, 2), 8), healthy(1, 2), False),
    ],
)
def test_a_healthy_majority_keeps_quorum_and_its_members(event, limits, broken):
    assert bool(found("healthy majority", [*FORMED, event], limits)) is broken


def test_nodes_that_were_never_quorate_together_are_exempt():
    events = [claim(1, 1, (1, 3)), claim(3, 2, (2,), quorate=False), claim(5, 1, (1, 3), quorate=False)]
    assert not found("healthy majority", events, healthy(1, 2))


def traffic(delays, begin=20, group=(1, 2)):
    """Node 1 sends one message a second; each reaches node 2 after its delay."""
    members = tuple((node, node) for node in group)
    events = [*FORMED, *(GroupChanged(1.5, node, node, members, ((node, node, "join"),), ()) for node in group)]
    for number, delay in enumerate(delays):
        time = begin + number
        events.append(Accepted(time, 1, 1, (1, number), False))
        arrivals = [(node, after) for node, after in ((1, 0.01), (2, delay)) if after < inf]
        events += [Delivered(time + after, node, node, (1, number), (1, 1), False, b"") for node, after in arrivals]
    return events


@pytest.mark.parametrize(
    ("events", "limits", "broken"),
    [
        (traffic([0.9] * 38 + [2] * 2), healthy(1, 2), False),
        (traffic([0.9] * 37 + [2] * 3), healthy(1, 2), True),
        (traffic([inf] * 10), healthy(1, 2), True),
        (traffic([inf] * 10, begin=5), healthy(1, 2), False),
        (traffic([inf] * 10), healthy(1, 2, until=20.5), False),
        (traffic([inf] * 10, group=(1,)), healthy(1, 2), False),
        (traffic([3] * 10, begin=40), healthy(1, 2, oversize_drops=(40, 45), grace_s=15), False),
        (traffic([3] * 10, begin=20), healthy(1, 2, oversize_drops=(40,), grace_s=15), True),
        (traffic([3] + [0.1] * 19 + [3] * 10, begin=40), healthy(1, 2, oversize_drops=(40, 60), grace_s=15), True),
        (traffic([3] * 10, begin=40), healthy(1, 2, oversize_drops=(3, 40), grace_s=15), False),
        (traffic([3] + [0.1] * 36 + [3] * 10, begin=3), healthy(1, 2, oversize_drops=(3, 40), grace_s=15), True),
        (traffic([]), healthy(1, 2, refusals=((20, 1), (21, 2))), True),
        (traffic([]), healthy(1, 2, refusals=((20, 3), (21, 3))), False),
    ],
)
def test_a_healthy_majority_delivers_in_time(events, limits, broken):
    assert bool(found("healthy majority", events, limits)) is broken


# Quorum after a wait


@pytest.mark.parametrize(
    ("members", "later", "broken"),
    [
        ((1, 2), [claim(2.5, 1, (1, 2))], False),
        ((1, 2), [claim(3.5, 1, (1, 2))], True),
        ((1, 2), [], True),
        ((1, 2), [install(2.5, 1, (1,), 8)], False),
        ((1, 2), [install(3.5, 1, (1,), 8)], True),
        ((1,), [], False),
        ((1,), [claim(5, 1, (1,))], True),
    ],
)
def test_quorum_needs_the_votes_and_may_come_after_a_wait(members, later, broken):
    synchronized = [install(1, 1, members), claim(1, 1, members, quorate=False), Synchronized(1, 1, 1, RingId(1, 4))]
    events = [*synchronized, *later, Measured(10, 1, 1, "queue", 0, 1)]
    limits = Limits(votes=(1, 1, 1), majority_decides=True, quorum_wait_s=2)
    assert bool(found("verdict by votes", events, limits)) is broken


@pytest.mark.parametrize(
    ("fault", "broken"), [((2, 2, 9), False), ((3, 2, 9), True), ((2, 4, 9), True), ((2, 0, 0.5), True)]
)
def test_only_a_fault_of_a_member_during_the_wait_excuses_missing_quorum(fault, broken):
    events = [install(1, 1, (1, 2)), Synchronized(1, 1, 1, RingId(1, 4)), Measured(10, 1, 1, "queue", 0, 1)]
    limits = Limits(votes=(1, 1, 1), majority_decides=True, quorum_wait_s=2, impaired=(fault,))
    assert bool(found("verdict by votes", events, limits)) is broken
