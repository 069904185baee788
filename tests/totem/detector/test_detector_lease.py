"""The lease's bookkeeping: a holder never counts a grant for longer than its grantor keeps it."""

from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.totem.detector import grants
from totemd.totem.detector.lease import DRIFT, Lease
from worlds.detector_world import formed

MEMBERS = (1, 2, 3)
RING_SEQ = 8
LENGTH_S = 1.5
DELAYS = st.floats(0, 0.01) | st.floats(0, 3)


def installed(me, withheld=()):
    lease = Lease(me)
    lease.token_begins(MEMBERS, RING_SEQ, LENGTH_S)
    lease.install(MEMBERS, RING_SEQ, (), withheld)
    return lease


@given(DELAYS, DELAYS, st.floats(1 - DRIFT, 1 + DRIFT), st.floats(-100, 100))
def test_a_heartbeat_grant_ends_for_the_holder_first(asked_at, delay_s, holder_rate, holder_offset):
    holder, grantor = installed(1), installed(2)
    arrived_at = asked_at + delay_s
    assert grantor.grant(1, arrived_at + LENGTH_S, arrived_at)
    holder.receive_grant(2, RING_SEQ, asked_at * holder_rate + holder_offset, LENGTH_S)
    assert holder.granted(asked_at * holder_rate + holder_offset) == {1, 2}
    assert holder.granted(grantor.promised_until(1) * holder_rate + holder_offset + 1e-9) == {1}


def test_a_shorter_length_applies_only_to_later_visits_of_the_token():
    lease = installed(1)
    lease.count_for(0.5)
    lease.token_arrived(10.0, 0.0)
    lease.promise_for(0.5)
    assert lease.promised_until(2) == 10.0 + LENGTH_S


@given(st.lists(st.tuples(DELAYS, DELAYS), min_size=1, max_size=15))
def test_a_token_grant_ends_for_the_holder_first(hops):
    leases = {nodeid: installed(nodeid) for nodeid in MEMBERS}
    now = rested_s = 0.0
    for hop, (delay_s, rest_s) in enumerate(hops):
        nodeid = MEMBERS[hop % len(MEMBERS)]
        now += delay_s
        leases[nodeid].token_arrived(now, 0.0 if nodeid == MEMBERS[0] else rested_s)
        if nodeid == MEMBERS[0]:
            rested_s, now = rest_s, now + rest_s
            leases[nodeid].token_released(now)
        for holder, lease in leases.items():
            lease.check()
            assert all(until <= leases[grantor].promised_until(holder) for grantor, until in lease.held_until().items())
    assert (leases[1].held_until()[2] > -inf) == (len(hops) > len(MEMBERS))


@given(st.floats(0, 10), st.floats(0, 10))
def test_no_vote_is_given_while_a_node_outside_the_ring_holds_a_promise(until, now):
    lease = Lease(1)
    lease.restarted(MEMBERS, until, RING_SEQ)
    lease.install((1, 2), RING_SEQ + 4, (), withheld=[1])
    assert lease.grant(2, now + LENGTH_S, now) == (1 in lease.granted(now)) == (now >= until)
    assert not lease.grant(3, now + LENGTH_S, now)


@given(st.integers(0, 2 * RING_SEQ))
def test_a_release_from_an_older_ring_is_ignored(ring_seq):
    lease = installed(1)
    lease.grant(3, 5.0, 0.0)
    assert lease.release(3, ring_seq) == (ring_seq >= RING_SEQ)
    assert lease.owes((1, 2)) == (-inf if ring_seq >= RING_SEQ else 5.0)


@given(st.integers(0, 2 * RING_SEQ))
def test_a_withheld_vote_counts_only_after_a_grant_in_this_ring(ring_seq):
    lease = installed(1, withheld=[2])
    lease.token_arrived(0.0, 0.0)
    lease.token_arrived(0.1, 0.0)
    assert lease.granted(0.1) == {1, 3}
    lease.receive_grant(2, ring_seq, 0.1, LENGTH_S)
    assert (2 in lease.granted(0.1)) == (ring_seq >= RING_SEQ)


def test_nothing_counts_after_a_forfeit_until_the_next_ring():
    lease = installed(1)
    lease.forfeit()
    lease.receive_grant(2, RING_SEQ, 0.0, LENGTH_S)
    assert lease.granted(0.1) == set()
    lease.install(MEMBERS, RING_SEQ + 4, MEMBERS, ())
    assert lease.granted(0.1) == {1, 2}


@given(st.booleans(), st.booleans())
def test_an_older_grant_counts_only_if_its_grantor_has_stayed(renounced, stayed):
    lease = installed(1)
    lease.receive_grant(2, RING_SEQ, 0.0, LENGTH_S)
    if renounced:
        lease.renounce(2)
    lease.install(MEMBERS, RING_SEQ + 4, MEMBERS if stayed else (1,), ())
    for _ in ("held from before", "delayed in the network"):
        assert (2 in lease.granted(0.1)) == (stayed and not renounced)
        lease.receive_grant(2, RING_SEQ, 0.0, LENGTH_S)


@given(DELAYS, DELAYS, st.booleans())
def test_a_shortened_grant_ends_for_the_holder_first(waited_s, length_s, grant_is_late):
    holder, grantor = installed(1), installed(2)
    grantor.grant(1, 60.0, 0.0)
    if not grant_is_late:
        holder.receive_grant(2, RING_SEQ, 0.0, 60.0)
    now = 0.1 + waited_s
    holder.truncate(now, length_s)
    grantor.shorten(1, RING_SEQ, now + length_s)
    if grant_is_late:
        holder.receive_grant(2, RING_SEQ, 0.0, 60.0)
    assert 0 < holder.held_until()[2] <= grantor.promised_until(1) == now + length_s


@given(st.integers(0, 2 * RING_SEQ), st.floats(0, 120))
def test_shortening_neither_extends_a_promise_nor_affects_one_of_a_newer_ring(ring_seq, until):
    lease = installed(2)
    lease.grant(1, 60.0, 0.0)
    lease.shorten(1, ring_seq, until)
    assert lease.promised_until(1) == (min(until, 60.0) if ring_seq >= RING_SEQ else 60.0)


def test_releasing_the_outsiders_keeps_the_promises_to_members():
    lease = Lease(1)
    lease.restarted(MEMBERS, 60.0, RING_SEQ)
    lease.install((1, 2), RING_SEQ + 4, (), withheld=[1])
    assert lease.granted(1.0) == set()
    lease.release_outsiders()
    assert lease.granted(1.0) == {1}
    assert lease.promised_until(2) == 60.0


@pytest.mark.parametrize("asked_at", [4.9, 5.0, 5.1])
def test_a_truncation_shortens_only_the_grants_that_were_asked_for_before_it(asked_at):
    lease = installed(1)
    lease.truncate(5.0, 1.0)
    lease.receive_grant(2, RING_SEQ, asked_at, 60.0)
    assert (2 in lease.granted(7.0)) == (asked_at >= 5.0)


@pytest.fixture
def core():
    return formed(3).lives[1].node.ring.core


@pytest.mark.parametrize("ahead", [-4, 0, 4])
def test_a_leave_from_an_older_ring_does_not_mark_a_member_as_gone(core, ahead):
    grants.release(core, 2, core.detector.ring.seq + ahead, gone=True)
    assert (2 in core.detector.gone) == (ahead >= 0)


@pytest.mark.parametrize("length_s", [10.0, 300.0])
def test_the_stored_bound_and_the_margin_cover_the_longest_grant(core, length_s):
    assert core.detector.lease.grant(2, core.now + length_s, core.now)
    timing = core.detector.timing
    assert grants.needed_bound_s(core) + timing.lease_s - timing.timeout_s == pytest.approx(length_s)


def test_a_pause_waits_until_the_others_have_the_longer_grants_of_this_node(core):
    grants.bound_stored(core, 100.0)
    grants.expect_pause(core, 1, 30.0)
    detector = core.detector
    for intervals in (0.0, 0.9, 1.1):
        for nodeid in (2, 3):
            detector.lease.receive_grant(nodeid, detector.ring.seq, core.now, 60.0)
            detector.link(nodeid, core.now).answered_at = core.now + intervals * detector.timing.interval_s
        assert grants.pause_is_granted(core) == (intervals > 1)
