"""The direct token in small rings: which node holds it, how it is lent, and what triggers a rotation."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from math import inf
from random import Random
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from totemd.ids import NodeId, RingId
from totemd.totem.effects import Broadcast, Unicast
from totemd.totem.lending.direct import BYTES_MAX, HOPS_MAX, PACKETS_MAX, packets_max
from totemd.totem.lending.resting import LOSS_MEMORY_S, LOSSY_QUIET_S, QUIET_S
from totemd.totem.ordering import gaps
from totemd.wire.packets import (
    FEATURE_GAPS,
    Gap,
    HoldCancel,
    Lap,
    Mcast,
    OrfToken,
    Packet,
    TokenAsk,
    TokenLoan,
    TokenTaken,
    decode_packet,
    encode_token_loan,
)

RTT_S = 0.001
"""An upper bound on the round-trip time in these clusters."""


class Ring3:
    """A formed ring with the token parked at node 1. Records all packets sent from then on."""

    def __init__(self, make_cluster: Any, nodes: int = 3, off: tuple[NodeId, ...] = (), leases: int = 0) -> None:
        """The first `leases` nodes announce the quorum lease, and with it the waiting list."""
        self.cluster = make_cluster(nodes, seed=1)
        self.packets: list[tuple[NodeId, NodeId | None, Packet]] = []
        perform = self.cluster._effect

        def record(member: Any, effect: Any) -> None:
            if isinstance(effect, Broadcast | Unicast):
                target = effect.nodeid if isinstance(effect, Unicast) else None
                self.packets.append((member.nodeid, target, decode_packet(effect.data)))
            perform(member, effect)

        self.cluster._effect = record
        for nodeid in self.cluster.members:
            self.cluster.parameters = replace(self.cluster.parameters, silence_s=1.0 if nodeid <= leases else 0.0)
            self.cluster.start(nodeid)
        for nodeid in off:
            self.configure(nodeid, direct=False)
        assert self.cluster.run(30.0, self.cluster.formed)
        self.cluster.run(0.1)
        if not off:
            assert self.core(1).lending.parked
        self.packets.clear()

    def core(self, nodeid: NodeId) -> Any:
        return self.cluster.members[nodeid].ring.core

    def configure(self, nodeid: NodeId, *, direct: bool) -> None:
        ring = self.cluster.members[nodeid].ring
        ring.set_parameters(replace(ring.core.parameters, direct_token=direct))

    def send(self, nodeid: NodeId, *payloads: bytes, safe: bool = False) -> None:
        member = self.cluster.members[nodeid]
        for payload in payloads:
            assert member.ring.submit(payload, safe)
        member.ring.use_token(self.cluster.now)
        self.cluster.perform(member)

    def hear(self, nodeid: NodeId, packet: Packet) -> None:
        member = self.cluster.members[nodeid]
        member.ring.receive(packet, self.cluster.now)
        member.ring.use_token(self.cluster.now)
        self.cluster.perform(member)

    def ask(self, nodeid: NodeId, *askers: NodeId) -> None:
        """Give each asker a message to send, and let all their asks reach `nodeid` in one batch."""
        drop, self.cluster.drop = self.cluster.drop, lambda source, target, data: True
        for asker in askers:
            self.send(asker, b"%d" % asker)
            self.cluster.members[nodeid].ring.receive(self.packets.pop()[2], self.cluster.now)
        self.cluster.drop = drop
        self.send(nodeid)

    def loans(self) -> list[tuple[NodeId | None, tuple[NodeId, ...]]]:
        """Return the receiver and the waiting list of each loan."""
        return [(target, packet.waiting) for _, target, packet in self.packets if isinstance(packet, TokenLoan)]

    def heard(self, nodeid: NodeId) -> list[bytes]:
        return [payload for _, payload in self.cluster.members[nodeid].messages]

    def sent(self, kind: type) -> list[tuple[NodeId, NodeId | None]]:
        return [(source, target) for source, target, packet in self.packets if type(packet) is kind]

    def counts(self) -> Counter[str]:
        return Counter(type(packet).__name__ for _, _, packet in self.packets)

    def lend(self, nodeid: NodeId) -> None:
        """Move the token to `nodeid` by sending a message from that node."""
        self.send(nodeid, b"first of %d" % nodeid)
        assert self.cluster.run(RTT_S, lambda: self.core(nodeid).lending.holding)
        self.core(nodeid).lending.lap_due = Lap.NONE  # the network reorders, and a gap would make it rotate
        self.cluster.run(0.0)


@pytest.fixture
def ring(make_cluster: Any) -> Ring3:
    return Ring3(make_cluster)


def steady_ring(make_cluster: Any, nodes: int, *, older: bool = False) -> Ring3:
    """Return a ring whose token was just parked, without packet reordering. `older`: one member has no lease."""
    ring = Ring3(make_cluster, nodes, leases=nodes - older)
    ring.cluster.delays_s = (RTT_S / 5, RTT_S / 5)
    assert ring.cluster.run(1.0, lambda: not ring.core(1).lending.parked)
    assert ring.cluster.run(1.0, lambda: ring.core(1).lending.parked)
    ring.packets.clear()
    return ring


generated = settings(max_examples=20, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])


def test_an_idle_ring_parks_the_token(ring: Ring3) -> None:
    ring.cluster.run(0.17)
    # One rotation each hold timeout.
    assert ring.counts()["OrfToken"] <= 3


def test_the_representative_sends_at_once(ring: Ring3) -> None:
    ring.send(1, b"a")
    assert ring.heard(1) == [b"a"]
    assert ring.counts() == {"Mcast": 1}
    ring.cluster.run(RTT_S)
    assert ring.heard(3) == [b"a"]
    assert ring.core(1).lending.parked


def test_a_later_rotation_confirms_delivery(ring: Ring3) -> None:
    ring.send(1, b"a")
    seq = ring.core(1).lending.seq
    ring.cluster.run(QUIET_S + 5 * RTT_S)
    assert ring.counts()["OrfToken"] >= 3
    assert ring.core(1).lending.parked
    assert ring.core(1).lending.base == seq


def test_a_requester_borrows_the_token_and_keeps_it(ring: Ring3) -> None:
    ring.send(2, b"a")
    assert ring.sent(TokenAsk) == [(2, 1)]
    ring.cluster.run(RTT_S)
    assert ring.sent(TokenLoan) == [(1, 2)]
    assert ring.heard(2) == [b"a"]
    ring.send(2, b"b", b"c")
    assert ring.heard(2) == [b"a", b"b", b"c"]
    assert ring.counts()["TokenAsk"] == ring.counts()["TokenLoan"] == 1
    assert ring.counts()["OrfToken"] == ring.counts()["HoldCancel"] == 0


def test_the_borrower_hands_the_token_over_directly(ring: Ring3) -> None:
    ring.lend(2)
    ring.cluster.run(RTT_S)
    ring.packets.clear()
    ring.send(3, b"c")
    ring.cluster.run(RTT_S)
    assert ring.sent(TokenAsk) == [(3, 2)]
    assert ring.sent(TokenLoan)[0] == (2, 3)
    assert ring.heard(3)[-1] == b"c"


def test_a_request_to_the_wrong_node_is_forwarded(ring: Ring3) -> None:
    ring.lend(2)
    ring.core(3).lending.holder = 1
    ring.packets.clear()
    ring.send(3, b"c")
    ring.cluster.run(RTT_S)
    assert ring.sent(TokenAsk) == [(3, 1), (1, 2)]
    assert ring.heard(3)[-1] == b"c"


def test_without_a_waiting_list_two_senders_are_served_by_rotation(ring: Ring3) -> None:
    ring.core(1).lending.wanted = False
    for nodeid in (2, 3):
        ask = TokenAsk(nodeid, ring.core(1).membership.ring, nodeid, ring.core(nodeid).ordering.my_token_seq, 0)
        ring.cluster.members[1].ring.receive(ask, ring.cluster.now)
    ring.cluster.members[1].ring.use_token(ring.cluster.now)
    ring.cluster.perform(ring.cluster.members[1])
    assert ring.counts() == {"OrfToken": 1}
    assert not ring.core(1).lending.called


def test_the_token_comes_back_when_nothing_is_sent(ring: Ring3) -> None:
    ring.lend(2)
    ring.cluster.run(QUIET_S + RTT_S)
    assert (2, 1) in ring.sent(TokenLoan)
    assert ring.core(1).stats.token_return_rx == 1


def test_the_token_stays_with_the_only_sender(ring: Ring3) -> None:
    ring.lend(2)
    ring.cluster.run(QUIET_S + 10 * RTT_S)
    assert ring.core(2).lending.holding
    ring.packets.clear()
    ring.send(2, b"b")
    assert ring.heard(2)[-1] == b"b"
    # The token returns once the borrower has been idle for a while.
    ring.cluster.run(1.0)
    assert ring.core(1).lending.parked
    assert not ring.core(2).lending.holding


def test_the_token_rotates_after_the_packet_limit(ring: Ring3) -> None:
    ring.cluster.drop = lambda source, target, data: data[3] == 0
    for number in range(PACKETS_MAX + 50):
        ring.send(1, b"%d" % number)
    assert ring.core(1).stats.mcast_tx == PACKETS_MAX
    assert ring.counts()["OrfToken"] == 1


@pytest.mark.parametrize("sender", [1, 2])
def test_a_sender_with_a_full_queue_keeps_the_token(ring: Ring3, sender: NodeId) -> None:
    ring.send(sender, *(b"%d" % number for number in range(300)))
    ring.cluster.run(0.2)
    assert ring.heard(3) == ring.heard(1) == ring.heard(2)
    assert len(ring.heard(3)) == 300
    assert ring.core(sender).stats.direct_mcast_tx > 250


def test_full_queues_of_two_are_sent_in_turns(ring: Ring3) -> None:
    for number in range(300):
        ring.core(2).ordering.queue.append((b"%d" % number, False, False))
        ring.core(3).ordering.queue.append((b"%d" % number, False, False))
    ring.send(2, b"a")
    ring.send(3, b"a")
    ring.cluster.run(0.3)
    assert ring.heard(3) == ring.heard(1) == ring.heard(2)
    assert len(ring.heard(3)) == 602


def test_safe_messages_are_delivered_everywhere(ring: Ring3) -> None:
    for nodeid in (1, 2, 3):
        ring.send(nodeid, b"safe %d" % nodeid, safe=True)
        ring.cluster.run(0.02)
        assert [ring.heard(other)[-1] for other in (1, 2, 3)] == [b"safe %d" % nodeid] * 3


def test_flow_control_counters_balance(ring: Ring3) -> None:
    for number in range(200):
        ring.send(number % 3 + 1, b"%d" % number)
        ring.cluster.run(RTT_S)
    ring.cluster.run(0.5)
    tokens = [packet for _, _, packet in ring.packets if isinstance(packet, OrfToken)]
    assert tokens[-1].fcc == tokens[-1].backlog == 0
    assert ring.core(1).ordering.window.released == ring.core(1).ordering.high == ring.core(3).ordering.window.released


def test_a_lost_loan_is_sent_again(ring: Ring3) -> None:
    lost: list[bytes] = []

    def drop(source: NodeId, target: NodeId, data: bytes) -> bool:
        if data[3] == 65 and not lost:
            lost.append(data)
            return True
        return False

    ring.cluster.drop = drop
    ring.send(2, b"a")
    ring.cluster.run(0.05)
    assert lost
    assert ring.heard(3) == [b"a"]


def test_a_duplicate_loan_is_acknowledged(ring: Ring3) -> None:
    ring.lend(2)
    loan = next(packet for _, _, packet in ring.packets if isinstance(packet, TokenLoan))
    ring.packets.clear()
    ring.hear(2, loan)
    assert ring.sent(TokenTaken) == [(2, 1)]
    assert ring.core(2).lending.holding


def test_unanswered_requests_end_in_a_hold_cancel(ring: Ring3) -> None:
    ring.cluster.drop = lambda source, target, data: data[3] == 64
    ring.send(2, b"a")
    ring.cluster.run(0.1)
    assert ring.sent(HoldCancel) == [(2, None)]
    assert ring.heard(3) == [b"a"]


def test_a_gap_makes_the_token_rotate(ring: Ring3) -> None:
    ring.cluster.drop = lambda source, target, data: target == 3 and data[3] == 1
    ring.send(1, b"a")
    ring.cluster.drop = lambda source, target, data: False
    ring.send(1, b"b")
    ring.cluster.run(0.02)
    assert ring.sent(HoldCancel) == [(3, None)]
    assert ring.heard(3) == [b"a", b"b"]


def lose_for_node_3(ring: Ring3, *payloads: bytes) -> None:
    """Send messages from node 1 and drop them on the way to node 3, whose peers support gap requests."""
    for nodeid in (1, 2):
        ring.core(3).membership.features[nodeid] |= FEATURE_GAPS
    ring.cluster.drop = lambda source, target, data: target == 3 and data[3] == 1
    for payload in payloads:
        ring.send(1, payload)
        # The network reorders.
        ring.cluster.run(RTT_S / 2)
    ring.cluster.drop = lambda source, target, data: False
    ring.packets.clear()


def test_a_gap_is_filled_by_the_sender_alone(ring: Ring3) -> None:
    lose_for_node_3(ring, b"a", b"b")
    ring.send(1, b"c")
    ring.cluster.run(2 * RTT_S)
    assert ring.heard(3) == [b"a", b"b", b"c"]
    assert ring.counts() == {"Mcast": 3, "Gap": 1}
    assert ring.sent(Mcast) == [(1, None), (1, 3), (1, 3)]


def test_a_missing_last_message_is_requested_from_the_token_sender(ring: Ring3) -> None:
    lose_for_node_3(ring, b"a")
    ring.cluster.run(QUIET_S + 3 * RTT_S)
    assert ring.heard(3) == [b"a"]
    assert ring.sent(Mcast) == [(2, 3)]


def test_frequent_messages_need_no_rotation_each(ring: Ring3) -> None:
    for _ in range(20):
        ring.send(1, b"a")
        ring.cluster.run(0.003)
    assert len(ring.heard(3)) == 20
    assert ring.counts()["OrfToken"] == 0


def test_a_gap_without_an_answer_makes_the_token_rotate(ring: Ring3) -> None:
    lose_for_node_3(ring, b"a")
    ring.cluster.drop = lambda source, target, data: data[3] == 70
    for _ in range(20):
        # Send often enough that the token hold does not expire.
        ring.send(1, b"b")
        ring.cluster.run(RTT_S)
    assert (3, None) in ring.sent(HoldCancel)
    assert ring.heard(3)[:2] == [b"a", b"b"]


def test_a_large_gap_is_left_to_the_token(ring: Ring3) -> None:
    lose_for_node_3(ring, *[b"a"] * (gaps.PACKETS_MAX + 1))
    ring.send(1, b"b")
    ring.cluster.run(0.1)
    assert not ring.sent(Gap)
    assert ring.heard(3) == ring.heard(1)


def test_retransmission_is_bounded_and_only_for_members(ring: Ring3) -> None:
    core = ring.core(1)
    first = core.ordering.high + 1
    lose_for_node_3(ring, *[b"a"] * 100)
    ring.hear(1, Gap(4, core.membership.ring, first, 1))
    ring.hear(1, Gap(3, RingId(1, core.membership.ring.seq - 4), first, 1))
    assert not ring.packets
    ring.hear(1, Gap(3, core.membership.ring, first, 100))
    assert ring.sent(Mcast) == [(1, 3)] * gaps.PACKETS_MAX


@pytest.mark.parametrize(("packets", "busy"), [(1, False), (3, False), (4, True)])
def test_a_large_ring_is_busy_only_where_a_rotation_pays(make_cluster: Any, packets: int, busy: bool) -> None:
    ring = Ring3(make_cluster, nodes=12)
    for nodeid in (2, 3):
        ring.core(nodeid).ordering.queue.extend([(b"a", False, False)] * packets)
    ring.hear(1, HoldCancel(2, ring.core(1).membership.ring))
    ring.cluster.run(0.1)
    assert len(ring.heard(12)) == 2 * packets
    assert any(isinstance(packet, OrfToken) and not packet.target for _, _, packet in ring.packets) == busy


def test_one_member_without_token_loans_disables_them(make_cluster: Any) -> None:
    ring = Ring3(make_cluster, off=(3,))
    for nodeid in (1, 2, 3):
        ring.send(nodeid, b"%d" % nodeid)
        ring.cluster.run(0.05)
    assert ring.heard(1) == [b"1", b"2", b"3"]
    assert ring.counts()["TokenAsk"] == ring.counts()["TokenLoan"] == 0


def test_without_loans_the_representative_still_sends_at_once(make_cluster: Any) -> None:
    ring = Ring3(make_cluster, off=(3,))
    assert ring.cluster.run(1.0, lambda: ring.core(1).lending.parked)
    ring.packets.clear()
    ring.send(1, b"a")
    assert ring.heard(1) == [b"a"]
    assert ring.counts() == {"Mcast": 1, "OrfToken": 1}


@pytest.mark.parametrize("nodeid", [1, 2, 3])
def test_token_loans_can_be_toggled_at_run_time(ring: Ring3, nodeid: NodeId) -> None:
    number = 0
    for direct in (False, True):
        ring.configure(nodeid, direct=direct)
        for sender in (2, 1, 3, 3, 2):
            number += 1
            ring.send(sender, b"%d" % number)
            ring.cluster.run(0.02)
        assert ring.heard(1) == ring.heard(2) == ring.heard(3)
        assert len(ring.heard(1)) == number


def test_a_lone_node_sends_without_a_rotation(make_cluster: Any) -> None:
    ring = Ring3(make_cluster, nodes=1)
    laps = ring.core(1).stats.laps
    for number in range(50):
        ring.send(1, b"%d" % number)
    assert len(ring.heard(1)) == 50
    assert ring.core(1).stats.laps == laps
    ring.send(1, b"safe", safe=True)
    ring.cluster.run(0.01)
    assert ring.heard(1)[-1] == b"safe"


def test_implausible_loan_packets_are_ignored(ring: Ring3) -> None:
    core = ring.core(1)
    before = core.ordering.my_token_seq, core.lending.seq, core.lending.parked
    sane = TokenLoan(2, core.membership.ring, core.ordering.my_token_seq + 5, core.lending.seq, 0, 0, Lap.NONE)
    for packet in (
        sane,  # nothing was lent
        replace(sane, sender=77),
        replace(sane, ring=RingId(9, 9)),
        TokenAsk(77, core.membership.ring, 2, core.ordering.my_token_seq, 0),
        TokenAsk(2, core.membership.ring, 77, core.ordering.my_token_seq, 0),
        TokenAsk(2, RingId(9, 9), 2, core.ordering.my_token_seq, 0),
        TokenAsk(2, core.membership.ring, 1, core.ordering.my_token_seq, 0),
        TokenTaken(2, core.membership.ring, 0),
    ):
        ring.hear(1, packet)
    assert (core.ordering.my_token_seq, core.lending.seq, core.lending.parked) == before
    assert core.stats.implausible_tokens == 2
    assert not ring.packets
    other = ring.core(3)
    sane = TokenLoan(
        1, other.membership.ring, other.ordering.my_token_seq + 5, other.ordering.passed_seq, 0, 0, Lap.NONE
    )
    for packet in (
        replace(sane, seq=other.ordering.window.released + 20_000),
        replace(sane, seq=other.ordering.passed_seq, base=other.ordering.passed_seq + 1),
        replace(sane, sender=3),
    ):
        ring.hear(3, packet)
    assert not other.lending.holding
    assert other.stats.implausible_tokens == 3


def test_trailing_bytes_after_a_loan_are_ignored(ring: Ring3) -> None:
    loan = TokenLoan(1, ring.core(1).membership.ring, 1, 2, 2, 3, Lap.ONE)
    data = encode_token_loan(loan)
    assert decode_packet(data + b"xx") == loan


def test_messages_have_one_number_each(ring: Ring3) -> None:
    for number in range(60):
        ring.send(number * 7 % 3 + 1, b"%d" % number)
        ring.cluster.run(0.0002)
    ring.cluster.run(0.3)
    numbers = [packet.seq for _, _, packet in ring.packets if isinstance(packet, Mcast)]
    assert len({(p.seq, p.raw) for _, _, p in ring.packets if isinstance(p, Mcast)}) == len(set(numbers)) == 60
    assert ring.heard(1) == ring.heard(2) == ring.heard(3)


numbers = st.integers(-3, 3) | st.integers(0, 600) | st.sampled_from((1 << 31, (1 << 32) - 1))


@given(data=st.data())
@settings(max_examples=40, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_the_ring_continues_or_reforms_whatever_a_member_claims(make_cluster: Any, data: st.DataObject) -> None:
    ring = Ring3(make_cluster, leases=data.draw(st.sampled_from((0, 3))))
    for _ in range(data.draw(st.integers(1, 12))):
        target, sender, third = (data.draw(st.integers(1, 3)) for _ in range(3))
        core = ring.core(target)
        token_seq = (core.ordering.my_token_seq + data.draw(numbers)) & 0xFFFFFFFF
        seq, base = (max(0, core.ordering.passed_seq + data.draw(numbers)) & 0xFFFFFFFF for _ in range(2))
        age_us, waiting = abs(data.draw(numbers)), tuple(data.draw(st.lists(st.integers(0, 4), max_size=4)))
        claims: tuple[Packet, ...] = (
            TokenAsk(sender, core.membership.ring, third, token_seq, data.draw(st.integers(0, 255))),
            TokenLoan(sender, core.membership.ring, token_seq, seq, base, age_us, Lap(third - 1), waiting),
            TokenTaken(sender, core.membership.ring, token_seq),
            Gap(sender, core.membership.ring, seq, data.draw(st.integers(0, 255))),
        )
        if sender != target:
            ring.hear(target, data.draw(st.sampled_from(claims)))
        ring.send(third, b"x")
        ring.cluster.run(data.draw(st.sampled_from((0.0, 0.001, 0.01))))
    # A message sent on a forged loan may reuse a sequence number and be lost, as with a forged rotating token.
    ring.cluster.run(0.05)
    assert ring.cluster.run(30.0, ring.cluster.formed)
    ring.send(3, b"last")
    assert ring.cluster.run(30.0, lambda: all(b"last" in ring.heard(nodeid) for nodeid in (1, 2, 3)))


def test_a_reply_to_a_delivered_message_is_sent_at_once(ring: Ring3) -> None:
    member = ring.cluster.members[1]

    def answer(sender: NodeId, payload: bytes) -> None:
        type(member).packet_delivered(member, sender, payload)
        if payload == b"question":
            assert member.ring.submit(b"answer", False)

    member.packet_delivered = answer
    ring.send(1, b"question")
    assert ring.core(1).lending.wanted
    assert member.ring.next_deadline() == -inf
    ring.send(1)
    assert ring.heard(1) == [b"question", b"answer"]
    assert ring.counts() == {"Mcast": 2}


def test_a_token_that_cannot_stay_parked_rotates_for_the_representative(ring: Ring3) -> None:
    ring.core(1).lending.restable = False
    ring.send(1, b"a")
    assert ring.counts() == {"OrfToken": 1}
    ring.cluster.run(10 * RTT_S)
    assert ring.heard(1) == ring.heard(3) == [b"a"]


def test_a_node_that_left_stops_requesting_the_token(ring: Ring3) -> None:
    ring.cluster.drop = lambda source, target, data: data[3] in (64, 65)
    ring.send(2, b"a")
    ring.cluster.members[2].ring.leave(ring.cluster.now)
    ring.cluster.perform(ring.cluster.members[2])
    ring.packets.clear()
    ring.cluster.run(0.1)
    assert not [packet for source, _, packet in ring.packets if source == 2]


def test_only_the_borrower_can_acknowledge_a_loan(ring: Ring3) -> None:
    ring.cluster.drop = lambda source, target, data: data[3] == 65
    ring.send(2, b"a")
    assert ring.cluster.run(RTT_S, lambda: ring.core(1).lending.loan_out)
    direct = ring.core(1).lending
    for nodeid, out in ((3, True), (2, False)):
        ring.hear(1, TokenTaken(nodeid, ring.core(1).membership.ring, direct.given_token_seq))
        assert direct.loan_out is out


def test_fewer_large_packets_are_sent_between_rotations(ring: Ring3) -> None:
    core = ring.core(1)
    assert packets_max(core) == PACKETS_MAX
    core.payload_size = 8900
    assert packets_max(core) == 117


def test_a_holder_that_sees_a_newer_message_gives_up_the_token(ring: Ring3) -> None:
    core = ring.core(3)
    ring.send(1, b"x")
    ring.hear(
        3,
        TokenLoan(
            1,
            core.membership.ring,
            core.ordering.my_token_seq + 1,
            core.ordering.passed_seq,
            core.ordering.passed_seq,
            0,
            Lap.NONE,
        ),
    )
    assert core.lending.holding
    ring.cluster.run(RTT_S)
    assert not core.lending.holding
    ring.send(3, b"last")
    ring.cluster.run(10 * RTT_S)
    assert ring.heard(1) == ring.heard(2) == ring.heard(3) == [b"x", b"last"]


@given(nodes=st.integers(3, 12), older=st.booleans(), data=st.data())
@generated
def test_waiting_members_are_served_in_order_or_by_a_rotation(
    make_cluster: Any, nodes: int, older: bool, data: st.DataObject
) -> None:
    limit = 1 if older else max(2, nodes // 2)
    others = data.draw(st.permutations(range(2, nodes + 1)))
    for askers in (others[:limit], others[: limit + 1]):
        ring = steady_ring(make_cluster, nodes, older=older)
        ring.ask(1, *askers)
        ring.cluster.run(nodes * RTT_S)
        if len(askers) <= limit:
            assert ring.loans() == [(asker, tuple(askers[at + 1 :])) for at, asker in enumerate(askers)]
            assert ring.counts() - Counter(MergeDetect=1) == {"TokenLoan": len(askers), "Mcast": len(askers)}
            assert ring.heard(1) == [b"%d" % asker for asker in askers]
        else:
            assert not ring.loans()
            assert ring.heard(1) == [b"%d" % asker for asker in sorted(askers)]


@given(waiting=st.lists(st.sampled_from((0, 2, 3, 4, 5, 6, 77)), max_size=32))
@generated
def test_a_received_waiting_list_goes_before_recorded_asks(make_cluster: Any, waiting: list[NodeId]) -> None:
    ring = steady_ring(make_cluster, 8)
    ring.ask(1, 2)
    loan = ring.packets.pop()[2]
    ring.ask(2, 4, 3)
    ring.hear(2, replace(loan, waiting=tuple(waiting)))
    first, *others = dict.fromkeys(nodeid for nodeid in (*waiting, 4, 3) if nodeid not in (0, 2, 77))
    assert ring.loans() == [(first, tuple(others))]


def test_a_member_dropped_from_the_waiting_list_asks_again(make_cluster: Any) -> None:
    ring = steady_ring(make_cluster, 6)
    ring.ask(1, 2, 3, 4)
    ring.hear(2, replace(ring.packets[-1][2], waiting=()))
    ring.cluster.run(ring.core(3).loan_answer_s / 2 + 3 * RTT_S)
    assert sorted(ring.heard(6)) == [b"2", b"3", b"4"]


def test_a_loan_returned_for_a_rotation_has_no_waiting_list(make_cluster: Any) -> None:
    ring = steady_ring(make_cluster, 6)
    ring.ask(1, 2, 3, 4)
    ring.send(2, b"safe", safe=True)
    ring.cluster.run(10 * RTT_S)
    assert ring.loans()[:2] == [(2, (3, 4)), (1, ())]
    assert ring.heard(6) == [b"2", b"safe", b"3", b"4"]


def test_later_asks_go_to_the_end_of_the_waiting_list(make_cluster: Any) -> None:
    ring = steady_ring(make_cluster, 6)
    ring.ask(1, 2, 3, 4)
    ring.ask(1, 5)
    ring.send(1, b"1")
    ring.cluster.run(3 * RTT_S)
    assert ring.sent(TokenAsk) == [(1, 4), (1, 4)]
    assert ring.heard(6) == [b"2", b"3", b"4", b"5", b"1"]


@pytest.mark.parametrize("older", [False, True])
def test_a_waiting_member_records_asks(make_cluster: Any, older: bool) -> None:
    ring = steady_ring(make_cluster, 4, older=older)
    ring.ask(1, 2)
    ring.ask(2, 3)
    assert ring.sent(TokenAsk) == ([(2, 1)] if older else [])
    ring.cluster.run(3 * RTT_S)
    assert ring.heard(4) == [b"2", b"3"]


@pytest.mark.parametrize("count", range(2, 6))
def test_members_that_wait_for_each_other_are_served(make_cluster: Any, count: int) -> None:
    ring = steady_ring(make_cluster, 6)
    for at in range(count):
        ring.core(2 + at).lending.holder = 2 + (at + 1) % count
        ring.send(2 + at, b"a")
    ring.cluster.run(ring.core(2).loan_answer_s / 2 + 5 * RTT_S)
    assert ring.heard(1) == [b"a"] * count


@pytest.mark.parametrize("hops", range(HOPS_MAX + 2))
def test_an_ask_is_forwarded_four_times_at_most(ring: Ring3, hops: int) -> None:
    ring.hear(2, TokenAsk(3, ring.core(3).membership.ring, 3, ring.core(3).ordering.my_token_seq, hops))
    assert ring.counts() == {"TokenAsk" if hops < 4 else "HoldCancel": 1}


@given(nodes=st.integers(3, 8), sign=st.sampled_from(("none", "gap", "aru")), recent=st.booleans())
@example(nodes=20, sign="gap", recent=True)
@settings(generated, max_examples=12)
def test_the_quiet_time_depends_on_recent_loss(make_cluster: Any, nodes: int, sign: str, recent: bool) -> None:
    ring = steady_ring(make_cluster, nodes)
    lending = ring.core(1).lending
    if sign == "gap":
        ring.hear(1, Gap(3, ring.core(1).membership.ring, 1, 1))
    elif sign == "aru":
        lose_for_node_3(ring, b"lost")
    ring.cluster.run(LOSS_MEMORY_S + (-1 if recent else 1))
    assert ring.cluster.run(1.0, lambda: not lending.parked)
    assert ring.cluster.run(1.0, lambda: lending.parked)
    sent_at = ring.cluster.now
    ring.send(1, b"a")
    assert ring.cluster.run(1.0, lambda: not lending.parked)
    quiet_s = LOSSY_QUIET_S if recent and sign != "none" else QUIET_S
    assert ring.cluster.now - sent_at == pytest.approx(max(quiet_s, 0.003 * (nodes - 16)))


@given(largest=st.integers(1, 60_000), senders=st.lists(st.integers(1, 3), min_size=1, max_size=3))
@example(largest=60_000, senders=[2, 3])
@settings(generated, max_examples=10)
def test_the_token_rotates_after_the_byte_limit(make_cluster: Any, largest: int, senders: list[NodeId]) -> None:
    ring, random = steady_ring(make_cluster, 3), Random(largest)
    ring.cluster.delays_s = (1e-6, 1e-6)
    for nodeid in (1, 2, 3):
        ring.core(nodeid).payload_size = 64_000
    for _ in range(2):
        ring.packets.clear()
        laps = ring.core(1).stats.laps
        while ring.core(1).stats.laps == laps:
            ring.send(random.choice(senders), bytes(random.randint(1, largest)))
            ring.cluster.run(1e-4)
        sizes = [len(packet.raw) for _, _, packet in ring.packets if isinstance(packet, Mcast)]
        assert sum(sizes) <= BYTES_MAX
        assert len(sizes) == PACKETS_MAX or sum(sizes) > BYTES_MAX - 64_000


def test_missing_messages_count_with_the_maximum_size(ring: Ring3) -> None:
    core = ring.core(1)
    core.payload_size = BYTES_MAX // 16
    for missing in range(17):
        core.lending.seq = core.ordering.aru + missing
        assert packets_max(core) == 16 - missing
