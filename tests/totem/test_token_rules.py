"""A visit of the token, compared with the rules of the chapter "Ordering". corosync depends on each field."""

from dataclasses import replace
from itertools import pairwise, product
from math import inf
from random import Random

import pytest

from totemd.totem.effects import Log
from totemd.totem.membership.state import State
from totemd.totem.ordering.flow import allowance
from totemd.totem.ordering.sequence import precedes, precedes_or_equals
from totemd.totem.ordering.window import Window
from totemd.wire.groups import encode_group_packet
from totemd.wire.packets import GUARANTEE_AGREED, GUARANTEE_SAFE, HoldCancel, Mcast, OrfToken
from totemd.wire.sequencing import TOKEN_MARK
from worlds.scripted_membership import leased_node
from worlds.scripted_ring import BOTH, OTHER_RINGS, RING, START, TICK_S, ScriptedNode, appointment, mcast


def plain(me=2, *, first=0, **parameters):
    """Return a member of a ring without a sequencer, which has released the messages up to `first`."""
    node = ScriptedNode(me=me, capable=False, **parameters)
    ordering = node.core.ordering
    ordering.begin_ring(first)
    ordering.aru = ordering.high = node.core.sequencing.followed = node.core.traffic.lap_seq = first
    return node


def specified_allowance(messages, window, fcc, backlog, cbl, pbl):
    total = backlog + cbl - pbl
    share = window * pbl // total if total > 0 else 0
    return max(0, min(messages, window - fcc, share or inf))


class Model:
    """[ORD-6] to [ORD-19] for node 2, with max_messages 4, window_size 9 and miss_count_const 3."""

    def __init__(self, first):
        self.aru = self.delivered = self.released = first
        self.last_aru = self.stable = self.trc = self.pbl = 0
        self.is_safe = {}
        self.queue = []
        self.misses = {}
        self.resent = []

    def store(self, seq, safe):
        self.is_safe.setdefault(seq, safe)
        while self.aru + 1 in self.is_safe:
            self.aru += 1

    def deliver(self):
        while self.delivered < self.aru and (self.delivered < self.stable or not self.is_safe[self.delivered + 1]):
            self.delivered += 1

    def visit(self, token, is_slow):
        """Return the numbers of the multicasts, and the forwarded token."""
        self.stable = max(self.stable, min(token.aru, self.last_aru))
        self.released = max(self.released, min(token.aru, self.last_aru, self.delivered))
        self.last_aru = token.aru
        cbl = len(self.queue)
        allowed = specified_allowance(4, 9, token.fcc, token.backlog, cbl, self.pbl)
        valid = [seq for ring, seq in token.rtr_list if ring == RING and self.released < seq <= token.seq]
        served = [seq for seq in valid if seq in self.is_safe][:allowed]
        requests = [seq for seq in valid if seq not in served or seq in self.resent]
        if token.rtr_list:
            self.resent = served
        for seq in sorted(set(range(self.aru + 1, token.seq + 1)) - set(self.is_safe)):
            self.misses[seq] = self.misses.get(seq, 0) + 1
            if self.misses[seq] >= (2 if is_slow else 3) and seq not in requests:
                requests.append(seq)
        new = [token.seq + 1 + place for place in range(min(cbl, allowed - len(served)))]
        for seq in new:
            self.store(seq, self.queue.pop(0))
        token = replace(
            token,
            sender=2,
            seq=token.seq + len(new),
            token_seq=token.token_seq + 1,
            fcc=token.fcc + len(served + new) - self.trc,
            backlog=token.backlog + cbl - self.pbl,
            rtr_list=tuple((RING, seq) for seq in requests),
        )
        if self.aru < token.aru or token.aru_addr not in (1, 3):
            token = replace(token, aru=self.aru, aru_addr=0 if self.aru == token.seq else 2)
        self.trc = len(served + new)
        self.pbl = cbl
        return served + new, token


@pytest.mark.parametrize("seed", range(8))
def test_visits_with_losses_requests_and_competing_senders_match_the_model(seed):
    random = Random(seed)
    first = seq = random.choice((0, 1000))
    node = plain(first=first, max_messages_packets=4, window_size_packets=9, miss_count_const_visits=3)
    model = Model(first)
    multicasts = arrivals = 0
    for _ in range(60):
        seq += random.choice((0, 0, 1, 3))
        for number in range(model.aru + 1, seq + 1):
            if random.random() < 0.5:
                safe = random.random() < 0.3
                node.receive(mcast(number, 1, GUARANTEE_SAFE if safe else GUARANTEE_AGREED))
                model.store(number, safe)
                arrivals += 1
        model.deliver()
        for _ in range(random.choice((0, 0, 1, 6))):
            model.queue.append(random.random() < 0.3)
            node.send(safe=model.queue[-1])
        lap_s = random.choice((0.0049, 0.0051))
        node.wait(lap_s)
        wanted = random.sample(range(model.released, seq + 4), random.choice((0, 0, 2, 4)))
        token = node.token(
            seq=seq,
            aru=random.randint(max(first, model.aru - 3), min(seq, model.aru + 1)),
            aru_addr=random.randrange(5),
            fcc=random.randint(model.trc, 9),
            backlog=model.pbl + random.choice((0, 3, 20)),
            rtr_list=tuple((random.choice((*[RING] * 9, *OTHER_RINGS)), number) for number in wanted),
        )
        node.receive(token)
        numbers, forwarded = model.visit(token, lap_s > 0.005)
        model.deliver()
        assert [message.seq for message in node.packets(Mcast)] == numbers
        assert [(sent.target, sent.packet) for sent in node.take(OrfToken)] == [(3, forwarded)]
        assert len(node.delivered) == model.delivered - first
        window = node.core.ordering.window
        assert set(window.items) == {number for number in model.is_safe if number > model.released}
        assert window.held_bytes == sum(len(message.raw) for message in window.items.values())
        seq = forwarded.seq
        multicasts += len(numbers)
    stats = node.core.stats
    assert (stats.orf_token_rx, stats.orf_token_tx, stats.mcast_tx + stats.mcast_retx) == (60, 60, multicasts)
    assert stats.mcast_rx == arrivals


def test_the_allowance_is_the_specified_one():
    for fcc, backlog, cbl, pbl in product((0, 6, 9, 12), (0, 1, 2, 9, 30), range(4), range(4)):
        allowed = allowance(
            max_messages=5, window_size=9, fcc=fcc, token_backlog=backlog, own_backlog=cbl, own_previous_backlog=pbl
        )
        assert allowed == specified_allowance(5, 9, fcc, backlog, cbl, pbl)


def test_only_capable_rings_widen_the_limits_that_are_not_written():
    for capable, limits_window, limits_messages, fcc in product(BOTH, BOTH, BOTH, (0, 40, 170)):
        node = ScriptedNode(me=2, capable=capable, limits_window=limits_window, limits_messages=limits_messages)
        node.send(50)
        window = 176 if capable and not limits_window else 50
        assert node.visit(fcc=fcc).seq == max(0, min(44 if capable and not limits_messages else 17, window - fcc))


def test_numbers_are_compared_across_the_wrap():
    for rising in (
        [0, 1, 0xFFFF, 0x10000, 0x80000000],
        [0x10000, 0x80000001, 0xFFFFFFFF],
        [0x80000001, 0xFFFFFFFF, 0, 0xFFFF],
    ):
        for (place, number), (other_place, other) in product(enumerate(rising), repeat=2):
            assert precedes(number, other) == (place < other_place)
            assert precedes_or_equals(number, other) == (place <= other_place)


def test_foreign_old_and_implausible_tokens_are_ignored():
    node = plain(first=1000)
    node.send()
    last = node.visit()
    wrong = [{"ring": ring} for ring in OTHER_RINGS] + [{"seq": 1000}, {"seq": 1001 + 32_768}]
    for fields in [*wrong, {"token_seq": last.token_seq - 2}]:
        assert node.visit(**fields) is None
    assert (node.core.stats.implausible_tokens, node.core.stats.duplicate_tokens) == (2, 1)
    assert node.visit(seq=1000 + 32_768)


def test_no_token_gets_a_window_ahead_or_more_than_thirty_requests():
    for beyond, requests in product((0, 1), (0, 29, 30)):
        node = plain(first=1000, miss_count_const_visits=1)
        node.send()
        seq = 1000 + 16_384 - 17 - 50 + beyond
        token = node.visit(seq=seq, rtr_list=tuple((RING, 2000 + place) for place in range(requests)))
        assert (token.seq, len(token.rtr_list)) == (seq + 1 - beyond, 30)
        assert node.core.stats.retransmits_requested == 30 - requests


def test_beside_a_sequencer_the_token_takes_requests_only_during_an_objection():
    for objections in range(4):
        node = ScriptedNode(me=2, sequencer=1, miss_count_const_visits=1)
        assert len(node.visit(seq=2, target=TOKEN_MARK + 4 + objections).rtr_list) == (objections > 0)


def test_a_new_ring_forms_before_the_numbers_run_out():
    for beyond in (0, 1):
        node = plain(first=0x70000000 + beyond)
        node.visit()
        assert node.ring.state is (State.GATHER if beyond else State.OPERATIONAL)


def test_an_excessive_fcc_is_corrected_after_three_calm_visits():
    for fcc, disturbance in product((49, 50, 51), (None, {"seq": 1}, {"rtr_list": ((RING, 9),)})):
        node = plain()
        if disturbance:
            node.visit()
            node.visit(**disturbance)
        assert [node.visit(fcc=fcc).fcc for _ in range(4)] == [fcc, fcc, *[fcc if fcc <= 50 else 0] * 2]


def test_only_the_node_that_holds_the_aru_back_fails_to_receive():
    for laggard, progress_at in product((1, 2, 3), (0, 3)):
        node = plain(first=1000, fail_recv_const_rotations=4)
        visits = 0
        while visits < 20 and node.visit(seq=1005, aru_addr=laggard):
            visits += 1
            if visits == progress_at:
                node.receive(mcast(1001))
        assert visits == (5 + progress_at if laggard == 2 else 20)


def test_a_request_that_nobody_serves_for_twenty_visits_and_a_timeout_ends_the_ring():
    for lap_s, pause_at, expected in [(1 / 2, None, 20), (1 / 8, None, 25), (1 / 2, 5, 26)]:
        node = plain()
        visits = 0
        while visits < 40 and node.visit(seq=1, rtr_list=((RING, 1),) * (visits != pause_at)):
            visits += 1
            node.wait(lap_s)
        assert visits == expected


def test_the_fast_path_takes_only_the_members_next_agreed_messages():
    senders = {"a": 1, "b": 2, "c": 3}
    following = mcast(1003).raw
    wrong = [mcast(1002), mcast(1004), mcast(1003, 9), mcast(1003, 1, GUARANTEE_SAFE), appointment(1003, 1)]
    wrong += [mcast(1003, ring=ring) for ring in (*OTHER_RINGS, replace(RING, rep=0))]
    forged = [following[:44], *(following[:at] + b"\3" + following[at + 1 :] for at in (3, 5, 13))]
    stoppers = [(data, "a") for data in [message.raw for message in wrong] + forged]
    for stopper, begin in product([*stoppers, (following, "b"), (following, "stranger")], (0, 1, 3)):
        node = plain(first=1000)
        batch = [(b"", "a")] * begin + [(mcast(1001).raw, "a"), (mcast(1002, 3, payload=b"").raw, "c")]
        assert node.ring.receive_plain_messages([*batch, stopper, (following, "a")], begin, senders, node.now) == 2
        assert (node.delivered, node.core.stats.mcast_rx) == ([b"1001", b""], 2)
        node.receive(mcast(1005))
        assert node.ring.receive_plain_messages([(following, "a")], 0, senders, node.now) == 0
    for begin, room in product((0, 3), range(3)):
        node = plain(first=20_000)
        node.core.ordering.window.released -= 16_383 - room
        batch = [(mcast(seq).raw, "a") for seq in range(20_001 - begin, 20_005)]
        assert node.ring.receive_plain_messages(batch, begin, senders, node.now) == room


def test_only_packets_of_several_frames_are_cut_and_an_unfinished_message_starts_again():
    overhead = len(encode_group_packet(0, 0, [b""]))
    for size, limit, safe in product((1400, 1500, 1501, 2000, 2001), (1000, 2000), BOTH):
        node = plain()
        ordering = node.core.ordering
        node.ring.submit(encode_group_packet(0, 0, [bytes(size - overhead)]), safe)
        node.send()
        is_cut = size > max(limit, 1500)
        assert ordering.next_size(limit) == (limit if is_cut else size)
        ordering.note_ordered(ordering.take_packet())
        ordering.restart_unfinished(b"preface")
        again = [(False, False), (safe, True), (safe, False)] * is_cut
        assert [(packet.safe, packet.goes_on) for packet in ordering.queue] == [*again, (False, False)]


def test_the_window_keeps_each_message_in_its_range_once():
    random = Random(0)
    for released in (0, 1, 5, 1001):
        window = Window()
        window.release(released)
        model = {}
        added_bytes = 0
        for _ in range(60):
            seq = released + random.choice((0, 0, 16_381)) + random.randrange(6)
            is_in_range = 0 < seq - released < 16_384
            is_new = is_in_range and seq not in model
            assert (window.in_range(seq), window.add(seq, mcast(seq))) == (is_in_range, is_new)
            if is_new:
                model[seq] = mcast(seq)
                added_bytes += len(model[seq].raw)
            near = [number for number in range(seq, seq + 4) if number < released + 16_384]
            assert list(window.missing(seq - 1, seq + 3)) == [number for number in near if number not in model]
            assert dict(window.held(seq - 1, seq + 3)) == {number: model[number] for number in near if number in model}
            step = random.choice((-1, 0, 0, 0, 1, 3, 16_383))
            assert window.release(released + step) == max(0, step)
            released += max(0, step)
            model = {number: message for number, message in model.items() if number > released}
            assert (window.items, window.added_bytes) == (model, added_bytes)
            assert window.held_bytes == sum(len(message.raw) for message in model.values())


def test_own_packets_are_numbered_in_31_bits():
    node = plain()
    node.core.ordering.this_seqno = 0x7FFFFFFE
    node.send(4)
    node.visit()
    assert [message.this_seqno for message in node.packets(Mcast)] == [0x7FFFFFFE, 0x7FFFFFFF, 0, 1]


# The resting token, and the search for a lost one


def test_the_token_of_an_idle_ring_rests_until_the_hold_time_or_a_cancel():
    for is_complete, cancel in product(BOTH, (*OTHER_RINGS, RING)):
        node = plain(1, first=9, seqno_unchanged_const_rotations=3)
        fields = {} if is_complete else {"aru": 8, "aru_addr": 3}
        assert [bool(node.visit(**fields)) for _ in range(5)] == [True] * 4 + [False]
        node.wait(0.01)
        node.receive(HoldCancel(2, cancel))
        node.wait(0.6)
        rest_s = 0.01 if cancel == RING else 0.561 if is_complete else 0.05
        assert node.take(OrfToken)[0].after_s == pytest.approx(rest_s)
        assert (node.core.stats.laps, node.core.stats.token_hold_cancel_rx) == (5, 1)
        assert [bool(node.visit()) for _ in range(4)] == [cancel == RING] * 3 + [False]


def test_a_member_calls_once_for_a_token_that_may_rest():
    for visits, cancels, has_request in product(range(1, 5), BOTH, BOTH):
        node = plain(seqno_unchanged_const_rotations=3, cancel_token_hold_on_retransmit=cancels)
        for _ in range(visits + 1):
            node.visit(seq=1, rtr_list=((RING, 1),) * has_request)
        node.send(2)
        may_rest = visits >= 3 and not (cancels and has_request) and not (cancels and visits == 4)
        assert len(node.take(HoldCancel)) == node.core.stats.token_hold_cancel_tx == may_rest


def test_beside_a_sequencer_the_token_tells_its_rest_which_traffic_shortens():
    for sends, rest_us in [(0, 500_000), (1, 250_000)]:
        node = ScriptedNode(sequencer=1, token_hold_timeout_s=0.5)
        assert node.visit(retrans_flg=7, aru=0, aru_addr=2) is None
        node.send(sends)
        node.report(node.peers)
        node.wait(0.5)
        assert node.packets(OrfToken)[0].retrans_flg == rest_us
        node.receive(HoldCancel(2, RING))
        assert node.visit(retrans_flg=rest_us).retrans_flg == 0
    for rest_us in (0, 250_000):
        node = ScriptedNode(me=2, sequencer=1)
        node.visit()
        node.wait(rest_us / 1e6 + 0.002)
        assert node.visit(retrans_flg=rest_us).retrans_flg == rest_us
        assert node.core.sequencing.round_trip.lap_s == pytest.approx(0.002)


def test_in_a_plain_ring_the_flag_is_passed_on_and_tells_of_no_rest():
    for me, flag in product((1, 2), (0, 1000)):
        node = plain(me)
        node.visit()
        node.wait(0.002)
        assert node.visit(retrans_flg=flag).retrans_flg == flag
        assert node.core.sequencing.round_trip.lap_s == pytest.approx(0.002)


def copy_intervals(node, seconds):
    began_s = node.now - START
    node.wait(seconds)
    return [later - earlier for earlier, later in pairwise([began_s, *(sent.after_s for sent in node.take(OrfToken))])]


def test_the_representative_searches_for_a_late_token_and_members_only_repeat_it():
    searching = [min(0.025 * 2 ** (count // 4), 0.714) for count in range(22)]
    for me, expected in [(1, searching), (2, [0.714] * 6)]:
        node = plain(me, token_timeout_s=5.0)
        node.visit()
        assert copy_intervals(node, 5 - TICK_S) == pytest.approx(expected + [0.714] * (me == 2))
        assert node.ring.state is State.OPERATIONAL
        node.wait(TICK_S)
        assert node.ring.state is State.GATHER


def test_the_search_waits_twice_the_last_rotation_and_longer_after_a_needless_one():
    for lap_s, copy_after_s, expected_s in [(0.001, 0, 0.025), (0.02, 0, 0.04), (0.03, 0.3, 0.05), (0.03, 0.4, 0.025)]:
        node = plain(1)
        node.visit()
        node.wait(lap_s)
        token = node.token()
        node.receive(token)
        if copy_after_s:
            node.wait(copy_after_s)
            node.receive(token, token)
            node.visit()
        node.take(OrfToken)
        assert copy_intervals(node, 0.06)[0] == pytest.approx(expected_s)


def test_a_member_relays_a_search_at_most_once_in_half_its_interval():
    node = plain()
    token = node.token()
    for wait_s, copies in [(0, 1), (0, 1), (0.012, 0), (0.001, 1), (0, 0)]:
        node.wait(wait_s)
        node.receive(token)
        assert len(node.take(OrfToken)) == copies


def test_each_late_token_is_reported_once_and_recorded():
    for percent, after_ms in [(0, None), (25, 1000), (26, 1500), (75, 3000)]:
        node = plain(token_warning_percent=percent, token_timeout_s=4.0, token_retransmit_timeout_s=0.5)
        for _ in range(2):
            node.visit()
            node.wait(3.75)
        text = f"the token has not been seen for {after_ms} ms; token timeout: 4000 ms"
        assert [effect for effect in node.effects if isinstance(effect, Log)] == [Log("warning", "TOTEM", text)] * (
            2 if percent else 0
        )
        node.visit()
        node.visit()
        assert (node.core.recorder.visits, node.core.recorder.longest_s) == (2, 3.75)


def test_with_a_lease_a_slow_rotation_shortens_the_rest_or_replaces_it_by_two_more():
    timing = leased_node().core.detector.timing
    slow_s = timing.late_s - timing.rest_s
    for lap_s in (0.01, 0.03, slow_s - TICK_S, slow_s + TICK_S):
        node = leased_node(me=1, seqno_unchanged_const_rotations=1)
        node.wait(node.core.rest_s + lap_s)
        if lap_s > slow_s:
            assert [bool(node.visit()) for _ in range(3)] == [True, True, False]
        else:
            assert node.visit() is None
            rest_s = node.core.rest_s - max(0, lap_s - 0.025)
            assert copy_intervals(node, node.core.rest_s + TICK_S)[0] == pytest.approx(rest_s)


def test_with_a_lease_the_search_is_repeated_ten_times_a_second():
    node = leased_node(me=1, silence_s=2.5)
    assert copy_intervals(node, 1.05) == pytest.approx([0.025] * 4 + [0.05] * 4 + [0.1] * 7)
