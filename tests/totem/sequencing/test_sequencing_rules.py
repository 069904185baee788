"""Each rule of the sequencer protocol in a small ring, and the planted faults that these tests must find."""

from dataclasses import replace

import pytest
from watched_ring import HOP_S, WatchedRing

from mutations import TESTED_MUTATIONS, planted
from totemd.ids import RingId
from totemd.totem.membership.state import State
from totemd.totem.ordering import gaps
from totemd.totem.ordering.flow import BURST_PACKETS
from totemd.totem.ordering.traffic import INITIAL_BYTES
from totemd.totem.sequencing.pacing import WINDOW_PACKETS
from totemd.totem.sequencing.sequencer import DOMINANT_SCORE
from totemd.totem.sequencing.state import PENDING_MAX
from totemd.totem.sequencing.submitting import REFUSALS_MAX
from totemd.totem.sequencing.timers import PATIENCE_S
from totemd.wire.packets import GUARANTEE_APPOINTMENT, ORDINARY, Gap, Join, Mcast, OrfToken, decode_packet, encode_mcast
from totemd.wire.sequencing import STAMP_MAX, Progress, Refusal, Submission

REPAIR_S = 20 * HOP_S
"""Far less than the token's rest, or the time after which a timer gives up."""


@pytest.fixture
def ring(make_cluster):
    return WatchedRing(make_cluster)


@pytest.mark.slow
@pytest.mark.parametrize("mutation", TESTED_MUTATIONS, ids=lambda mutation: mutation.name)
def test_a_planted_fault_fails_its_test(mutation, ring):
    (name,) = mutation.finds
    with planted(mutation), pytest.raises(AssertionError):
        globals()[name](ring)


def form_again(ring):
    ring.gather(1)
    assert ring.run(5, ring.cluster.formed)


def appointment(ring, sequencer):
    core, payload = ring.core(1), sequencer.to_bytes(4, "little")
    seq = core.ordering.aru + 1
    return decode_packet(encode_mcast(1, ORDINARY, seq, 0, core.membership.ring, GUARANTEE_APPOINTMENT, payload))


# Terms


def test_one_member_without_the_flag_keeps_the_ring_plain(ring):
    ring.configure(3, direct_token=False)
    form_again(ring)
    ring.run(0.1)
    ring.judge()
    assert not ring.seen((Submission, Progress))
    assert not any(token.target for token in ring.seen(OrfToken))


def test_the_first_term_waits_for_synchronization(ring):
    ring.cluster.members[1].synchronize = False
    form_again(ring)
    assert not ring.run(0.05, lambda: ring.sequencers() != {0})
    ring.cluster.members[1].synchronize = True
    assert ring.run(0.5, lambda: ring.sequencers() == {1})


def test_a_dominant_sender_is_appointed(ring):
    for sender in (2, 3, 1):
        for _ in range(2 * DOMINANT_SCORE):
            ring.send(sender)
            ring.run(3 * HOP_S)
        assert ring.sequencers() == {sender}
    ring.judge()


def test_two_long_queues_take_wide_turns_with_the_token(ring):
    for sender in (2, 3):
        ring.send(sender, WINDOW_PACKETS + 4 * BURST_PACKETS)
    assert ring.run(0.1, lambda: ring.core(2).ordering.trc == ring.core(3).ordering.trc == BURST_PACKETS)
    assert ring.run(1, lambda: ring.all_delivered() and 0 not in ring.sequencers())
    assert ring.run(1, lambda: ring.seen(OrfToken)[-1].fcc == ring.seen(OrfToken)[-1].backlog == 0)
    ring.judge()


def test_any_member_can_object(ring):
    for nodeid in ring.nodes:
        for sequencer in (0, 1):
            ring.configure(nodeid, direct_token=bool(sequencer))
            ring.send(nodeid)
            ring.run(1)
            assert ring.sequencers() == {sequencer}
    assert ring.all_delivered()
    assert not ring.seen(Join)


def test_a_term_without_a_sequencer_ends_the_ring(ring):
    for nodeid, packet in [(nodeid, appointment(ring, nodeid % 3 + 1)) for nodeid in ring.nodes]:
        ring.inject(nodeid, packet)
    ring.heal()


def test_a_second_sequencer_does_not_last(ring):
    ring.inject(3, appointment(ring, 3))
    ring.heal()


def test_an_appointment_during_synchronization_is_revoked(ring):
    for member in ring.cluster.members.values():
        member.synchronize = False
    form_again(ring)
    packet = appointment(ring, 2)
    for nodeid in ring.nodes:
        ring.inject(nodeid, packet)
    ring.heal()


def test_the_token_rests_while_a_sequencer_orders(ring):
    for number in range(30):
        ring.send(number % 3 + 1)
        ring.run(ring.core(1).rest_s / 10)
    assert 2 <= len(ring.seen(OrfToken, 1)) <= 4


def test_nobody_sends_while_the_token_is_overdue(ring):
    ring.cluster.partition((1,), (2, 3))
    ring.run(ring.core(1).rest_s + 2 * PATIENCE_S)
    ring.send(1)
    ring.send(2)
    assert not ring.run(0.1, lambda: ring.seen((Mcast, Submission)))


def test_a_lone_node_needs_no_rotation(make_cluster):
    ring = WatchedRing(make_cluster, 1)
    laps = ring.core(1).stats.laps
    ring.send(1, WINDOW_PACKETS + 1, safe=True)
    ring.run(HOP_S)
    assert ring.all_delivered()
    assert ring.core(1).stats.laps == laps


# Submissions


def test_pending_submissions_are_limited(ring):
    ring.lose(Submission)
    ring.send(2, 2 * PENDING_MAX)
    ring.run(HOP_S)
    assert [each.has_backlog for each in ring.seen(Submission)] == [False] * (PENDING_MAX - 1) + [True]


def test_returned_submissions_take_no_free_space(ring):
    """The groups layer has reserved that space for the packet that it is filling."""
    ring.lose(Submission)
    ring.send(2, PENDING_MAX)
    ring.run(HOP_S)
    port = ring.cluster.members[2].ring
    free = port.send_queue_free
    assert not ring.run(0.5, lambda: port.send_queue_free < free)
    assert ring.all_delivered()


def test_implausible_submissions_are_not_ordered(ring):
    core = ring.core(1)
    valid = Submission(2, core.membership.ring, core.sequencing.term.number, 0, 1, 0, False, False, b"0")
    wrong = {"sender": (1, 77), "ring": [RingId(9, 9)], "term": [valid.term - 1], "index": [2], "stamp": (0, STAMP_MAX)}
    for field, values in wrong.items():
        for value in values:
            ring.inject(1, replace(valid, **{field: value}))
    ring.inject(3, valid)
    assert not ring.run(REPAIR_S, lambda: ring.seen(Mcast))
    for _ in range(2):
        ring.inject(1, valid)
    ring.run(REPAIR_S)
    assert ring.delivered(3) == [0]


def test_an_overtaken_submission_gets_a_new_stamp(ring):
    ring.cluster.extra_delay_s[2, 1] = 2 * HOP_S
    for sender in (2, 3):
        ring.send(sender)
        ring.run(HOP_S / 2)
    assert ring.run(REPAIR_S, ring.all_delivered)
    assert ring.seen(Refusal)


def refuse(ring, nodeid, count):
    """Lose a new submission, and refuse it `count` times as if it had been overtaken."""
    ring.lose(Submission)
    ring.send(nodeid)
    ring.run(HOP_S / 10)
    for _ in range(count):
        last = ring.seen(Submission, nodeid)[-1]
        ring.inject(nodeid, Refusal(1, last.ring, last.term, last.index, last.stamp))


@pytest.mark.parametrize("count", range(1, REFUSALS_MAX + 2))
def test_repeated_refusals_end_the_term(ring, count):
    refuse(ring, 2, count)
    ends = count >= REFUSALS_MAX
    assert ring.run(8 * HOP_S, lambda: ring.sequencers() == {0}) == ends
    # Submissions are still lost, so only the token can have ordered the message.
    assert ring.run(8 * HOP_S, ring.all_delivered) == ends
    assert not ring.core(2).stats.sequencer_timeouts
    ring.judge()
    assert ring.run(1, lambda: 0 not in ring.sequencers())
    assert not ring.seen(Join)


def test_only_refusals_in_a_row_count(ring):
    term = ring.core(2).sequencing.term
    for _ in range(3):
        refuse(ring, 2, REFUSALS_MAX - 1)
        ring.lose()
        assert ring.run(REPAIR_S, ring.all_delivered)
    ring.run(REPAIR_S)
    assert ring.core(2).sequencing.term is term


def test_a_reordered_burst_needs_no_repetition(ring):
    ring.cluster.delays_s = (HOP_S, 2 * HOP_S)
    ring.send(2, PENDING_MAX - 1)
    assert ring.run(8 * HOP_S, ring.all_delivered)


# Acknowledgements and repair


def test_a_safe_message_needs_no_token(ring):
    ring.send(2, safe=True)
    assert ring.run(4.5 * HOP_S, ring.all_delivered)


def test_a_silent_member_closes_the_window(ring):
    # This opens the congestion window.
    ring.send(1, WINDOW_PACKETS, size=1000)
    assert ring.run(0.1, ring.all_delivered)
    ring.lose((Progress, OrfToken), source=3)
    ring.send(1, WINDOW_PACKETS + BURST_PACKETS)
    ring.run(4 * HOP_S)
    assert WINDOW_PACKETS // 2 < len(ring.delivered(1)) - WINDOW_PACKETS <= WINDOW_PACKETS
    ring.lose()
    assert ring.run(REPAIR_S, ring.all_delivered)


@pytest.mark.parametrize("size", [200, 700, 1400])
def test_large_packets_close_the_window_sooner(ring, size):
    ring.lose((Progress, OrfToken), source=3)
    ring.send(1, WINDOW_PACKETS, size=size)
    ring.run(4 * HOP_S)
    assert INITIAL_BYTES - size - 45 < sum(len(message.raw) for message in ring.seen(Mcast)) <= INITIAL_BYTES


def lose_one_message(ring):
    ring.lose(Mcast, target=3)
    ring.send(1)
    ring.run(HOP_S / 10)
    ring.lose()


def test_a_gap_is_filled_in_one_round_trip(ring):
    lose_one_message(ring)
    ring.send(1)
    assert ring.run(3.5 * HOP_S, ring.all_delivered)


def test_gap_answers_are_limited_and_only_for_members(ring):
    request = Gap(3, ring.core(1).membership.ring, ring.core(1).ordering.aru + 1, 255)
    ring.send(1, gaps.PACKETS_MAX + 5)
    ring.run(HOP_S)
    ring.packets.clear()
    for packet in (replace(request, sender=77), replace(request, ring=RingId(9, 9)), request):
        ring.inject(1, packet)
    assert len(ring.seen(Mcast)) == gaps.PACKETS_MAX


def test_a_probe_reveals_the_loss_of_the_last_message(ring):
    # The probes for the appointment must be long ago, and the token's next rotation far away.
    ring.run(0.5)
    assert ring.run(1.0, lambda: not ring.core(1).ordering.parked)
    assert ring.run(1.0, lambda: ring.core(1).ordering.parked)
    lose_one_message(ring)
    assert ring.run(REPAIR_S, ring.all_delivered)


def test_lost_requests_are_repeated(ring):
    for kind in (Submission, Progress, Gap):
        lose_one_message(ring)
        ring.lose(kind, source=3)
        ring.send(3, safe=True)
        ring.run(5 * HOP_S)
        ring.lose()
        assert ring.run(REPAIR_S, ring.all_delivered)


def test_the_token_serves_a_member_that_cannot_reach_the_sequencer(ring):
    ring.lose(object, source=2, target=1)
    ring.send(2)
    assert ring.run(0.5, ring.all_delivered)
    assert not ring.seen(Join)


def test_a_long_outage_of_messages_is_repaired(ring):
    # In the second round, node 3 misses its own appointment.
    for sender, count in ((2, 1), (3, PENDING_MAX)):
        assert ring.run(5, lambda: ring.sequencers() == {1})
        ring.lose(Mcast, target=3)
        ring.send(sender, count)
        ring.run(5 * PATIENCE_S)
        ring.lose()
        assert ring.run(0.5, ring.all_delivered)


# When the ring ends


def test_a_submission_does_not_overtake_a_message_sent_with_the_token(ring):
    ring.configure(2, direct_token=False)
    assert ring.run(1, lambda: ring.sequencers() == {0})
    ring.run(REPAIR_S)
    # Node 3 misses a whole term, sends with the token, and then learns only of the term's beginning.
    ring.lose(Mcast, target=3)
    ring.configure(2, direct_token=True)
    assert ring.run(1, lambda: 1 in ring.sequencers())
    beginning = ring.seen(Mcast)[-1]
    ring.configure(2, direct_token=False)
    ring.send(3)
    assert ring.run(1, lambda: ring.delivered(1))
    ring.cluster.partition((1, 2), (3,))
    ring.inject(3, beginning)
    ring.send(3)
    assert ring.run(10, lambda: ring.cluster.formed(3))
    ring.judge()


def test_an_aborted_recovery_keeps_the_absent_sequencer_out(ring):
    cluster = ring.cluster
    # Only the sequencer knows that it has ordered the second message and not the first.
    cluster.drop = lambda source, target, data: source != 2
    for sender in (3, 2):
        ring.send(sender)
        ring.run(2 * HOP_S)
    # It stalls. Node 2 installs a ring without it and delivers both messages, but node 3 aborts.
    cluster.members[1].alive = False
    cluster.drop = lambda source, target, data: ring.core(2).membership.memb != ring.nodes
    assert ring.run(10, lambda: ring.delivered(2) and ring.core(3).membership.state is State.GATHER)
    assert [ring.delivered(nodeid) for nodeid in ring.nodes] == [[1], [0, 1], []]
    # A change of the nodelist makes node 3 forget that the sequencer has failed.
    for excluded in ([1], []):
        cluster.members[3].ring.exclude(excluded, cluster.now)
    cluster.partition((1, 3), (2,))
    ring.lose()
    cluster.members[1].alive = True
    assert ring.run(10, lambda: cluster.formed(1, 3))
    ring.judge()
