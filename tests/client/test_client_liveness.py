"""A client reports a frozen daemon as loss of quorum."""

import socket
from concurrent.futures import ThreadPoolExecutor

import anyio
import pytest

from totemd.client import blocking, open_client, requests
from totemd.client.protocol import ClientProtocol, Pushed
from totemd.client.records import QuorumStatus
from totemd.ipc.native.frames import encode_frame
from totemd.ipc.native.ports import Credentials
from worlds.detector_world import formed, stall

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]


class Tracker:
    """A client's protocol state, connected to node 1 of a simulated cluster."""

    def __init__(self, *, keepalive=True):
        self.world = formed(3)
        self.life = self.world.lives[1]
        self.session = self.life.node.open_session(Credentials(7, 0, 0), self.life.node.now)
        self.protocol = ClientProtocol("test", keepalive=keepalive)
        self.received = []
        self._send(self.protocol.hello())
        self.ident = self.ask(requests.track())

    def _send(self, frame):
        self.life.call(lambda: self.life.node.session_receive(self.session, frame, self.life.node.now))
        self.read()

    def ask(self, request):
        ident, frame = self.protocol.request(request)
        self._send(frame)
        return ident

    def read(self):
        data = b"".join(self.session.take_output())
        self.received.append(data)
        self.session.written(len(data))
        self.protocol.append(data)
        events = [each.event for each in iter(self.protocol.take, None) if isinstance(each, Pushed)]
        return [each.quorate for each in events if isinstance(each, QuorumStatus)]

    def after(self, seconds):
        self.world.run(seconds)
        return self.read()


def test_a_daemon_that_was_excluded_does_not_restore_its_old_quorum():
    tracker = Tracker()
    stall(tracker.world, 1, 20)
    tracker.after(19)
    assert [each.event.quorate for each in tracker.protocol.events_at_silence()] == [False]
    assert tracker.protocol.silence_timeout_s is None
    states = tracker.after(30)
    assert (states[0], states[-1]) == (False, True)


def test_an_announced_pause_extends_the_timeout_while_it_lasts():
    tracker = Tracker()
    usual_s = tracker.protocol.silence_timeout_s
    tracker.ask(requests.pause(10))
    assert tracker.after(0.5) == []
    assert tracker.protocol.silence_timeout_s == pytest.approx(usual_s + 10)
    assert tracker.after(12) == []
    assert tracker.protocol.silence_timeout_s == usual_s


def test_keepalives_do_not_pile_up_and_end_with_the_subscription():
    tracker = Tracker()
    for _ in range(2):
        tracker.after(5)
        assert tracker.received[-1].count(b"keepalive") == 1
    tracker.ask(requests.untrack(tracker.ident))
    tracker.after(5)
    assert (tracker.received[-1], tracker.protocol.silence_timeout_s) == (b"", None)


@pytest.mark.parametrize("reconnect", [False, True])
@pytest.mark.parametrize("kind", ["blocking", "trio", "asyncio"])
def test_silence_suspends_quorum_until_the_next_keepalive(kind, reconnect, tmp_path, monkeypatch):
    hello, reply = Tracker(keepalive=False).received
    monkeypatch.chdir(tmp_path)
    states, accepted = [], []

    def keepalive(timeout_s):
        return encode_frame({"event": "keepalive", "of": 1, "data": {"timeout_s": timeout_s}})

    def serve(listener):
        with listener.accept()[0] as peer:
            accepted.append(peer)
            peer.settimeout(60)
            for answer in (hello, keepalive(0.05) + reply, encode_frame({"id": 2, "ok": {}})):
                peer.recv(4096)
                peer.sendall(answer)

    def note(event):
        if isinstance(event, QuorumStatus):
            states.append(event.quorate)
            if not event.quorate:
                accepted[0].sendall(keepalive(600))

    def follow_blocking():
        with blocking.connect("socket", reconnect=reconnect) as client, client.track() as events:
            for _ in range(4):
                note(events.next_event(30))

    async def follow():
        with anyio.fail_after(60):
            async with open_client("socket", reconnect=reconnect) as client, client.track() as events:
                for _ in range(4):
                    note(await events.next_event())

    with socket.create_server("socket", family=socket.AF_UNIX) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(60)
        pool.submit(serve, listener)
        if kind == "blocking":
            follow_blocking()
        else:
            anyio.run(follow, backend=kind)
    assert states == [True, False, True]
