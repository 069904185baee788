"""A client's output queue keeps its order across partial writes, and does not copy data per client."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.daemon.clients.output import WRITE_SIZE, Output
from totemd.wire.groups import Buffer

pytestmark = pytest.mark.realtime


class Socket:
    """A fake socket that accepts at most `room` bytes."""

    def __init__(self) -> None:
        self.room = 0
        self.taken = b""
        self.offered: list[Buffer] = []

    def send(self, data: Buffer) -> int:
        self.offered.append(data)
        count = min(self.room, len(data))
        if not count:
            raise BlockingIOError
        self.room -= count
        self.taken += data[:count]
        return count


@given(st.lists(st.tuples(st.lists(st.binary(min_size=1, max_size=9), max_size=4), st.integers(0, 20))))
def test_all_arrives_in_order(steps: list[tuple[list[bytes], int]]) -> None:
    sock, output, put = Socket(), Output(), b""
    for more, room in steps:
        sock.room = room
        put += b"".join(more)
        before = len(sock.taken)
        assert output.write(more, sock.send) == len(sock.taken) - before
        assert put.startswith(sock.taken)
        assert bool(output) == (len(sock.taken) < len(put))
        # Writing stops only when the socket is full.
        assert not output or not sock.room
    sock.room = len(put)
    output.write([], sock.send)
    assert sock.taken == put
    assert not output


@given(st.lists(st.tuples(st.binary(max_size=9), st.integers(0, 12))))
def test_discarding_leaves_whole_frames_without_a_gap(steps: list[tuple[bytes, int]]) -> None:
    sock, output = Socket(), Output()
    prefixes = [b""]
    for data, room in steps:
        sock.room = room
        output.write([b"head", data], sock.send)
        prefixes.append(prefixes[-1] + b"head" + data)
    begun = sum(len(prefix) <= len(sock.taken) for prefix in prefixes)
    output.discard()
    sock.room = 10**6
    output.write([], sock.send)
    assert sock.taken in prefixes[: begun + 1]
    assert not output


def test_queued_output_is_not_copied() -> None:
    sock, output = Socket(), Output()
    chunks = [bytes([number]) * 5000 for number in range(100)]
    for chunk in chunks:
        output.write([chunk], sock.send)
    assert [id(chunk) for chunk in output._chunks if chunk] == [id(chunk) for chunk in chunks]
    # Chunks are not concatenated for a socket that may be full.
    assert all(len(data) == 5000 for data in sock.offered)
    sock.room, sock.offered = 10**6, []
    while output:
        output.write([], sock.send)
    assert [len(data) for data in sock.offered] == [5000, 265_000, 230_000]
    assert sock.taken == b"".join(chunks)


def test_writes_are_bounded_so_the_ring_is_not_starved() -> None:
    sock, output = Socket(), Output()
    output.write([b"x" * 1000] * 1000, sock.send)
    sock.room = 10**7
    assert WRITE_SIZE <= output.write([], sock.send) <= 2 * WRITE_SIZE + 1000
    assert output
