"""The messages that the commands exchange when an existing ring is adopted as a managed cluster."""

from collections.abc import Mapping
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.errors import BadPacket, OperatorError
from totemd.ids import NodeId
from totemd.managed.adoption import (
    Go,
    Leader,
    LeaderAnnouncement,
    Message,
    Offer,
    OfferRejected,
    Ready,
    Registration,
    WrongCode,
    code_of,
    decode,
    encode,
    keys_in,
    parse_code,
)
from worlds.joining_world import identity

SECRET, OTHER = bytes(range(16)), bytes(16)
KEYS = b"a key ring"


def card(number: int) -> Registration:
    owner = identity(number)
    return Registration(f"n{number}", owner.uuid, owner.public_key, "1.0", bytes(16))


def leader() -> Leader:
    def compose(cards: Mapping[NodeId, Registration]) -> str:
        return " ".join(sorted(card.name for card in cards.values()))

    return Leader(frozenset((1, 2, 3)), 1, card(1), identity(1), KEYS, compose, Random(1).randbytes)


def test_a_code_is_read_as_it_was_printed() -> None:
    assert parse_code(f" {code_of(SECRET)}\n") == SECRET
    assert parse_code(f"On each other node:\n  totemctl cluster adopt {code_of(SECRET)}\nNothing changes") == SECRET
    assert parse_code(f'{{"code": "{code_of(SECRET)}", "nodes": []}}') == SECRET
    for text in ("", "totemd1-abc", code_of(SECRET)[:-1], code_of(SECRET) + "1"):
        with pytest.raises(OperatorError, match="invalid code"):
            parse_code(text)


@pytest.mark.parametrize(
    "message",
    [
        LeaderAnnouncement(bytes(16)),
        card(2),
        Offer(OTHER, identity(1).public_key, "text", {1: bytes(60)}),
        Ready(OTHER),
        OfferRejected(OTHER, "why"),
        Go(OTHER),
    ],
)
def test_only_messages_with_the_right_code_are_accepted(message: Message) -> None:
    data = encode(SECRET, 7, message)
    assert decode(SECRET, 7, data) == message
    if isinstance(message, LeaderAnnouncement):
        with pytest.raises(WrongCode):
            decode(OTHER, 7, data)
    else:
        assert decode(OTHER, 7, data) is None
        assert decode(SECRET, 8, data) is None, "it was said by node 7"


@given(st.binary(max_size=200))
def test_garbage_raises_only_the_expected_errors(data: bytes) -> None:
    with pytest.raises((BadPacket, WrongCode)):
        decode(SECRET, 1, data)


def test_the_key_is_encrypted_for_each_node_separately() -> None:
    one = leader()
    one.receive(2, card(2))
    assert one.next_offer() is None
    assert one.missing == {3}
    one.receive(3, card(3))
    offer = one.next_offer()
    assert offer is not None
    assert offer.text == "n1 n2 n3"
    assert [keys_in(offer, number, identity(number)) for number in (1, 2, 3)] == [KEYS] * 3
    with pytest.raises(BadPacket):
        keys_in(offer, 2, identity(3))
    assert KEYS not in encode(SECRET, 1, offer)


def test_only_acks_of_the_current_offer_count() -> None:
    one = leader()
    for number in (2, 3):
        one.receive(number, card(number))
    first = one.next_offer()
    assert first is not None
    for number in (1, 2, 3):
        assert not one.complete
        one.receive(number, Ready(first.ident))
    assert one.complete
    # A node that reconnects starts from scratch.
    one.gone(3)
    assert not one.complete
    one.receive(3, card(3))
    second = one.next_offer()
    assert second is not None
    for number in (1, 2, 3):
        one.receive(number, Ready(first.ident))
    assert not one.complete
    one.receive(2, OfferRejected(second.ident, "the disk is full"))
    assert one.unfit == {2: "the disk is full"}
