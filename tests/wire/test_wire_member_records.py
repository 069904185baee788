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

EXAMPLE = wire.Introduction(7, {"version": b"1.0", "a.b": b""})
ENCODED = bytes.fromhex("0700000000000000 0100 0300010000") + b"\7\3\0version1.0" + b"\3\0\0a.b"


def test_the_layout_is_as_specified():
    assert wire.encode_introduction(EXAMPLE, 3) == ENCODED
    assert wire.encode_revision(7, {"a.b": b"c"}) == b"\7\0\0\0\0\0\0\0\3\1\0a.bc"


@given(st.integers(0, 2**64 - 1), ENTRIES)
def test_round_trip(revision, entries):
    introduction = wire.Introduction(revision, entries)
    assert wire.decode_introduction(wire.encode_introduction(introduction, 384)) == introduction
    assert wire.decode_revision(wire.encode_revision(revision, entries)) == (revision, entries)
    assert len(wire.encode_revision(revision, entries)) == 8 + wire.size_of(entries)


@pytest.mark.parametrize("size", sorted(set(range(len(ENCODED))) - {15, 28}))
def test_a_cut_anywhere_but_between_entries_is_noticed(size):
    with pytest.raises(BadPacket):
        wire.decode_introduction(ENCODED[:size])


def test_the_runs_of_the_previous_release_are_skipped():
    head = bytes.fromhex("0700000000000000 0200 020003f060 0100000000")
    assert wire.decode_introduction(head + ENCODED[15:]) == EXAMPLE


def test_the_size_is_checked():
    with pytest.raises(BadPacket, match="at most 4096"):
        wire.decode_revision(wire.encode_revision(1, {"a.b": bytes(MEMBER_RECORD_BYTES_MAX)}))


def test_totemctl_decode_recognizes_a_record():
    ring = RingId(1, 8)
    inner = encode_mcast(2, ORDINARY, 0, 0, ring, wire.GUARANTEE_RECORD, ENCODED)
    assert describe(encode_mcast(2, ENCAPSULATED, 1, 0, ring, 0, inner))["inner"]["member_record"] == ENCODED
