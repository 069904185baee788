"""How long grants last, what is stored about them, and how long a ring waits for them, on a node that stands still."""

from itertools import product
from math import inf
from types import SimpleNamespace as Stub

import pytest

from totemd.totem.detector import grants
from totemd.totem.membership.state import State

NOW = 100.0


def node(needed=3):
    """Return node 1 of 4, with a failure timeout of 3 s and a lease of 7 s. Quorum takes `needed` nodes."""
    voting = Stub(suffice=lambda nodes: len(nodes) >= needed, can_spare=lambda nodes: 4 - len(nodes) >= needed)
    storing = []
    voting.store_bound = storing.append
    detector = Stub(
        timing=Stub(timeout_s=3.0, lease_s=7.0, interval_s=0.25),
        voting=voting,
        lease=Stub(),
        ring=Stub(seq=8),
        guards=True,
        agreement=Stub(promised_s=3.0),
        gone=set(),
        pauses={},
        announced={},
        least_timeout_s=2.0,
        stored_bound_s=23.0,
        shorten_until=-inf,
        measure_until=-inf,
        wake=lambda now: None,
        is_majority=lambda nodes: len(nodes) >= 3,
        paused=lambda now: {nodeid: until - now for nodeid, (until, _) in detector.announced.items()},
    )
    membership = Stub(memb=(1, 2, 3, 4), state=State.RECOVERY, recovery=Stub(timeouts=()))
    return Stub(
        me=1, now=NOW, detector=detector, membership=membership, parameters=Stub(silence_s=2.0), storing=storing
    )


def test_a_grant_covers_the_pause_of_its_holder_or_of_a_needed_giver_up_to_the_stored_bound():
    extensions_s = {90.0: 0.0, 105.0: 5.0, 120.0: 20.0, 250.0: 20.0}
    for me, paused, until, needed in product((1, 4), (1, 2, 3, 4), extensions_s, (3, 4)):
        core = node(needed)
        core.me = me
        core.detector.pauses[paused] = until
        matters = paused == 2 or (paused == me and needed == 4)
        assert grants.length_s(core, 2, NOW) == 7.0 + (extensions_s[until] if matters else 0.0)


def test_the_stored_bound_covers_pauses_outstanding_grants_and_timeouts_on_trial():
    for pauses, owed_until, timeouts, bound_s in [
        ({}, -inf, (), 3.0),
        ({2: 90.0}, 107.0, (1.0,), 3.0),
        ({2: 105.0, 3: 110.0}, 107.0, (), 13.0),
        ({}, 230.0, (), 126.0),
        ({}, 107.0, (5.0, 9.0), 9.0),
    ]:
        core = node()
        core.detector.pauses = pauses
        core.detector.lease.owes = {(): owed_until}.get
        core.membership.recovery.timeouts = timeouts
        assert grants.needed_bound_s(core) == bound_s


@pytest.mark.parametrize(("wanted_s", "promised_s", "bound_s"), [(1.0, 3.0, 3.0), (9.0, 3.0, 9.0), (1.0, 8.0, 8.0)])
def test_the_stored_bound_covers_both_timeouts_of_a_change_but_not_the_commit_tokens(wanted_s, promised_s, bound_s):
    core = node()
    core.membership.state = State.OPERATIONAL
    core.membership.recovery.timeouts = (30.0,)
    core.detector.lease.owes = lambda ring: -inf
    core.detector.timeouts = {1: 2.0, 2: wanted_s}
    core.detector.agreement.promised_s = promised_s
    assert grants.needed_bound_s(core) == bound_s


@pytest.mark.parametrize(("seconds", "storing"), [(19.0, []), (20.0, []), (21.0, [24.0]), (150.0, [153.0])])
def test_a_pause_is_granted_only_once_its_length_is_on_disk(seconds, storing):
    core = node()
    grants.expect_pause(core, 2, seconds)
    assert core.storing == storing
    assert core.detector.pause_granted_at == (inf if storing else NOW)
    core.now = 102.0
    grants.bound_stored(core, 153.0)
    assert core.detector.pause_granted_at == (102.0 if storing else NOW)
    assert core.detector.measure_until == 103.0


def test_only_a_shortened_pause_takes_three_more_heartbeats():
    for seconds, shorten_until, measure_until in [(4.0, 100.75, 101.75), (5.0, -inf, 101.0), (6.0, -inf, 101.0)]:
        core = node()
        grants.expect_pause(core, 2, 5.0)
        grants.expect_pause(core, 2, seconds)
        assert (core.detector.shorten_until, core.detector.measure_until) == (shorten_until, measure_until)


def test_with_two_pauses_the_ring_waits_while_one_holds_it_or_quorum_is_missing():
    pauses = list(product((2, 5), (True, False)))
    for needed, first, second, order in product((2, 3, 4), pauses, pauses, ((2, 3), (3, 2))):
        core = node(needed)
        announced = dict(zip(order, (first, second), strict=True))
        for nodeid, (seconds, hold) in announced.items():
            grants.pause_announced(core, nodeid, seconds, hold=hold)
        for elapsed_s in range(6):
            holds = {nodeid: hold for nodeid, (seconds, hold) in announced.items() if elapsed_s < seconds}
            waits = any(holds.values()) or 4 - len(holds) < needed
            awaited = {nodeid for nodeid, until in core.detector.pauses.items() if NOW + elapsed_s < until}
            assert awaited == (set(holds) if waits else set())


def test_a_pause_begins_when_the_grants_in_both_directions_cover_it():
    for shortening, held, answered in product((-0.125, 0.0, 0.125), repeat=3):
        core = node()
        detector = core.detector
        detector.pauses[1] = 110.0
        detector.pause_granted_at = 99.0
        detector.shorten_until = NOW + shortening
        detector.lease.held_until = {2: inf, 3: 110.0 + held}.copy
        detector.link = {2: Stub(answered_at=99.25 + answered), 3: Stub(answered_at=NOW)}.get
        assert grants.pause_is_granted(core) == (shortening <= 0 and held >= 0 and answered > 0)


def test_only_a_members_leave_from_this_ring_or_a_later_one_is_passed_on():
    for holder, ring_seq, released, gone in product((2, 5), (4, 8, 12), (True, False), (True, False)):
        core = node()
        core.detector.lease.release = lambda *_, released=released: released
        grants.release(core, holder, ring_seq)
        assert not core.detector.gone
        grants.release(core, holder, ring_seq, gone=gone)
        assert bool(core.detector.gone) == (released and gone and holder == 2 and ring_seq != 4)


def test_a_new_ring_waits_only_if_that_saves_its_quorum():
    for candidates, needed, vote_by, owed_until, until in [
        ((1, 2, 3), 3, -inf, 104.0, 104.0),
        ((1, 2, 3), 3, NOW, NOW, -inf),
        ((1, 2, 3), 3, 99.0, 99.0, -inf),
        ((1, 2), 3, -inf, 104.0, -inf),  # an even split
        ((1, 2), 2, -inf, 104.0, 104.0),  # that this side wins
        ((1, 2), 3, 102.0, 104.0, 102.0),  # or may win with the witness
        ((1, 5), 2, -inf, 104.0, -inf),
        ((1, 5, 6), 3, -inf, 104.0, 104.0),
    ]:
        core = node(needed)
        core.detector.voting.seek_vote = {candidates: vote_by}.get
        core.detector.lease.owes = {candidates: owed_until}.get
        core.detector.voting.claims_quorum = lambda: True
        assert grants.waits_until(core, candidates) == until
        core.detector.voting.claims_quorum = lambda: False
        assert grants.waits_until(core, candidates) == -inf
