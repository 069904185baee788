"""Deduplication accepts each message once despite loss, duplication or reordering, from any initial number."""

from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.knet.packets import PACKET_SIZE_MAX, SEQUENCE_MAX
from totemd.knet.peer import UNFINISHED_MAX, Peer
from totemd.seal.window import WINDOW_SIZE

numbers = st.integers(1, SEQUENCE_MAX)


def after(number, steps):
    """Return the sequence number `steps` messages later, with wraparound."""
    return (number + steps - 1) % SEQUENCE_MAX + 1


@given(first=numbers, told=st.booleans())
def test_a_new_node_accepts_any_initial_sequence_number(first, told):
    peer = Peer(2)
    if told:
        peer.has_sent(first)
    assert [peer.take(after(first, step)) for step in (1, 2, 2, 3, 1)] == [True, True, False, True, False]


@given(first=numbers, steps=st.lists(st.integers(1, 3000), min_size=1, max_size=60), data=st.data())
def test_sequence_restart_loses_and_repeats_nothing(first, steps, data):
    """Includes lost messages and late duplicates."""
    peer = Peer(2)
    sent, late = first, []
    assert peer.take(first)
    for step in steps:
        sent = after(sent, step)
        late = [(number, behind + step) for number, behind in late if behind + step < WINDOW_SIZE] + [(sent, 0)]
        assert peer.take(sent)
        number, _ = data.draw(st.sampled_from(late))
        assert not peer.take(number)


@given(st.permutations(range(40)), numbers)
def test_reordered_packets_are_accepted_once(order, first):
    peer = Peer(2)
    peer.take(first)
    assert all(peer.take(after(first, 1 + step)) for step in order)
    assert not any(peer.take(after(first, 1 + step)) for step in order)


@given(before=numbers, start=st.integers(1, 20))
def test_an_announced_restart_loses_nothing(before, start):
    peer = Peer(2)
    for step in range(20):
        peer.take(after(before, step))
    peer.note_restart()
    assert all(peer.take(start + step) for step in range(20))


@given(before=numbers, start=numbers)
def test_after_a_missed_restart_only_recent_numbers_are_rejected(before, start):
    peer = Peer(2)
    heard = {after(before, step) for step in range(50)}
    assert all(peer.take(number) for number in sorted(heard, key=lambda number: (number - before) % SEQUENCE_MAX))
    again = [after(start, step) for step in range(50)]
    assert [number for number in again if not peer.take(number)] == [number for number in again if number in heard]


def test_sparse_sequence_numbers_are_accepted():
    peer = Peer(2)
    number = 1
    for _ in range(50):
        assert peer.take(number)
        for _ in range(8):
            number = after(number, 8191)
            peer.has_sent(number)


def test_a_late_sequence_number_report_changes_nothing():
    peer = Peer(2)
    assert peer.take(30000)
    peer.has_sent(20000)
    assert not peer.take(30000)
    assert peer.take(30001)


@pytest.mark.parametrize("order", list(permutations((1, 2, 3))))
def test_fragments_are_reassembled_once_in_any_order(order):
    peer = Peer(2)
    parts = {1: b"one ", 2: b"two ", 3: b"three"}
    made = [peer.add_fragment(7, 3, position, parts[position]) for position in order for _ in range(2)]
    assert [whole for whole in made if whole is not None] == [b"one two three"]
    assert all(peer.add_fragment(7, 3, position, parts[position]) is None for position in order)
    assert not peer.take(7)


def test_a_missing_or_invalid_fragment_yields_no_packet():
    peer = Peer(2)
    made = [peer.add_fragment(7, 3, position, b"x") for position in (0, 1, 2, 4, 255, 1, 2)]
    assert made == [None] * 7
    assert peer.add_fragment(7, 3, 3, b"x") == b"xxx"


def test_fragments_of_two_messages_are_never_mixed():
    """A node is killed while sending message 7, and reuses that number after its restart."""
    peer = Peer(2)
    assert peer.add_fragment(7, 2, 1, b"old") is None
    peer.note_restart()
    assert peer.add_fragment(7, 2, 2, b"new") is None
    assert peer.add_fragment(7, 2, 1, b"the ") == b"the new"
    assert peer.add_fragment(8, 2, 1, b"old") is None
    assert peer.add_fragment(8, 3, 2, b"new") is None
    assert peer.add_fragment(8, 2, 2, b"er") == b"older"


def test_an_oversized_message_is_dropped():
    peer = Peer(2)
    half = bytes(PACKET_SIZE_MAX // 2)
    assert peer.add_fragment(7, 2, 1, half) is None
    assert len(peer.add_fragment(7, 2, 2, half)) == PACKET_SIZE_MAX
    assert peer.add_fragment(8, 3, 1, half) is None
    assert peer.add_fragment(8, 3, 2, half) is None
    with pytest.raises(ValueError, match="too long"):
        peer.add_fragment(8, 3, 3, b"x")


def test_the_oldest_of_too_many_unfinished_messages_is_given_up():
    peer = Peer(2)
    for number in range(1, UNFINISHED_MAX + 2):
        assert peer.add_fragment(number, 2, 1, b"a") is None
    assert [peer.add_fragment(number, 2, 2, b"b") for number in (2, UNFINISHED_MAX + 1)] == [b"ab", b"ab"]
    assert peer.add_fragment(1, 2, 2, b"b") is None
