"""When the right to order moves, and when its holder pauses ([SEQ-2] to [SEQ-7])."""

from itertools import product
from random import Random

import pytest

from totemd.totem.effects import Broadcast
from totemd.totem.membership.state import State
from totemd.wire.packets import HoldCancel, Mcast, decode_packet, unbundled
from totemd.wire.sequencing import TOKEN_MARK, Submission
from worlds.scripted_ring import BOTH, ROUND_TRIP_S, TICK_S, ScriptedNode, appointment, mcast, submission


def leaving_token(node):
    """Return the token that the node has forwarded, or lets rest."""
    return decode_packet(node.core.ordering.token_copy[1])


def test_a_visit_in_every_state_follows_the_rules_for_marks_and_appointments():
    for me, sequencer, idle, objections, missing, objects in product((1, 2), range(4), BOTH, range(4), BOTH, BOTH):
        if sequencer == me and missing:
            continue
        node = ScriptedNode(me=me, sequencer=sequencer, direct_token=not objects)
        seq = node.core.ordering.aru + missing
        node.visit(target=TOKEN_MARK + 4 * idle + objections, seq=seq)
        appointed = []
        if sequencer == me and (objections or objects):
            appointed = [0]
            sequencer = 0
            objects = True
        if not missing:
            idle = sequencer != 0
        objections = 3 if objects else max(0, objections - (me == 1))
        rests = me == 1 and idle and not objections
        if me == 1 and not (idle or objections or missing):
            appointed = [1]
            idle = True
        token = leaving_token(node)
        assert (token.target, token.seq) == (TOKEN_MARK + 4 * idle + objections, seq + len(appointed))
        assert [message.payload for message in node.packets(Mcast)] == [bytes([to, 0, 0, 0]) for to in appointed]
        assert node.core.ordering.parked == rests
        stats = node.core.stats
        assert stats.token_loan_tx == stats.mcast_tx == len(appointed)
        assert stats.mcast_rx == seq - missing
        assert stats.token_return_rx == appointed.count(0)
        assert stats.token_loan_rx == (sequencer == me or bool(appointed))


def test_a_term_begins_only_in_a_capable_settled_and_synchronized_ring():
    for capable, settled, synchronized, marks in product(BOTH, BOTH, BOTH, (0, TOKEN_MARK + 1)):
        node = ScriptedNode(capable=capable)
        node.core.membership.settled = settled
        node.core.ordering.waiting_trans_ack = not synchronized
        begins = capable and settled and synchronized
        assert node.visit(target=marks).target == (TOKEN_MARK + 4 * begins if capable or marks else 0)
        assert node.core.sequencing.term.sequencer == begins


def test_after_a_term_the_token_goes_round_once_before_it_gives_the_right_to_send():
    for no_member in (0, 9, 1 << 24 | 1):
        node = ScriptedNode(me=2, sequencer=1)
        node.visit()
        node.receive(appointment(2, no_member))
        node.send()
        assert [(token.seq, token.target - TOKEN_MARK) for token in (node.visit(), node.visit())] == [(2, 3), (3, 0)]


def test_a_member_objects_while_it_competes_for_the_token_or_avoids_a_path():
    for queued, backlog, detours in product((0, 1, 2, 3), (0, 1, 2), ([], [3])):
        node = ScriptedNode(me=2, limits_messages=True, max_messages_packets=1)
        node.core.sequencing.set_detours(detours)
        node.send(queued + 1)
        node.visit()
        token = node.visit(backlog=queued + 1 + backlog, fcc=1)
        assert token.target - TOKEN_MARK == (3 if detours or (queued > 1 and backlog) else 0)


def test_only_fifty_unheeded_objections_in_a_row_end_the_ring():
    for interruption in (None, {"target": TOKEN_MARK + 4}, {"target": TOKEN_MARK + 7, "aru": 0}):
        node = ScriptedNode(me=2, sequencer=1)
        if interruption:
            node.visit(target=TOKEN_MARK + 7)
            node.visit(**interruption)
        assert all(node.visit(target=TOKEN_MARK + 7) for _ in range(50))
        assert node.visit(target=TOKEN_MARK + 7) is None
        assert node.ring.state is State.GATHER


def test_the_member_that_leads_by_twelve_batches_is_appointed():
    random = Random(0)
    outcomes = set()
    for weights in [(9, 1, 1), (1, 20, 1), (1, 1, 9)] * 4:
        node = ScriptedNode(me=2, sequencer=2)
        term = node.core.sequencing.term
        favourite = score = 0
        for sender in random.choices((1, 2, 3), weights, k=60):
            count = random.randint(1, 2)
            if sender == 2:
                node.send(count)
            else:
                index = term.expected.get(sender, 0)
                node.receive(*[submission(sender, index + step, term.last_stamp + 1 + step) for step in range(count)])
            score = min(12, score + 1) if sender == favourite else score - 4
            if score <= 0:
                favourite = sender
                score = 1
            assert (term.favourite, term.favourite_score) == (favourite, score)
            assert node.core.sequencing.term.sequencer == (favourite if score == 12 else 2)
            if node.core.sequencing.term is not term:
                break
        outcomes.add(node.core.sequencing.term.sequencer)
    assert outcomes == {1, 2, 3}


def test_one_backlog_appoints_its_member_and_two_the_token():
    for senders, backlogs, own_age_s in product([(2, 3), (3, 2), (2, 2)], product(BOTH, BOTH), (0.09, 0.11)):
        node = ScriptedNode(sequencer=1)
        node.core.sequencing.term.own_backlog_at = node.now - own_age_s
        batch = [
            submission(sender, senders[:place].count(sender), 10 + place, has_backlog=backlogs[place])
            for place, sender in enumerate(senders)
        ]
        node.receive(*batch)
        backlogged = {packet.sender for packet in batch if packet.has_backlog}
        is_contended = len(backlogged) + (own_age_s < 0.1) > 1
        assert node.core.sequencing.term.sequencer == (0 if is_contended else max(backlogged, default=1))
        assert len(node.take(HoldCancel)) == is_contended


def test_sending_stops_a_tenth_of_a_second_after_the_token_was_due():
    for sequencer, late_s in product((1, 2), (-TICK_S, TICK_S)):
        node = ScriptedNode(me=2, sequencer=sequencer)
        node.visit()
        node.wait(node.core.rest_s + 1.5 * ROUND_TRIP_S + 0.1 + late_s)
        node.send()
        assert len(node.take((Mcast, Submission))) == (late_s < 0)
        node.visit()
        assert not node.ring.has_queued


def test_bulk_traffic_pauses_when_the_token_is_due():
    for packets, hurried, parked, age_s in product((19, 20, 21), BOTH, BOTH, (0.024, 0.026, 0.5, 0.51)):
        node = ScriptedNode(sequencer=1, token_hold_timeout_s=0.5)
        node.core.sequencing.visited_at = node.now - age_s
        ordering = node.core.ordering
        ordering.hurried_laps = int(hurried)
        ordering.parked = parked
        ordering.held = True
        node.send(packets, 955)
        pauses = packets > 20 and not parked and age_s > (0.025 if hurried else 0.5)
        assert len(node.take(Mcast)) == (0 if pauses else 12)
        assert len(node.take(HoldCancel)) == (pauses and hurried)


def test_bulk_traffic_pauses_until_the_token_has_passed_long_queues():
    for me, queueing_s in product(range(1, 6), (0.02, 0.04, 0.055)):
        node = ScriptedNode(5, me, sequencer=me)
        node.core.sequencing.visited_at = node.now
        node.core.traffic.lap.note(0.01, 0)
        node.core.traffic.window.note_round(node.now - queueing_s, node.now, 5000, 0.0, may_grow=False)
        node.send(30, 955)
        node.wait(0.07)
        pause_s = queueing_s + 0.002 * (5 - me) if queueing_s * (5 - me) > 0.1 else 0
        assert node.take(Mcast)[0].after_s == pytest.approx(pause_s)


def test_a_burst_shares_datagrams_up_to_the_size_of_a_full_packet():
    for count, size, expected in [(1, 9, [1]), (2, 9, [2]), (5, 660, [2, 2, 1]), (2, 700, [1, 1])]:
        node = ScriptedNode(sequencer=1, netmtu_bytes=1500)
        node.effects.clear()
        node.send(count, size)
        assert [len(unbundled(effect.data)) for effect in node.effects if isinstance(effect, Broadcast)] == expected


def test_only_a_sequencer_objects_to_a_new_message():
    for sequencer in range(4):
        node = ScriptedNode(me=2, sequencer=sequencer)
        node.receive(mcast(2))
        assert len(node.take(HoldCancel)) == (sequencer == 2)


def test_packets_of_the_synchronization_are_an_objection_only_to_a_sequencer():
    for sequencer in range(4):
        node = ScriptedNode(me=2, sequencer=sequencer)
        node.core.ordering.await_synchronization()
        node.send(50)
        assert not node.sent
        assert node.visit().target & 3 == (3 if sequencer else 0)
