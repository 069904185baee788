"""Bundles, against the specification's definition."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.errors import BadPacket
from totemd.ids import RingId
from totemd.wire.packets import ORDINARY, bundled, decode_packet, encode_mcast, unbundled
from totemd_protocol.totem import BUNDLE


def mcasts(sizes):
    return [encode_mcast(2, ORDINARY, seq, seq, RingId(1, 4), 0, bytes(size)) for seq, size in enumerate(sizes, 1)]


@given(st.lists(st.integers(0, 1500), max_size=20), st.integers(0, 5000))
def test_bundles_keep_the_order_and_the_limit(sizes, limit):
    messages = mcasts(sizes)
    datagrams = bundled(1, messages, limit)
    assert [message for data in datagrams for message in unbundled(data)] == messages
    for data in set(datagrams) - set(messages):
        assert len(data) <= limit
        assert BUNDLE.parse(data).messages == unbundled(data)


def test_a_damaged_bundle_is_dropped_whole():
    first, second = mcasts([10, 10])
    (data,) = bundled(1, [first, second], 1000)
    (nested,) = bundled(1, [data, first], 1000)
    for damaged in [nested, data + b"\0", *(data[:size] for size in range(len(data)))]:
        assert unbundled(damaged) == [damaged]
        with pytest.raises(BadPacket):
            decode_packet(damaged)
