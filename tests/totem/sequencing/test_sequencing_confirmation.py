"""What a sequencer sends while acknowledgements are missing ([SEQ-13], [SEQ-30], [CONG-9])."""

from itertools import product

import pytest
from watched_ring import HOP_S, WatchedRing

from totemd.totem.sequencing.flight import Flight
from totemd.wire.packets import GUARANTEE_SAFE, HoldCancel, Mcast
from totemd.wire.sequencing import ASKS_ALL, ASKS_CONFIRMERS, ASKS_OFFSET, Progress
from worlds.scripted_ring import (
    BOTH,
    HEADER,
    ROUND_TRIP_S,
    TICK_S,
    ScriptedNode,
    appointment,
    mcast,
    submission,
    subsets,
)


def asking(messages, flag):
    """Return the places, from 1, of the messages that have this flag."""
    return [place for place, message in enumerate(messages, 1) if message.raw[ASKS_OFFSET] & flag]


@pytest.mark.parametrize("nodes", [2, 3, 4, 5])
def test_in_every_split_only_more_than_half_of_the_ring_confirms(make_cluster, nodes):
    for companions in subsets(range(2, nodes + 1)):
        ring = WatchedRing(make_cluster, nodes)
        side = (1, *companions)
        ring.cluster.partition(side, tuple(set(ring.nodes).difference(side)))
        # The second message is ordered only if the first has been confirmed.
        for _ in range(2):
            ring.send(1)
            ring.run(40 * HOP_S)
        assert len(ring.delivered(1)) == (2 if 2 * len(side) > nodes else 1), side


def test_the_sequencer_delivers_its_own_messages_without_a_confirmation():
    node = ScriptedNode(5, sequencer=1)
    node.send(3)
    assert len(node.delivered) == 3


def test_the_members_that_acknowledge_a_burst_are_the_least_majority_after_the_sequencer():
    for nodes in range(2, 8):
        for sequencer, distance in product(range(1, nodes + 1), range(1, nodes)):
            node = ScriptedNode(nodes, (sequencer + distance - 1) % nodes + 1, sequencer=sequencer)
            for seq, asks in enumerate((0, ASKS_CONFIRMERS, ASKS_ALL, 0), 2):
                node.receive(mcast(seq, sequencer, asks=asks))
            node.receive(mcast(6, sequencer, GUARANTEE_SAFE))
            node.receive(mcast(7, sequencer))
            expected = [3, 4, 6] if 2 * distance <= nodes else [4, 6]
            reports = [(target, report.aru, report.asks) for _, target, report in node.sent]
            assert reports == [(sequencer, aru, False) for aru in expected]


@pytest.mark.parametrize("nodes", range(2, 7))
def test_submissions_ask_the_confirmers_unless_their_sender_and_the_sequencer_are_a_majority(nodes):
    node = ScriptedNode(nodes, sequencer=1)
    node.receive(submission(2, 0, 10), submission(2, 1, 20))
    burst = node.packets(Mcast)
    assert (len(burst), asking(burst, ASKS_CONFIRMERS)) == (2, [] if nodes <= 3 else [2])


def test_submissions_go_first_and_only_the_end_of_each_burst_asks():
    for submitted, own in product((0, 1, 3), (1, 2, 44, 45, 90)):
        node = ScriptedNode(4, sequencer=1)
        for index in range(submitted):
            node.ring.receive(submission(2, index, 10 + index), node.now)
        node.send(own)
        burst = node.packets(Mcast)
        assert [message.sender for message in burst] == [2] * submitted + [1] * own
        assert asking(burst, ASKS_CONFIRMERS) == [submitted + end for end in (*range(44, own, 44), own)]
        assert len(node.core.sequencing.flight.unconfirmed) == 1
        stats = node.core.stats
        assert (stats.token_ask_rx, stats.mcast_rx, stats.mcast_tx) == (submitted, 1 + submitted, own)
        assert stats.direct_mcast_tx == len(burst)


def test_a_late_confirmation_stops_single_packets_and_an_overdue_one_all():
    for quickest, age, count in product((0, 0.5), (0.5, 0.625, 0.75, 1.25, 1.375, 1.5), (1, 2)):
        node = ScriptedNode(4, sequencer=1)
        if quickest:
            node.send()
            node.wait(quickest * ROUND_TRIP_S)
            node.report([2, 3])
        for _ in range(2):
            node.send(2)
            node.report([2])
            node.wait(age * ROUND_TRIP_S / 2)
        assert len(node.core.sequencing.flight.unconfirmed) == 2
        node.sent.clear()
        node.send(count)
        goes_on = age < 1.5 if count > 1 else age <= 1.25 * (quickest or 1)
        assert len(node.take(Mcast)) == count * goes_on
        node.report([2, 4])
        assert not node.ring.has_queued


def test_missing_reports_are_requested_from_the_confirmers_and_then_from_all():
    for nodes, me in product((2, 4, 5), (1, 2)):
        successors = [(me + step) % nodes + 1 for step in range(nodes - 1)]
        for answering, safe in product(subsets(successors), BOTH):
            node = ScriptedNode(nodes, me, sequencer=me)
            node.send(safe=safe)
            node.report(answering)
            node.wait(0.05)
            silent = set(successors).difference(answering)
            times = [1.5 * ROUND_TRIP_S, 3 * ROUND_TRIP_S, 6 * ROUND_TRIP_S, 12 * ROUND_TRIP_S]
            expected = list(product(times, silent)) if safe else []
            if len(answering) < nodes // 2:
                expected += [*product(times[:1], silent.intersection(successors[: nodes // 2]))]
                expected += [*product(times[1:], silent)]
            assert sorted(sent[:2] for sent in node.take(Progress) if sent.packet.asks) == sorted(expected)


def lose_a_poll_answer(node):
    node.send(30, 1000)
    node.report([2, 3])


@pytest.mark.parametrize(
    ("me", "begin"),
    [
        pytest.param(1, ScriptedNode.send, id="confirmation"),
        pytest.param(1, lose_a_poll_answer, id="poll"),
        pytest.param(2, ScriptedNode.send, id="submission"),
        pytest.param(2, lambda node: node.receive(mcast(3)), id="gap"),
        pytest.param(2, lambda node: node.receive(mcast(2, 1, GUARANTEE_SAFE)), id="release"),
    ],
)
def test_each_kind_of_timeout_closes_the_window_and_objects(me, begin):
    node = ScriptedNode(4, me, sequencer=1)
    unanswered = []
    node.core.on_unanswered = unanswered.append
    window = node.core.traffic.window
    window.refresh(node.now)
    window.size_bytes = 100_000
    begin(node)
    node.wait(0.1 + 4 * ROUND_TRIP_S - TICK_S)
    assert (window.size_bytes, len(node.take(HoldCancel))) == (100_000, 0)
    node.wait(2 * TICK_S)
    assert (window.size_bytes, len(node.take(HoldCancel))) == (12_000, 1)
    assert (unanswered, node.core.stats.sequencer_timeouts) == ([1], 1)
    assert node.visit(aru=1).target & 3 == 3


def test_a_second_timeout_during_an_objection_does_not_prolong_it_but_a_missing_answer_does():
    for has_message, is_ordered in product(BOTH, BOTH):
        node = ScriptedNode(me=2, sequencer=1)
        node.send()
        node.wait(0.05)
        node.receive(mcast(4))
        node.wait(0.15)
        assert (len(node.take(HoldCancel)), node.core.stats.sequencer_timeouts) == (2, 1)
        node.visit()
        node.receive(*[mcast(2, 2 if is_ordered else 1), mcast(3)][: 2 if has_message else is_ordered])
        assert node.visit().target & 3
        node.wait(0.02)
        # The gap's timer starts again with each message that arrives.
        assert bool(node.visit().target & 3) == (not is_ordered)


def test_a_sequencer_asks_for_no_confirmation_after_its_term():
    node = ScriptedNode(4, sequencer=1)
    node.send(8, 1000)
    node.receive(submission(2, 0, 10, has_backlog=True))
    assert node.core.sequencing.term.sequencer == 2
    node.wait(0.2)
    assert not any(sent.packet.asks for sent in node.take(Progress))
    assert (len(node.delivered), node.core.stats.sequencer_timeouts) == (9, 0)


def test_a_full_window_has_been_polled_at_half_and_each_further_quarter():
    for window, size, polls in [(12_000, 1000, [6, 9, 12]), (12_000, 1001, [6, 9]), (40_000, 1000, [10, 20, 30, 40]),
                                (20_000, 1000, [8, 13, 18]), (20_000, 421, [20, 32, 44])]:  # fmt: skip
        node = ScriptedNode(sequencer=1)
        node.core.traffic.window.size_bytes = window
        node.send(100, size - HEADER)
        burst = node.packets(Mcast)
        assert (len(burst), asking(burst, ASKS_ALL)) == (window // size, polls)
        node.report([2])
        node.report([3], polls[0])
        assert not node.take(Mcast)
        node.report([3], polls[0] + 1)
        grown = max(window, 2 * polls[0] * size)
        assert len(burst) - polls[0] + len(node.take(Mcast)) == grown // size
        node.report(node.peers)
        assert node.core.traffic.window.size_bytes > grown


def test_light_traffic_drains_by_a_window_per_allowed_round_and_polls_rarely():
    node = ScriptedNode(sequencer=1)
    node.send(5, 1000 - HEADER)
    node.report([2])
    node.wait((0.06 + ROUND_TRIP_S) / 4 + TICK_S)
    node.report([2])
    assert node.core.sequencing.flight.size_bytes == 2000
    for _ in range(20):
        node.wait(0.01)
        node.send(1, 1000 - HEADER)
        node.report(node.peers)
    assert asking(node.packets(Mcast), ASKS_ALL) == [8, 16, 24]


def test_unstable_messages_are_limited_in_number_and_size():
    for parameters, limit in [({}, 512), ({"limits_window": True, "window_size_packets": 20}, 20)]:
        node = ScriptedNode(sequencer=1, **parameters)
        node.core.traffic.window.size_bytes = 1 << 20
        node.send(limit + 9)
        burst = node.packets(Mcast)
        assert (len(burst), asking(burst, ASKS_ALL)) == (limit, [limit * quarter // 4 for quarter in (1, 2, 3, 4)])
        node.report(node.peers, 6)
        assert len(node.take(Mcast)) == 5
    for held in (-1, 0, 1):
        node = ScriptedNode(me=2)
        node.receive(mcast(1, payload=bytes((1 << 20) + held - 2 * HEADER - 4)), appointment(2, 2))
        node.send()
        assert len(node.take(Mcast)) == (held < 0)
        node.report([1], 1)
        node.wait(1.5 * ROUND_TRIP_S)
        assert {sent.target for sent in node.take(Progress) if sent.packet.asks} == {3}


def test_the_estimates_of_a_confirmation_resist_stalls_and_end_after_a_silence():
    cases = [(0.004, 0.004, 0.004, 0.007), (0.009, 0.009, 0.00808, 0.00825), (0.5, 0.01, 0.00808, 0.012)]
    for (seconds, alone_s, overlapping_s, usual_s), sent_at in product(cases, (64.007, 64.008, 64.1)):
        flight = Flight(0)
        flight.update_estimates(64, 0.003)
        flight.await_confirmation(1, 64)
        flight.await_confirmation(2, sent_at)
        flight.confirm(1, 64.008)
        flight.update_estimates(99, 0.005)
        now = sent_at + seconds
        flight.confirm(2, now)
        flight.update_estimates(now + 1, 0.005)
        quickest_s = alone_s if sent_at >= 64.008 else overlapping_s
        assert (flight.quickest_s, flight.usual_s, flight.baseline_s) == pytest.approx((quickest_s, usual_s, 0.003))
        flight.note_sent(100)
        flight.begin_poll(3, now)
        flight.end_poll(now + 0.002)
        assert flight.baseline_s == pytest.approx(0.002)
        flight.update_estimates(now + 1.003, 0.005)
        assert (flight.quickest_s, flight.usual_s, flight.baseline_s) == (0, 0, 0.005)
