"""Interoperability with Debian's libknet1, which corosync uses: links, packets and sizes, both ways."""

import ctypes

import pytest

from knet_beside import THEIRS, Beside
from libknet import LIBRARY
from totemd.config.model import LinkMode
from totemd.knet.cipher import OPEN, Protection
from totemd.knet.compression import MODELS, load
from totemd_lab.requirements import refuse
from worlds.knet_paths import packet

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long]

KEY = bytes(range(256))
PROTECTIONS = [
    OPEN,
    Protection("aes128", "md5", KEY[:128]),
    Protection("aes192", "sha384", KEY),
    Protection("aes256", "sha256", KEY),
    Protection("aes256", "sha512", KEY * 16),
]
"""Omits a hash without a cipher.

In that mode libknet 1.25 computes sizes from uninitialized memory and may never send. The captures cover what it sends
when it happens to work.
"""

SIZES = (1, 13, 100, 1400, 1500, 20_000, 65_536)


@pytest.fixture
def beside():
    """A factory for a connected pair of endpoints, such as beside(links=2)."""
    try:
        ctypes.CDLL(LIBRARY)
    except OSError:
        refuse("needs Debian's libknet1")
    made = []

    def make(**settings):
        made.append(Beside(**settings))
        assert made[-1].run_until(made[-1].both_up)
        return made[-1]

    yield make
    for each in made:
        each.close()


def goes_both_ways(ends, data):
    """Whether a packet arrives intact and exactly once in each direction."""
    got = []

    def has_come():
        while (came := ends.theirs.receive()) is not None:
            got.append(came)
        return bool(got)

    ends.heard.clear()
    ends.send(data)
    assert ends.run_until(has_come)
    ends.theirs.send(data)
    assert ends.run_until(lambda: ends.heard)
    return got == [data] and ends.heard == [(data, THEIRS)]


@pytest.mark.parametrize("protection", PROTECTIONS, ids=lambda one: f"{one.cipher}-{one.hash}")
def test_packets_of_all_sizes(beside, protection):
    ends = beside(protection=protection)
    for size in SIZES:
        assert goes_both_ways(ends, packet(bytes(size))[:size] if size > 13 else packet(bytes(size)))
    assert not ends.knet.dropped


@pytest.mark.parametrize("model", MODELS[1:])
def test_compressed_packets(beside, model):
    try:
        load(model)
    except ImportError as missing:
        pytest.skip(f"needs the package {missing.name}")
    ends = beside(compression=model, theirs_compression=model)
    for size in (200, 3000, 65_000):
        assert goes_both_ways(ends, packet(b"again and " * (size // 10)))
    assert ends.knet.compressed.count == ends.knet.expanded.count == 3


@pytest.mark.parametrize("mode", LinkMode)
def test_two_links_in_each_mode(beside, mode):
    ends = beside(links=2, mode=mode)
    assert all(goes_both_ways(ends, packet(bytes((count,)) * 3000)) for count in range(10))
    received = [ends.link(number).counts.received["data"] for number in (0, 1)]
    assert all(received) or (mode is LinkMode.PASSIVE and received[0])


def test_a_restart_of_either_end(beside):
    ends = beside()
    for _ in range(3):
        assert all(goes_both_ways(ends, packet(bytes((count,)))) for count in range(100))
        # libknet detects a restart by an unnumbered ping after a numbered one, so wait for a ping between restarts.
        pings = ends.link().counts.sent["ping"]
        assert ends.run_until(lambda before=pings: ends.link().counts.sent["ping"] > before)
        ends.start_ours()
        assert ends.run_until(ends.both_up)
        assert all(goes_both_ways(ends, packet(bytes((count,)))) for count in range(100))
    ends.theirs.close()
    ends.theirs = None
    assert ends.run_until(lambda: not ends.link().up)
    ends.start_theirs()
    assert ends.run_until(ends.both_up)
    assert all(goes_both_ways(ends, packet(bytes((count,)))) for count in range(100))


def test_key_rotation_loses_nothing(beside):
    """No packet is lost, whichever side switches first."""
    ends = beside(protection=PROTECTIONS[-1])
    after = Protection("aes128", "sha1", KEY[::-1])
    for change in (
        lambda: ends.theirs.open_also(after, 2),
        lambda: ends.knet.receive_also(after),
        lambda: ends.knet.send_with(after),
        lambda: ends.theirs.send_with(2),
        lambda: ends.knet.receive_also(None),
    ):
        change()
        assert all(goes_both_ways(ends, packet(bytes((count,)) * 3000)) for count in range(20))
    assert not ends.knet.dropped


def test_both_ends_discover_the_link_mtu(beside):
    ends = beside()
    assert ends.run_until(lambda: ends.theirs.status(0).mtu == 65535 - 28 - 26)
    assert ends.run_until(lambda: ends.link().mtu_bytes == 65535)


def test_both_ends_discover_the_path_mtu(beside):
    """libknet takes twenty seconds to declare the first probe lost."""
    ends = beside(path_mtu=1400)
    assert ends.run_until(lambda: 1384 < ends.link().mtu_bytes <= 1400)
    assert ends.run_until(lambda: ends.theirs.status(0).mtu > 1300)
    assert goes_both_ways(ends, packet(bytes(20_000)))
