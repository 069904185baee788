"""The acknowledgements and repetitions that are left out, and what is withheld instead ([SEQ-33], [SEQ-34])."""

from itertools import product
from random import Random
from types import SimpleNamespace

import pytest
from watched_ring import HOP_S, WatchedRing

from markers import slow
from totemd.groups.packing import Packer
from totemd.wire.packets import Mcast, PacketType
from totemd.wire.sequencing import ASKS_ALL, ASKS_CONFIRMERS, ASKS_OFFSET, Progress, Refusal, Submission
from worlds.detector_world import formed
from worlds.scripted_ring import BOTH, HEADER, ROUND_TRIP_S, ScriptedNode, appointment, mcast, submission


def asks(node, flag=ASKS_CONFIRMERS):
    """Return for each new message whether it has this flag."""
    return [bool(message.raw[ASKS_OFFSET] & flag) for message in node.packets(Mcast)]


def asked(node):
    return [sent.target for sent in node.take(Progress) if sent.packet.asks]


def send_and_order(node, **options):
    """Let a member send a packet and see it ordered. Return the submission."""
    node.send(**options)
    (submitted,) = node.packets(Submission)
    node.receive(mcast(node.core.ordering.aru + 1, node.core.me, number=submitted.this_seqno))
    return submitted


def test_exempt_packets_ask_nobody_and_are_delivered_at_once():
    node = ScriptedNode(5, sequencer=1)
    for index in range(3):
        node.send(needs_confirmation=False)
        node.receive(submission(2, index, 10 + index, needs_confirmation=False))
        node.wait(2 * ROUND_TRIP_S)
    assert (asks(node), asked(node), len(node.delivered)) == ([False] * 6, [], 6)


@pytest.mark.parametrize("needs_confirmation", BOTH)
def test_the_exemption_is_chosen_when_a_client_joins(needs_confirmation):
    world = formed(4)
    life = world.lives[3]
    cpg = life.node.cpg
    received = []
    client = SimpleNamespace(push=received.append)
    life.call(lambda: cpg.join(client, b"store", 7, needs_confirmation=needs_confirmation))
    world.run(0.6)
    received.clear()
    reports = []
    transmit = world.transmit

    def count(host, target, data, *, unicast):
        if unicast and data[3] == PacketType.PROGRESS:
            reports.append(data)
        transmit(host, target, data, unicast=unicast)

    world.transmit = count
    life.call(lambda: cpg.multicast(client, b"a"))
    world.run(0.05)
    life.call(lambda: cpg.multicast_all(client, [b"b"]))
    world.run(0.05)
    assert (len(received), len(reports)) == (2, 4 if needs_confirmation else 0)


def test_exempt_packets_do_not_weaken_the_others():
    sequencer = ScriptedNode(5, sequencer=1)
    sequencer.receive(submission(2, 0, 10), submission(3, 0, 20, needs_confirmation=False))
    assert asks(sequencer) == [False, True]
    member = ScriptedNode(5, me=2, sequencer=1)
    submitted = []
    for needs_confirmation in (True, False, True):
        sequencer.send(needs_confirmation=needs_confirmation)
        submitted.append(send_and_order(member, needs_confirmation=needs_confirmation))
    assert len(sequencer.delivered) == 4
    assert [(packet.needs_confirmation, packet.seen) for packet in submitted] == [(True, 0), (False, 0), (True, 2)]


def test_a_packet_needs_confirmation_if_any_of_its_messages_does():
    packer = Packer(100)
    for first, second in product((True, False), BOTH):
        packer.add(b"", b"a", False, first)
        packer.add(b"", b"b", False, second)
        shared, *fragments = packer.add(b"", bytes(300), False, second)
        assert shared.needs_confirmation == (first or second)
        assert {fragment.needs_confirmation for fragment in fragments} == {second}


@pytest.mark.parametrize("writers", [(2, 2), (2, 3, 4)], ids=str)
def test_a_large_minority_delivers_one_message_of_all_its_occasional_writers_together(make_cluster, writers):
    ring = WatchedRing(make_cluster, 16)
    ring.cluster.partition(ring.nodes[:7], ring.nodes[7:])
    before = len(ring.delivered(5))
    for writer in writers:
        ring.send(writer)
        ring.run(6 * HOP_S)
    assert len(ring.delivered(5)) - before == 1


def test_a_member_collects_an_earlier_terms_confirmation_before_it_delivers_its_next_message():
    node = ScriptedNode(16, me=2, sequencer=1)
    send_and_order(node)
    node.receive(appointment(3, 16))
    assert asked(node) == []
    second = send_and_order(node)
    assert (second.seen, asked(node)) == (0, [*range(3, 11)])
    node.report(range(3, 10), 2)
    node.report([10], 1)
    node.wait(1.5 * ROUND_TRIP_S)
    node.send()
    assert (len(node.delivered), asked(node), node.packets(Submission)) == (1, [10], [])
    node.report([10], 2)
    assert len(node.delivered) == 2
    assert [packet.seen for packet in node.packets(Submission)] == [4]


@pytest.mark.parametrize("flag", [0, ASKS_ALL, ASKS_CONFIRMERS])
def test_a_member_relies_on_a_new_sequencer_only_if_that_has_asked_the_confirmers(flag):
    node = ScriptedNode(16, me=2, sequencer=1)
    send_and_order(node)
    node.receive(appointment(3, 16), mcast(4, asks=flag), mcast(5))
    second = send_and_order(node)
    expected = (2, 0, 4) if flag == ASKS_CONFIRMERS else (0, 8, 3)
    assert (second.seen, len(asked(node)), len(node.delivered)) == expected


@pytest.mark.parametrize("successor", [2, 3])
def test_a_new_term_gives_no_second_unconfirmed_message(successor):
    node = ScriptedNode(7, me=2, sequencer=1)
    send_and_order(node)
    node.receive(appointment(3, successor))
    if successor == 2:
        node.send()
    else:
        send_and_order(node)
    node.report([1, 3])
    assert len(node.delivered) == 1
    node.report([4])
    assert len(node.delivered) == 2


@pytest.mark.parametrize("seed", [0, *slow(*range(1, 20))])
def test_each_waiting_writer_in_a_large_minority_gets_one_message_back(make_cluster, seed):
    random = Random(seed)
    ring = WatchedRing(make_cluster, 24 if seed % 2 else 16, seed=seed)
    half = len(ring.nodes) // 2
    ring.cluster.partition(ring.nodes[:half], ring.nodes[half:])
    writers = random.sample(ring.nodes[:half], 1 + seed % 5)
    for _ in range(30):
        writer = random.choice(writers)
        if set(ring.sent[writer]) <= set(ring.delivered(writer)):
            ring.send(writer)
        ring.run(random.choice((0.5, 3)) * HOP_S)
    assert max(len(set(ring.sent[writer]) & set(ring.delivered(writer))) for writer in writers) == 1
    if seed:
        ring.judge()


def test_the_open_packet_goes_on_filling_while_the_window_is_too_full_for_the_next():
    node = ScriptedNode(sequencer=1, waits=True)
    node.send(12, 1050 - HEADER)
    assert len(node.take(Mcast)) == 11
    node.calls.clear()
    node.ring.request_token()
    node.wait(0)
    assert "token_received" not in [name for name, _ in node.calls]


@pytest.mark.parametrize("needs_confirmation", BOTH)
def test_a_refused_submission_keeps_its_need_for_confirmation(needs_confirmation):
    node = ScriptedNode(5, me=2, sequencer=1)
    node.send(needs_confirmation=needs_confirmation)
    (first,) = node.packets(Submission)
    node.receive(Refusal(1, first.ring, first.term, first.index, first.stamp + 1))
    (second,) = node.packets(Submission)
    assert second.stamp > first.stamp
    assert second.needs_confirmation == needs_confirmation
