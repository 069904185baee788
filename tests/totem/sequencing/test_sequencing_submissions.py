"""Both ends of a submission, with packets that are lost, repeated and overtaken ([SEQ-8] to [SEQ-11], [CONG-10])."""

from dataclasses import replace
from itertools import permutations, product
from random import Random

import pytest

from totemd.wire.groups import encode_group_packet
from totemd.wire.packets import GUARANTEE_SAFE, Gap, HoldCancel, Mcast, clock_of
from totemd.wire.sequencing import Progress, Refusal, Submission
from worlds.scripted_ring import (
    BOTH,
    OTHER_RINGS,
    RING,
    ROUND_TRIP_S,
    TICK_S,
    ScriptedNode,
    appointment,
    mcast,
    submission,
)

US = 512
"""A microsecond in a stamp."""


def ordered(node):
    return [int(message.payload) for message in node.packets(Mcast)]


# The sequencer


def test_any_arrivals_are_ordered_by_index_and_rising_stamp_and_the_rest_is_answered():
    random = Random(0)
    for _ in range(80):
        node = ScriptedNode(me=2, sequencer=2)
        # All stamps lie within a microsecond, so the sequencer never begins to collect.
        stamps = {sender: sorted(random.sample(range(1, 25), 4)) for sender in node.peers}
        expected = dict.fromkeys(node.peers, 0)
        early = set()
        last = 0
        for _ in range(12):
            sender = random.choice(node.peers)
            index = random.randrange(4)
            node.receive(submission(sender, index, stamps[sender][index]))
            is_repetition = index < expected[sender]
            early.add((sender, index))
            accepted = []
            while index == expected[sender] and (sender, index) in early and stamps[sender][index] > last:
                last = stamps[sender][index]
                accepted.append(last)
                index = expected[sender] = index + 1
            assert ordered(node) == accepted
            if accepted:
                answers = []
            elif is_repetition:
                answers = [(sender, Progress(2, RING, node.core.ordering.aru, 1, False))]
            else:
                answers = [(sender, Refusal(2, RING, 1, expected[sender], last))]
            assert [(sent.target, sent.packet) for sent in node.take(object)] == answers


def test_a_batch_is_sorted_and_its_duplicates_are_dropped():
    batch = [submission(2, 0, 10), submission(3, 0, 20, safe=True), submission(2, 1, 30), submission(2, 0, 10)]
    for arrivals in [*permutations(batch), *permutations(batch[:2])]:
        node = ScriptedNode(sequencer=1)
        node.wait(0.25)
        node.receive(*arrivals)
        messages = [(int(m.payload), m.guarantee == GUARANTEE_SAFE, clock_of(m.raw)) for m in node.packets(Mcast)]
        assert messages == [(stamp, stamp == 20, 250_000) for stamp in (10, 20, 30)[: len(arrivals)]]
        assert not node.sent


def test_a_submission_for_another_term_shows_who_has_missed_an_appointment():
    for sequencer, term in product((1, 2, 3), range(5)):
        node = ScriptedNode(me=2)
        node.receive(appointment(1, sequencer), *[mcast(2)] * (sequencer != 2))
        high = node.core.ordering.high
        node.sent.clear()
        node.receive(*[submission(3, 0, 10, term=term, ring=ring) for ring in (*OTHER_RINGS, RING)])
        if term > high:
            assert node.core.ordering.high == term
            expected = [Gap] * (sequencer != 2)
        else:
            expected = [Mcast if (sequencer, term) == (2, 1) else Progress]
        assert list(map(type, node.packets(object))) == expected


def test_the_sequencer_keeps_only_what_members_can_have_pending():
    node = ScriptedNode(sequencer=1)
    node.receive(submission(2, 0, 1))
    node.receive(*[submission(2, index, 1 + index) for index in range(2, 50)])
    node.receive(submission(2, 1, 2))
    assert ordered(node) == list(range(1, 46))
    node = ScriptedNode(4, sequencer=1)
    node.send()
    # While the confirmation is late, the sequencer orders nothing.
    node.wait(2 * ROUND_TRIP_S)
    for first in (0, 100):
        node.receive(*[submission(2, index, 1 + index) for index in range(first, first + 100)])
    assert len(node.core.sequencing.term.arrived) == 4 * 44
    node = ScriptedNode(4, sequencer=1, limits_window=True, window_size_packets=1)
    for first in (0, 100):
        node.receive(*[submission(2, index, 1 + index) for index in range(first, first + 100)])
    term = node.core.sequencing.term
    assert (len(term.accepted), len(term.arrived)) == (99, 4 * 44 - 99)
    for ahead_us in (-1, 0, 1):
        node = ScriptedNode(sequencer=1)
        node.wait(2)
        node.receive(submission(2, 0, (12_000_000 + ahead_us) * US))
        assert len(ordered(node)) == (ahead_us <= 0)


def test_after_a_refusal_submissions_wait_as_long_as_would_have_prevented_it():
    for older_us, later_us in product((1, 300, 2000), (0, 200, 800)):
        node = ScriptedNode(sequencer=1)
        node.receive(submission(2, 0, 5000 * US))
        node.wait(later_us / 1e6)
        node.receive(submission(3, 0, (5000 - older_us) * US))
        node.wait(0.5)
        node.sent.clear()
        late_s = (older_us + later_us) / 1e6
        node.receive(submission(2, 1, 7000 * US))
        if not 20e-6 <= late_s < ROUND_TRIP_S / 4:
            assert ordered(node) == [7000 * US]
            continue
        node.wait(late_s - TICK_S)
        node.receive(submission(3, 0, 6000 * US), submission(3, 1, 8000 * US))
        assert not ordered(node)
        node.wait(2 * TICK_S)
        assert ordered(node) == [6000 * US, 7000 * US]
        decay = (1.5 + later_us / 1e6 + late_s + 1 / 512) * (1 + 1 / 512)
        assert node.core.sequencing.term.collect_s == pytest.approx(late_s / decay)
        node.wait(late_s)
        assert ordered(node) == [8000 * US]


def test_the_wait_grows_to_half_a_hop_at_most():
    node = ScriptedNode(sequencer=1)
    node.receive(submission(2, 0, 5000 * US))
    for _ in range(2):
        node.receive(submission(3, 0, 4300 * US))
    node.wait(0.01)
    assert node.core.sequencing.term.collect_s == ROUND_TRIP_S / 4


# A member


def member(count=0, size=1, nodes=3):
    """Return node 2 under sequencer 3, and what it has submitted."""
    node = ScriptedNode(nodes, me=2, sequencer=3)
    node.send(count, size)
    return node, node.packets(Submission)


def order(node, submitted):
    clock_us = node.core.sequencing.term.clock.microseconds(node.now)
    node.receive(mcast(node.core.ordering.aru + 1, 2, number=submitted.this_seqno, clock_us=clock_us))


def test_a_submission_has_the_sequencers_time():
    for me in (1, 2, 4):
        node = ScriptedNode(4, me, sequencer=3)
        node.receive(mcast(2, 3, clock_us=250_000))
        node.send(2)
        node.receive(mcast(3, 3, clock_us=250_000), mcast(4, me, number=7, clock_us=250_000))
        node.receive(mcast(5, me, clock_us=250_000))
        # A message beyond a gap may have another term's clock.
        node.receive(mcast(7, 3, clock_us=900_000))
        node.wait(1 / 1024)
        node.send(safe=True)
        assert node.packets(Submission) == [
            submission(me, index, time_us * US + me - 1, payload=b"\0", safe=index == 2)
            for index, time_us in enumerate((250_000, 250_001, 250_976))
        ]
        assert (node.core.stats.token_ask_tx, node.core.stats.mcast_tx) == (3, 1)


def test_pending_submissions_fill_a_window_which_quick_answers_open():
    for size, count in [(849, 11), (850, 10), (1000, 9)]:
        node, submitted = member(18, size)
        assert len(submitted) == count
        order(node, submitted[0])
        assert len(node.take(Submission)) == 1
        for pending in submitted[1:]:
            order(node, pending)
        assert node.core.traffic.submissions.size_bytes == 2 * count * (size + 150)


def test_the_baseline_of_submissions_begins_again_after_a_second_of_silence():
    for silence_s, baseline_s in [(0.5, 0.003), (1, 0.003), (1.01, 0.006)]:
        node, _ = member()
        for answer_s in (0.002, 0.006):
            node.send()
            node.wait(answer_s)
            order(node, node.packets(Submission)[0])
            node.wait(silence_s)
        assert node.core.sequencing.submission_baseline.seconds == pytest.approx(baseline_s)


def test_a_long_queue_submits_only_a_short_notice():
    for extra in (-1, 0, 1):
        node, _ = member()
        overhead = 45 + len(encode_group_packet(0, 0, [b""]))
        for size in (10_000, 10_000 + extra):
            node.ring.submit(encode_group_packet(0, 0, [bytes(size - overhead)]), False)
        node.wait(0)
        submitted = [(len(packet.payload), packet.has_backlog) for packet in node.packets(Submission)]
        assert submitted[:2] == ([(256, True)] if extra > 0 else [(1335, False)] * 2)


def test_a_term_that_ends_returns_the_unordered_submissions_in_order():
    for done, following in product(range(4), (1, 2, 3)):
        node, _ = member()
        for size in (1, 2, 3):
            node.send(1, size)
        for pending in node.packets(Submission)[:done]:
            order(node, pending)
        node.receive(appointment(2 + done, following))
        again = node.packets(Mcast if following == 2 else Submission)
        assert [len(packet.payload) for packet in again] == [1, 2, 3][done:]


def test_stamps_change_only_if_no_copy_can_still_be_accepted():
    for index, ahead, age in product(range(7), (-1, 0, 1, 9000), (0.375, 0.5, 1)):
        node, submitted = member(6, 850)
        order(node, submitted[0])
        node.wait(age * ROUND_TRIP_S)
        refusal = Refusal(3, RING, 1, index, submitted[index % 6].stamp + ahead)
        node.receive(replace(refusal, term=0), replace(refusal, term=2), replace(refusal, sender=1))
        assert not node.sent
        node.receive(refusal)
        again = node.packets(Submission)
        if index in (0, 6):
            assert not again
        elif ahead < 0:
            assert again == (submitted[index : index + 3] if age >= 0.5 else [])
        else:
            assert [replace(new, stamp=0) for new in again] == [replace(old, stamp=0) for old in submitted[index:]]
            assert again[0].stamp > max(refusal.stamp, submitted[-1].stamp)
            assert node.core.stats.submissions_refused == 1


def test_a_second_refusal_repeats_only_after_a_queue_could_have_emptied():
    node, _ = member(1)
    for wait_s, copies in [(0.002, 1), (0.0199, 0), (0.0002, 1)]:
        node.now += wait_s
        node.ring.receive(Refusal(3, RING, 1, 0, 0), node.now)
        assert len(node.take(Submission)) == copies


def test_from_the_second_refusal_a_member_leads_by_its_lateness_and_at_the_fifth_it_objects():
    for late_us in (100, 700, 5000):
        node, (last,) = member(1)
        term = node.core.sequencing.term
        lead_us = 0
        for refusals in range(1, 7):
            node.wait(ROUND_TRIP_S / 2)
            clock_us = term.clock.microseconds(node.now)
            accepted_us = last.stamp // US + late_us
            node.receive(Refusal(3, RING, 1, 0, accepted_us * US + 1))
            (last,) = node.packets(Submission)
            if refusals > 1:
                lead_us = int(min(lead_us + late_us, 1953) / (1 + max(0, clock_us - accepted_us) / 500_000))
            assert last.stamp // US == max(clock_us + lead_us, accepted_us + 1)
            assert len(node.take(HoldCancel)) == (refusals >= 5)
        order(node, last)
        assert (term.lead_us, term.refusals) == (lead_us - lead_us // 32, 0)
        node.wait(0.5)
        node.send()
        assert term.lead_us == pytest.approx(lead_us * 31 / 64, rel=0.03)


def test_unanswered_submissions_are_repeated_ever_more_slowly_and_hold_back_new_ones():
    for count, size in [(1, 1), (2, 600), (2, 601), (4, 1)]:
        node, _ = member(count, size)
        first_s = 1.5 * ROUND_TRIP_S
        node.wait(first_s)
        node.send()
        node.wait(0.3)
        delays = [0.02, 0.06] if size > 600 else [first_s, first_s + 0.02, first_s + 0.06]
        expected = [(0, 0), *[(0, count - 1)] * (count > 1), *[(round(delay, 6), 0) for delay in delays]]
        assert [(round(sent.after_s - first_s, 6), sent.packet.index) for sent in node.take(Submission)] == expected


def test_the_layer_above_gets_a_turn_only_when_packets_can_go_out():
    for sequencer, waits, has_packet, is_blocked in product((0, 1, 2, 3), BOTH, BOTH, BOTH):
        node = ScriptedNode(me=2, sequencer=sequencer, waits=waits)
        node.core.sequencing.visited_at = node.now - is_blocked
        if has_packet:
            node.ring.submit(b"x", False)
        node.core.ordering.held = True
        node.report([1])
        expected = ["token_received"] * waits + ["token_sent"] * (waits or has_packet)
        turn = [name for name, _ in node.calls if name.startswith("token")]
        assert turn == (expected if sequencer and not is_blocked else [])
        assert len(node.take(HoldCancel)) == (not sequencer and (waits or has_packet))
