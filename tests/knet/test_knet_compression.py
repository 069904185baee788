"""A compressed packet either decompresses to the original or is rejected."""

from compression import zstd
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.errors import BadPacket
from totemd.knet.compression import MODELS, Expander, clamp_level, load
from totemd.knet.packets import PACKET_SIZE_MAX
from worlds.knet_paths import Network, packet


@pytest.fixture(scope="module", params=MODELS[1:])
def model(request):
    try:
        load(request.param)
    except ImportError as missing:
        pytest.skip(f"needs the package {missing.name}")
    return request.param


@given(part=st.binary(max_size=300), times=st.integers(1, 200), level=st.integers(-(2**31), 2**31 - 1))
@settings(max_examples=examples(30))
def test_compression_round_trips(model, part, times, level):
    data = part * times
    compressed = load(model).compress(data, clamp_level(model, level))
    assert Expander().expand(compressed, MODELS.index(model)) == data


def test_the_usual_level_makes_packets_smaller(model):
    """The compression level defaults to 0."""
    network = Network(2, compression=model)
    node, data = network.nodes[1], packet(b"again and " * 3000)
    assert len(node.say(data)) == 1
    network.wait(0.1)
    assert network.nodes[2].heard == [(data, 1)]


def test_incompressible_data_is_sent_uncompressed(model):
    network = Network(2, compression=model, compression_threshold=1)
    noise = packet(network.random.randbytes(1000))
    assert network.nodes[1].say(noise)[0].endswith(noise)


def test_oversized_or_truncated_data_is_dropped(model):
    number, compression, expander = MODELS.index(model), load(model), Expander()
    level = clamp_level(model, 0)
    most = compression.compress(bytes(PACKET_SIZE_MAX), level)
    assert expander.expand(most, number) == bytes(PACKET_SIZE_MAX)
    for size in (PACKET_SIZE_MAX + 1, 2_000_000):
        with pytest.raises(BadPacket, match="too long"):
            expander.expand(compression.compress(bytes(size), level), number)
    if not model.startswith("lz4"):
        # Not for LZ4, whose raw blocks have no end marker.
        for end in range(len(most)):
            with pytest.raises(BadPacket, match="damaged"):
                expander.expand(most[:end], number)


def test_a_zstd_frame_that_does_not_declare_its_size_is_bounded_too():
    def expand(size):
        compressor = zstd.ZstdCompressor()
        frame = compressor.compress(bytes(size)) + compressor.flush()
        assert zstd.get_frame_info(frame).decompressed_size is None
        return Expander().expand(frame, MODELS.index("zstd"))

    assert expand(PACKET_SIZE_MAX) == bytes(PACKET_SIZE_MAX)
    with pytest.raises(BadPacket, match="too long"):
        expand(PACKET_SIZE_MAX + 1)


@given(st.binary(max_size=500))
def test_noise_is_dropped_or_small(model, noise):
    with suppress(BadPacket):
        assert len(Expander().expand(noise, MODELS.index(model))) <= PACKET_SIZE_MAX


@pytest.mark.parametrize("number", [0, len(MODELS), 255])
def test_unknown_compression_models_are_rejected(number):
    with pytest.raises(BadPacket, match="cannot read"):
        Expander().expand(b"x", number)
