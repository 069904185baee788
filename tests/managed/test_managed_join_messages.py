"""Join messages: encoding round trips and malformed input."""

from dataclasses import replace

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.errors import BadPacket
from totemd.managed.join.messages import (
    Hello,
    Message,
    Proof,
    Prove,
    Refused,
    Report,
    Reservation,
    Stored,
    Welcome,
    decode,
    encode,
)
from totemd.managed.join.probe import ProbeOrder, Target

HELLO = Hello(1, b"s" * 32, "sea", "ling", b"u" * 16, b"k" * 32, "192.0.2.2", 1, None, 2)
ORDER = ProbeOrder(b"p" * 16, b"k" * 32, 5405, "239.192.1.1", 1, 1452, (Target(1, "hake", "192.0.2.1"),))
MESSAGES: tuple[Message, ...] = (
    HELLO,
    Refused("busy", ("one", "two")),
    Prove(b"k" * 32, b"b" * 81),
    Proof(b"v" * 32),
    ORDER,
    replace(ORDER, further=(replace(ORDER, port=5407, link=1), replace(ORDER, port=5411, link=3))),
    Report((), (), ((1, "198.51.100.2"),)),
    Report(()),
    Report(("a problem",)),
    Report((), ((1, 1, b"a" * 16), (2, 3, b"b" * 16))),
    Reservation(2, b"record", b"keys", 300),
    Reservation(2, b"record", b"keys", 300, b"guards"),
    Stored(),
    Welcome(),
)


OPTIONAL: dict[type, tuple[str, ...]] = {
    Reservation: ("guards",),
    Hello: ("nodeid", "newest"),
    Report: ("proofs", "links"),
    ProbeOrder: ("further",),
}
"""Fields whose absence means something."""


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_messages_round_trip(message: Message) -> None:
    data = encode(message)
    assert int.from_bytes(data[:4], "big") == len(data) - 4
    assert decode(data[4:]) == message


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_every_field_is_needed_and_checked(message: Message) -> None:
    fields = msgpack.unpackb(encode(message)[4:])
    for name in fields:
        without = msgpack.packb({key: value for key, value in fields.items() if key != name})
        if name not in OPTIONAL.get(type(message), ()):
            with pytest.raises(BadPacket):
                decode(without)
        wrongs: tuple[object, ...] = ({}, 1.5, [[]], b"x" * 70_000, "x" * 70_000, -1, True)
        for wrong in wrongs:
            data = msgpack.packb({**fields, name: wrong})
            if name in ("record", "guards") and isinstance(wrong, bytes):
                continue
            with pytest.raises(BadPacket):
                decode(data)


@given(st.binary(max_size=300))
@settings(max_examples=examples(100))
def test_arbitrary_bytes_are_rejected(data: bytes) -> None:
    with pytest.raises(BadPacket):
        decode(data)


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text(max_size=5) | st.binary(max_size=40),
        lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=8), inner, max_size=5),
        max_leaves=10,
    ),
    st.sampled_from(["hello", "probe", "report", "reserved", "refused", "prove", "proof", "other"]),
)
@settings(max_examples=examples(150))
def test_arbitrary_maps_are_rejected_or_round_trip(value: object, word: str) -> None:
    fields = value if isinstance(value, dict) else {"members": value, "reasons": value, "problems": value}
    try:
        message = decode(msgpack.packb({**fields, "do": word}))
    except BadPacket:
        return
    assert decode(encode(message)[4:]) == message


def test_depth_and_size() -> None:
    for data in (
        b"\x91" * 2000,
        b"\x81\xa2do" + b"\x91" * 500,
        msgpack.packb({"do": ["hello"]}),
        msgpack.packb({1: 2}),
    ):
        with pytest.raises(BadPacket):
            decode(data)
