"""The encoding of member records."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.errors import BadPacket
from totemd.ids import RingId
from totemd.limits import MEMBER_RECORD_BYTES_MAX
from totemd.wire import member_records as wire
from totemd.wire.packets import ENCAPSULATED, ORDINARY, encode_mcast
from totemd_protocol.describe import describe

ENTRIES = st.dictionaries(st.text(st.characters(max_codepoint=255), max_size=64), st.binary(max_size=200), max_size=8)
SIGHTINGS = st.lists(st.tuples(st.integers(0, 3), st.sampled_from([0, 0xF0]), st.sampled_from([0, 0x60])), max_size=384)

EXAMPLE = wire.Introduction(7, {"version": b"1.0", "a.b": b""}, ((3, 0xF0, 0x60), (3, 0xF0, 0x60), (0, 0, 0)))
ENCODED = bytes.fromhex("0700000000000000 0200 020003f060 0100000000") + b"\7\3\0version1.0" + b"\3\0\0a.b"


def test_the_layout_is_as_specified():
    assert wire.encode_introduction(EXAMPLE) == ENCODED
    assert wire.encode_revision(7, {"a.b": b"c"}) == b"\7\0\0\0\0\0\0\0\3\1\0a.bc"


@given(st.integers(0, 2**64 - 1), ENTRIES, SIGHTINGS)
def test_round_trip(revision, entries, sightings):
    introduction = wire.Introduction(revision, entries, tuple(sightings))
    assert wire.decode_introduction(wire.encode_introduction(introduction), len(sightings)) == introduction
    assert wire.decode_revision(wire.encode_revision(revision, entries)) == (revision, entries)
    assert len(wire.encode_revision(revision, entries)) == 8 + wire.size_of(entries)


@pytest.mark.parametrize("size", sorted(set(range(len(ENCODED))) - {20, 33}))
def test_a_cut_anywhere_but_between_entries_is_noticed(size):
    with pytest.raises(BadPacket):
        wire.decode_introduction(ENCODED[:size], 3)


def test_counts_and_sizes_are_checked():
    with pytest.raises(BadPacket, match="describes 3 members"):
        wire.decode_introduction(ENCODED, 4)
    with pytest.raises(BadPacket, match="at most 4096"):
        wire.decode_revision(wire.encode_revision(1, {"a.b": bytes(MEMBER_RECORD_BYTES_MAX)}))


def test_totemctl_decode_recognizes_a_record():
    ring = RingId(1, 8)
    inner = encode_mcast(2, ORDINARY, 0, 0, ring, wire.GUARANTEE_RECORD, ENCODED)
    assert describe(encode_mcast(2, ENCAPSULATED, 1, 0, ring, 0, inner))["inner"]["member_record"] == ENCODED
