"""A lone request of the async client skips the writing task, but neither tears nor overtakes another frame."""

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from totemd.client._connection import OUTBOX_FRAMES, Backlog, Connection
from totemd.client.protocol import TOTEMD, ClientProtocol
from totemd.client.requests import Request

pytestmark = pytest.mark.trio


class Stream:
    """A socket with room for `room` more bytes, whose peer never answers."""

    def __init__(self, room):
        self.room = room
        self.sent = b""

    def send_now(self, data):
        taken = data[: self.room]
        self.room -= len(taken)
        self.sent += taken
        return len(taken)

    async def send(self, data):
        while data := data[self.send_now(data) :]:
            await trio.sleep(1)

    async def receive(self, size_bytes):
        await trio.sleep_forever()


def request(number):
    return Request("cmap_get", {"key": f"key{number}"}, str)


def frames(count):
    protocol = ClientProtocol("test", TOTEMD)
    return b"".join(protocol.request(request(number))[1] for number in range(count))


async def connect(nursery, stream):
    connection = Connection(stream, ClientProtocol("test", TOTEMD), None, Backlog())
    nursery.start_soon(connection.run)
    await wait_all_tasks_blocked()
    return connection


@pytest.mark.parametrize("room", [0, 1, len(frames(1)) - 1, len(frames(1)), len(frames(1)) + 1])
@pytest.mark.parametrize("writer_has_begun", [False, True])
async def test_frames_stay_whole_and_in_order_after_a_cancelled_call(autojump_clock, nursery, room, writer_has_begun):
    stream = Stream(room)
    connection = await connect(nursery, stream)
    with trio.CancelScope() as first:
        first.cancel()
        await connection.call(request(0))
    assert stream.sent == frames(1)[:room]
    if writer_has_begun:
        await wait_all_tasks_blocked()
    stream.room = 1000
    with trio.move_on_after(5):
        await connection.call(request(1))
    assert stream.sent == frames(2)


async def test_a_call_does_not_overtake_a_queued_post(autojump_clock, nursery):
    stream = Stream(1000)
    connection = await connect(nursery, stream)
    await connection.post(request(1))
    with trio.move_on_after(5):
        await connection.call(request(2))
    assert stream.sent.index(b"key1") < stream.sent.index(b"key2")


async def test_abandoned_calls_do_not_pile_up_behind_a_full_socket(autojump_clock, nursery):
    stream = Stream(1)
    connection = await connect(nursery, stream)
    for number in range(3 * OUTBOX_FRAMES):
        with trio.move_on_after(1):
            await connection.call(request(number))
    stream.room = 100_000
    await trio.sleep(5)
    assert stream.sent == frames(1 + OUTBOX_FRAMES)
