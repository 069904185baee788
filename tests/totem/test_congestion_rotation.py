"""What a node may send at a visit of the token ([CONG-6] to [CONG-8], [CONG-12]), and its repairs ([CONG-11])."""

from itertools import product
from math import inf
from random import Random

from totemd.totem.membership.state import State
from totemd.totem.ordering import gaps, rotation
from totemd.totem.ordering.sending import send_queued
from totemd.totem.ordering.state import Outgoing
from totemd.wire.groups import encode_group_packet
from totemd.wire.packets import Gap, Mcast
from worlds.scripted_ring import (
    ALL,
    BOTH,
    HEADER,
    OTHER_RINGS,
    RING,
    ROUND_TRIP_S,
    TICK_S,
    ScriptedNode,
    mcast,
    subsets,
)

KB = 1000 - HEADER
"""The payload of a message of 1000 bytes."""


def receive_kilobytes(node, count):
    first = node.core.ordering.high + 1
    node.receive(*[mcast(seq, payload=bytes(KB)) for seq in range(first, first + count)])


def test_the_room_is_the_window_less_the_last_rotation_which_may_have_opened_or_closed_it():
    random = Random(0)
    for _ in range(250):
        own, received, missing, resent = map(random.choice, [(0, 1, 5), (1, 4, 8), (0, 0, 1, 3), (0, 0, 2, 3)])
        backlog, laggard, requests = map(random.choice, [(0, 0, 1), (0, 0, 1), ((), (), ((RING, 1),))])
        node = ScriptedNode(me=2, capable=False)
        traffic = node.core.traffic
        receive_kilobytes(node, 3)
        node.send(own, KB)
        node.visit(aru=0, fcc=3)
        traffic.window.size_bytes = traffic.shared.size_bytes = 14_000
        receive_kilobytes(node, received)
        node.wait(0.001)
        new = own + received + missing
        token = node.token(
            seq=3 + new, aru=2 if laggard else random.randint(3, 4), backlog=own + backlog, rtr_list=requests
        )
        rotation.token_arrived(node.core, node.core.ordering.window, token, token.seq, new + resent)

        carried = 1000 * (new + resent)
        shared = 14_000 if missing or laggard else min(max(14_000, 2 * carried), 28_000)
        window = shared if own else 14_000
        if resent >= 3:
            shared = max(12_000, shared // 2)
            window = max(12_000, window // 2)
        assert (traffic.shared.size_bytes, traffic.window.size_bytes) == (shared, window)
        assert traffic.room_bytes == min(window, shared - carried + (0 if backlog or requests else 1000 * own))
        assert traffic.credit_bytes == shared // 3
        assert round(traffic.lap.seconds, 6) == (0.001 if carried <= 1500 else 0)


def test_only_more_than_half_a_packet_tests_the_own_uplink():
    for size in (749, 750, 751):
        node = ScriptedNode(me=2, capable=False)
        node.send(1, size - HEADER)
        node.visit()
        receive_kilobytes(node, 12)
        node.visit(fcc=13)
        assert node.core.traffic.window.size_bytes == (24_000 if size > 750 else 12_000)


def test_after_a_rest_only_what_was_sent_with_the_token_counts():
    for received, fcc, capable in product((1, 2, 9), (0, 1, 4, 9), BOTH):
        node = ScriptedNode(me=2, capable=capable)
        receive_kilobytes(node, received)
        node.visit(fcc=fcc)
        shows_baseline = capable and received == 1
        assert node.core.traffic.lap.seconds == (1.5 * ROUND_TRIP_S if shows_baseline else 0)
        assert 12_000 - node.core.traffic.room_bytes == (1000 if shows_baseline else min(1000 * received, 1500 * fcc))


def test_after_a_rest_up_to_one_packet_shows_the_baseline():
    for size in (1499, 1500, 1501):
        node = ScriptedNode(me=2)
        node.receive(mcast(1, payload=bytes(size - HEADER)))
        node.visit(fcc=1)
        assert node.core.traffic.lap.seconds == (1.5 * ROUND_TRIP_S if size <= 1500 else 0)


def test_a_rotation_is_timed_only_if_the_token_cannot_rest_in_it():
    for rests_after, timed in [(1, 1), (2, 1), (3, 2), (4, 3), (5, 4), (30, 4)]:
        node = ScriptedNode(me=2, seqno_unchanged_const_rotations=rests_after)
        node.receive(mcast(1))
        for visit in range(6):
            node.visit()
            assert node.core.traffic.lap_begun_at == (node.now if visit < timed else inf)


def test_bulk_waits_for_half_a_window_for_two_visits_per_member_and_a_shorter_queue_spends_its_credit():
    for nodes, others, queued in product((3, 5), (0, 6, 7, 10, 12, 15), (1, 3, 4, 5, 12, 13)):
        node = ScriptedNode(nodes, me=2, capable=False)
        traffic = node.core.traffic
        credit = max(3, 12 // nodes)
        room = 12 - others
        node.send(queued, KB)
        if room >= min(6, queued):
            expected = [min(room, queued)]
        elif queued <= credit:
            expected = [queued]
        elif queued <= 12:
            expected = [credit]
        else:
            expected = [0] * 2 * nodes + [min(6, queued)]
        for count in expected:
            traffic.lap_begun_at = inf
            receive_kilobytes(node, others)
            node.visit(fcc=others)
            assert len(node.take(Mcast)) == count
        assert traffic.passed_turns == 0
        has_spent = room < queued <= credit or (room < min(6, queued) and queued <= 12)
        assert traffic.credit_bytes == 1000 * (credit - expected[0] if has_spent else credit)


def test_credit_is_spent_from_one_packet_on_and_within_the_own_window():
    for credit, window, sent in [(1499, 12_000, 0), (1500, 12_000, 1), (3000, 12_000, 3), (3000, 2000, 2)]:
        node = ScriptedNode(me=2)
        traffic = node.core.traffic
        node.send(8, KB)
        traffic.window.size_bytes, traffic.credit_bytes, traffic.room_bytes = window, credit, -1
        send_queued(node.core, node.core.ordering.window, 0, 44, operational=True)
        assert len(node.take(Mcast)) == sent


def test_a_large_packet_is_cut_to_the_credit():
    node = ScriptedNode(me=2, netmtu_bytes=64_000)
    traffic = node.core.traffic
    node.core.ordering.queue.append(Outgoing(encode_group_packet(0, 0, [bytes(20_000)]), False, False, True))
    traffic.window.size_bytes = traffic.shared.size_bytes = 200_000
    traffic.credit_bytes, traffic.room_bytes = 3000, 0
    send_queued(node.core, node.core.ordering.window, 0, 44, operational=True)
    assert 1500 < traffic.own_bytes <= 3000


def test_each_sender_beyond_the_eighth_may_slow_a_rotation_by_4_ms_up_to_an_eighth_of_the_failure_timeout():
    # The baseline is still unknown, so only the turns and the queueing delay count.
    cases = [(1, 1, 0.06), (8, 1, 0.06), (13, 1, 0.08), (30, 1, 0.176), (30, 0.5, 0.125), (13, 0, 0.08)]
    for senders, silence_s, allowed_s in cases:
        for lap_s in (allowed_s - 0.002, allowed_s + 0.002):
            node = ScriptedNode(32, me=32, capable=False, silence_s=silence_s)
            receive_kilobytes(node, 2)
            node.visit(fcc=2)
            node.core.traffic.shared.size_bytes = 20_000
            node.receive(*[mcast(3 + index, 1 + index % senders, payload=bytes(KB)) for index in range(30)])
            node.wait(lap_s)
            node.visit(fcc=30)
            assert (node.core.traffic.shared.size_bytes > 20_000) == (lap_s < allowed_s)


def test_the_senders_of_an_earlier_rotation_do_not_excuse_a_slow_one():
    node = ScriptedNode(32, me=32, capable=False, silence_s=1)
    node.receive(*[mcast(sender, sender, payload=bytes(KB)) for sender in range(1, 31)])
    node.visit(fcc=30, aru=0, aru_addr=1)
    node.core.traffic.shared.size_bytes = 20_000
    receive_kilobytes(node, 30)
    node.wait(0.07)
    node.visit(fcc=30)
    assert node.core.traffic.shared.size_bytes == 20_000


def test_each_visit_earns_a_share_of_the_window_as_credit():
    node = ScriptedNode(11, me=2)
    assert node.core.traffic.credit_bytes == 3000
    node.core.traffic.credit_bytes = 0
    for credit in (1090, 2180, 3000):
        node.visit()
        assert node.core.traffic.credit_bytes == credit


def test_only_the_first_packet_of_a_visit_exceeds_the_room_and_a_repair_needs_none():
    for room, take in product((-5, 0, 1, 199, 200, 301), (rotation.take_room, rotation.take_room_for_repair)):
        core = ScriptedNode().core
        core.traffic.room_bytes = room
        least = room > 0 or take is rotation.take_room_for_repair
        assert sum(take(core, 100) for _ in range(5)) == max(least, room // 100)


def test_a_repair_whose_copies_exceed_the_window_goes_only_to_the_laggard():
    for copies, size, laggard in product((1, 2, 9), (1400, 1500, 1501, 6000, 6001, 13_000), range(5)):
        node = ScriptedNode(me=2)
        node.core.traffic.copies = copies
        rotation.retransmit(node.core, mcast(1, payload=bytes(size - HEADER)).raw, laggard)
        is_too_large = size > {1: inf, 2: 6000, 9: 1500}[copies]
        assert [sent.target for sent in node.sent] == [laggard if is_too_large and laggard in (1, 3) else ALL]


# Gap requests


def requested(node):
    return [(target, seq) for _, target, gap in node.take(Gap) for seq in range(gap.first, gap.first + gap.count)]


def test_the_first_44_missing_messages_are_requested_once_from_who_has_them():
    for sequencer, sender, missing, capable in product((0, 1), (1, 2, 3, 9), (0, 1, 2, 44, 45), BOTH):
        node = ScriptedNode(me=2, sequencer=sequencer, capable=capable)
        node.receive(mcast(1), mcast(2 + missing, sender), mcast(3 + missing, sender))
        target = sequencer or sender
        count = min(missing, 44) if capable and target in node.peers else 0
        assert requested(node) == [(target, seq) for seq in range(2, 2 + count)]
        assert sorted(node.core.traffic.requested_at) == list(range(2, 2 + count))
        assert node.core.stats.retransmits_requested == count


def test_a_repeated_request_names_exactly_the_oldest_missing_messages():
    for arrived in subsets([3, 4, 6, 9, 45, 50]):
        node = ScriptedNode(me=2, sequencer=3)
        node.receive(*map(mcast, [*arrived, 10]))
        node.sent.clear()
        missing = [seq for seq in range(2, min(46, node.core.ordering.high)) if seq not in (*arrived, 10)]
        assert gaps.ask_again(node.core) == missing[-1]
        assert len(node.sent) == sum(seq - 1 not in missing for seq in missing)
        assert requested(node) == [(3, seq) for seq in missing]


def test_requests_are_doubtful_while_over_a_quarter_of_the_last_44_messages_arrive_before_any_answer_could():
    random = Random(0)
    node = ScriptedNode(me=2)
    late = []
    for seq in range(1, 600, 2):
        node.receive(mcast(seq + 1))
        assert [gap.is_doubtful for gap in node.packets(Gap)] == [4 * sum(late) > len(late)]
        hops = random.choice((0, 0.875, 1, 1, 1, 2, 2, 2))
        node.wait(hops * ROUND_TRIP_S / 2)
        node.receive(mcast(seq))
        late = [*late[-43:], hops < 1]


def test_the_slowest_messages_of_a_reordered_burst_do_not_look_like_loss_but_a_lost_burst_does():
    node = ScriptedNode(me=2)
    for early, is_doubtful in [(30, True), (15, True), (0, False)]:
        first = node.core.ordering.high + 1
        burst = [mcast(seq) for seq in range(first, first + 44)]
        node.receive(mcast(first + 44), *burst[:early])
        node.wait(ROUND_TRIP_S)
        node.receive(*burst[early:], mcast(first + 46), mcast(first + 45))
        assert node.packets(Gap)[-1].is_doubtful == is_doubtful


def test_the_token_takes_a_request_at_the_first_visit_only_while_missing_messages_tend_to_be_lost():
    node = ScriptedNode(me=2, capable=False, miss_count_const_visits=1)
    late = []
    for seq, is_late in enumerate([False] * 3 + [True] * 20 + [False] * 50, start=1):
        node.core.sequencing.round_trip.lap_s = 1.5 * ROUND_TRIP_S
        reorders = 4 * sum(late) > len(late)
        assert node.visit(seq=seq).rtr_list == (() if reorders else ((RING, seq),))
        if not is_late:
            node.wait(1.5 * ROUND_TRIP_S)
            assert node.visit(seq=seq).rtr_list == ((RING, seq),)
        node.receive(mcast(seq))
        late = [*late[-43:], is_late]
    assert not reorders
    assert not node.core.traffic.requested_at


def test_the_gaps_of_a_recovery_are_not_taken_for_those_of_the_next_ring():
    core = ScriptedNode(me=2).core
    core.membership.state = State.RECOVERY
    assert not gaps.may_be_overtaken(core, core.ordering.recovery_window, 5)
    assert not core.traffic.requested_at


def test_a_round_answers_with_one_window_and_repeats_nothing_but_serves_every_member():
    random = Random(0)
    node = ScriptedNode(4, me=2)
    receive_kilobytes(node, 20)
    sent_at = {}
    ends_at = 0
    for _ in range(300):
        node.wait(random.choice((0, 0, 0.25, 0.5, 1)) * ROUND_TRIP_S)
        gap = Gap(random.choice(node.peers), RING, random.randint(1, 21), random.randint(0, 15), True)
        node.receive(gap)
        if node.now >= ends_at:
            ends_at = node.now + ROUND_TRIP_S
            answers = []
        held = range(gap.first, min(21, gap.first + gap.count))
        wanted = [seq for seq in held if node.now >= sent_at.get((gap.sender, seq), 0) + ROUND_TRIP_S]
        expected = [(gap.sender, seq) for seq in wanted[: max(gap.sender not in answers, 12 - len(answers))]]
        assert [(sent.target, sent.packet.seq) for sent in node.take(Mcast)] == expected
        assert node.core.stats.mcast_retx == len(expected)
        node.core.stats.mcast_retx = 0
        answers += [gap.sender] * len(expected)
        sent_at |= dict.fromkeys(expected, node.now)
    node.wait(1)
    node.receive(*[Gap(1, ring, 1, 1) for ring in OTHER_RINGS])
    assert not node.sent


def test_without_multicast_a_round_answers_each_member_with_one_window():
    node = ScriptedNode(4, me=2)
    receive_kilobytes(node, 20)
    node.core.traffic.copies = 3
    for _ in range(2):
        for peer in node.peers:
            node.receive(Gap(peer, RING, 1, 10, True), Gap(peer, RING, 11, 10, True))
            assert [sent.target for sent in node.take(Mcast)] == [peer] * 12
        node.wait(ROUND_TRIP_S)


def test_an_answer_may_wait_in_the_known_queue_before_it_is_repeated():
    node = ScriptedNode(me=2)
    receive_kilobytes(node, 1)
    node.core.traffic.window.note_round(node.now - 1 / 32, node.now, 5000, 0.0, may_grow=False)
    for wait_s, answers in [(0, 1), (1 / 32 + ROUND_TRIP_S - TICK_S, 0), (TICK_S, 1)]:
        node.wait(wait_s)
        node.receive(Gap(1, RING, 1, 1))
        assert len(node.take(Mcast)) == answers


def test_one_members_large_loss_in_one_round_closes_the_window_and_is_told_to_the_other_senders():
    for second, is_later, is_doubtful, sequencer in product((1, 3), BOTH, BOTH, (0, 1)):
        node = ScriptedNode(me=2, sequencer=sequencer)
        receive_kilobytes(node, 9)
        node.core.traffic.window.size_bytes = 80_000
        node.receive(Gap(1, RING, 2, 2, is_doubtful))
        node.wait(is_later * ROUND_TRIP_S)
        node.receive(Gap(second, RING, 4, 2, is_doubtful), Gap(second, RING, 4, 2, is_doubtful))
        overflows = second == 1 and not is_later and not is_doubtful
        assert node.core.traffic.window.size_bytes == (40_000 if overflows else 80_000)
        fcc = node.visit().fcc
        assert fcc == (2 if overflows and not sequencer else 0)
        assert node.visit(fcc=fcc).fcc == 0
