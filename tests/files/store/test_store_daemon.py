"""The store's connection to a daemon that is too old, or reads more slowly than the store writes."""

import socket
import tempfile
from random import Random

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st

from fake_daemon import FakeDaemon
from totemd.client.errors import ProtocolError
from totemd.files.store.daemon import Daemon
from totemd.files.store.readiness import Readiness
from totemd.ipc.native.frames import FrameDecoder

pytestmark = pytest.mark.realtime


class Calls:
    """A fake epoll loop."""

    def register(self, descriptor, call):
        self.call, self.wants_room = call, False

    def expect(self, descriptor, *, room):
        self.wants_room = room

    def unregister(self, descriptor):
        pass


@settings(max_examples=40, deadline=None)
@given(st.lists(st.tuples(st.sampled_from([0, 100, 61_000, 260_000]), st.booleans()), max_size=30), st.integers(0, 99))
def test_posts_arrive_intact_and_in_order_despite_partial_writes(posts, seed):
    random = Random(seed)
    wanted = [(random.randbytes(size), more) for size, more in posts] + [(b"the last", False)]
    calls, decoder, arrived = Calls(), FrameDecoder(), []
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{directory}/socket")
        listener.listen()
        daemon = Daemon(f"{directory}/socket", calls, print, lambda: None)
        with listener.accept()[0] as reader:
            reader.settimeout(5.0)

            def read():
                frames = decoder.feed(reader.recv(random.randint(1, 300_000)))
                arrived.extend(frame["with"]["data"] for frame in frames)
                if calls.wants_room:
                    calls.call()

            for data, more in wanted:
                while not daemon.post(data, more=more):
                    read()
            while len(arrived) < len(wanted):
                read()
        daemon.close()
    assert arrived == [data for data, _ in wanted]
    assert not calls.wants_room


@pytest.mark.trio
async def test_a_daemon_before_the_previous_release_is_refused(tmp_path):
    """FIL-38."""
    fake = FakeDaemon(tmp_path / "daemon.sock")
    fake.version = "0.5.0"
    with fake:
        async with trio.open_nursery() as nursery:
            await nursery.start((readiness := Readiness()).run)
            with pytest.raises(ProtocolError, match="restart totemd"):
                async with Daemon(str(fake.path), readiness, print, lambda: None):
                    pass
            nursery.cancel_scope.cancel()
