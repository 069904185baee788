"""The acknowledgements and repetitions that are left out ([SEQ-33])."""

from itertools import product
from types import SimpleNamespace

import pytest
from watched_ring import HOP_S, WatchedRing

from totemd.groups.packing import Packer
from totemd.wire.packets import Mcast, PacketType
from totemd.wire.sequencing import ASKS_CONFIRMERS, ASKS_OFFSET, Progress, Refusal, Submission
from worlds.detector_world import formed
from worlds.scripted_ring import BOTH, HEADER, ROUND_TRIP_S, ScriptedNode, mcast, submission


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
    submitted = [send_and_order(member, needs_confirmation=needed) for needed in (True, False, True)]
    assert [packet.needs_confirmation for packet in submitted] == [True, False, True]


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
