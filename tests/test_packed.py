"""`packed_up_to_bytes`, which encodes all but a trailing byte string, agrees with the msgpack library."""

import msgpack
from hypothesis import given
from hypothesis import strategies as st

from totemd.packed import packed_up_to_bytes

sizes = st.sampled_from([0, 1, 255, 256, 65535, 65536]) | st.integers(0, 100_000)


@given(st.lists(st.integers(0, 2**63) | st.binary()), sizes)
def test_packed_prefix_matches_msgpack(before, size):
    data = b"x" * size
    assert packed_up_to_bytes([*before, {"data": b""}], size) + data == msgpack.packb([*before, {"data": data}])
