"""A stopping node's clients know that it has no quorum before the others have quorum without it ([LEASE-12])."""

from math import inf
from random import Random
from struct import pack, unpack_from

import pytest

from markers import slow
from simulator.administrator.world import AdministeredWorld
from simulator.history import QuorumChanged
from simulator.schedules.schedule import decode_schedule
from totemd.ipc.libqb.services import QB_SERVICES
from totemd.ipc.native.frames import REPLY_BOUNDS, FrameDecoder, encode_frame
from worlds.ipc_world import ROOT
from worlds.node_world import lose

DRAIN_S = 2.0
"""How long the daemon tries to write to a native client whose session is closing."""


class LibraryTracker:
    """A libquorum or libvotequorum client and its channel, which has room for one event."""

    message_max = 1 << 20

    def __init__(self, node, service):
        self.node, self.events, self.quorate, self.is_connected = node, [], None, True
        self.session = node.qb.open(QB_SERVICES[service], ROOT, self)
        if service == "quorum":
            self._ident, self._at, request = 3, 24, pack("=i4xi4xI4x", 1, 24, 2)
        else:
            self._ident, self._at, request = 3, 24, pack("=i4xi4xQI4x", 3, 32, 0, 2)
        self.session.receive(request)

    def put_response(self, message):
        return True

    def put_event(self, message):
        return not self.events and not self.events.append(message)

    def has_unread_events(self):
        return bool(self.events)

    def set_flow(self, word):
        pass

    def read(self):
        while self.events and self.is_connected:
            event = self.events.pop()
            if unpack_from("=i", event)[0] == self._ident:
                self.quorate = bool(event[self._at])
            self.session.flush()

    def serve(self, stopping_s):
        if self.session.closing is not None:
            self.is_connected = False
            self.node.qb.close(self.session)


class NativeTracker:
    """A native client whose socket is full until it reads."""

    def __init__(self, node):
        self.node, self.quorate, self.is_connected = node, None, True
        self._decoder = FrameDecoder(REPLY_BOUNDS)
        self.session = node.open_session(ROOT, node.now)
        self.session.receive(encode_frame({"hello": {"protocol": 1}}) + encode_frame({"id": 1, "do": "track"}))

    def read(self):
        data = b"".join(self.session.take_output()) if self.is_connected else b""
        self.session.written(len(data))
        self._decoder.append(data)
        while (frame := self._decoder.take()) is not None:
            if "ok" in frame:
                self.quorate = frame["ok"]["quorum"]["quorate"]
            elif frame.get("event") == "quorum":
                self.quorate = frame["data"]["quorate"]

    def serve(self, stopping_s):
        if self.is_connected and stopping_s > DRAIN_S:
            self.is_connected = False
            self.node.session_closed(self.session, self.node.now)


def trackers(node):
    clients = [LibraryTracker(node, "quorum"), LibraryTracker(node, "votequorum"), NativeTracker(node)]
    for client in clients:
        client.read()
        assert client.quorate
    return clients


def stop(world, life, how, clients, delays_s):
    """Stop the node, while each client sleeps for its delay. Return when each stopped believing in quorum."""
    began, told = world.now, [inf] * len(clients)
    life.leaving = True
    life.call(lambda: how(life.node))
    while life.alive:
        assert world.now < began + 4
        world.run_until(world.now + 0.001)
        for index, client in enumerate(clients):
            if world.now >= began + delays_s[index]:
                client.read()
            client.serve(world.now - began)
            if not (client.quorate and client.is_connected):
                told[index] = min(told[index], world.now)
    return told


def quorum_without(world, nodeid, since):
    """Run until a ring without the node has quorum, and return when it got it."""
    while True:
        for event in world.history:
            if (
                isinstance(event, QuorumChanged)
                and event.time >= since
                and event.quorate
                and nodeid not in event.members
            ):
                return event.time
        assert world.now < since + 10
        world.run_until(world.now + 0.1)


WAYS_OUT = {
    "signal": lambda node: node.leave(node.now),
    "two signals": lambda node: (node.leave(node.now), node.leave(node.now)),
    "error": lambda node: node.shut_down("a service has failed", status=1),
    "killed": lambda node: node.shut_down("killed", at_once=True),
    "disk": lambda node: node.persist_failed("no space", node.now),
}


@pytest.mark.parametrize("seed", [0, *slow(*range(1, 3))])
@pytest.mark.parametrize("way", WAYS_OUT)
def test_clients_know_before_the_others_have_quorum(formed_world, way, seed):
    random = Random(f"{way} {seed}")
    quorum = (("allow_downscale", "1"),) if random.random() < 0.3 else ()
    world = formed_world(random.randint(3, 5), seed=seed, totem=(("silence", "1000"),), quorum=quorum)
    assert world.run(3, lambda: all(life.node.has_quorum for life in world.living))
    life = random.choice(world.living)
    clients = trackers(life.node)
    # A node that cannot stay in the ring can wait for a client only as long as its lease lasts.
    delays_s = [random.choice((0, 0.05, 0.25) if way in ("killed", "disk") else (0, 0.25, 1.5, inf)) for _ in clients]
    lose(world, life.nodeid, random.choice((0, 0.05, 0.2)))
    began = world.now

    told = stop(world, life, WAYS_OUT[way], clients, delays_s)

    assert max(told) <= quorum_without(world, life.nodeid, began)
    for client, delay_s in zip(clients, delays_s, strict=True):
        assert not client.quorate or delay_s > 0.5, "only a client that does not read is disconnected without the event"


@pytest.mark.slow
@pytest.mark.parametrize("nodeid", [1, 3])
@pytest.mark.parametrize("delay_s", [0, 0.3])
def test_a_removed_node_releases_the_others_when_its_clients_know(nodeid, delay_s):
    totem = f"cluster_id {1:032x}", "secauth on", "silence 1000"
    lines = ["nodes 3", "founders 3", "quorum witness 0", "calm 100", *(f"totem {setting}" for setting in totem)]
    lines += [*(f"at 0 start {each}" for each in (1, 2, 3)), f"at 2 remove {nodeid} 1"]
    world = AdministeredWorld(decode_schedule("\n".join(lines)))
    world.run_until(2)
    life = world.lives[nodeid]
    clients = trackers(life.node)
    while all(client.quorate for client in clients) and not life.node.stopping:
        assert world.now < 20
        for client in clients:
            client.read()
        world.run_until(world.now + 0.001)
    began = world.now

    told = stop(world, life, lambda node: None, clients, [delay_s] * 3)

    # Unless a client is slow, the others do not wait for a lease to expire.
    assert max(told) <= quorum_without(world, nodeid, began) < began + (3 if delay_s else 1)


def test_a_stop_during_synchronization_names_the_new_ring(formed_world):
    world = formed_world(3)
    life = world.lives[2]
    leaver = world.lives[3]
    leaver.leaving = True
    leaver.call(lambda: leaver.node.leave(world.now))
    deadline = world.now + 1
    while not life.node.sync_in_progress:
        assert world.now < deadline
        world.run_until(world.now + 0.00005)
    assert life.node.quorum.get_quorate()
    before = life.node.quorum.view

    stop(world, life, WAYS_OUT["signal"], [], [])

    view = life.node.quorum.view
    assert (view.quorate, view.members) == (False, (1, 2))
    assert view.ring.seq > before.ring.seq


def test_clients_that_read_do_not_delay_the_leave(formed_world):
    world = formed_world(3)
    began, life = world.now, world.lives[2]
    stop(world, life, WAYS_OUT["signal"], trackers(life.node), [0, 0, 0])
    assert world.now - began < 0.05


def test_a_native_session_is_closed_and_delays_the_leave_for_a_limited_time(formed_world):
    world = formed_world(3)
    life = world.lives[2]
    client = NativeTracker(life.node)
    client.read()
    began = world.now
    # The client neither reads nor is disconnected.
    stop(world, life, WAYS_OUT["signal"], [], [])
    assert str(client.session.closing).startswith("the daemon is stopping")
    assert 2.5 <= world.now - began < 2.6


def test_the_leave_also_waits_for_a_recovery_that_begins_while_a_client_is_slow(formed_world, monkeypatch):
    """corosync exits if it receives a leave during recovery."""
    world = formed_world(3)
    began, life = world.now, world.lives[2]
    recovering = property(lambda ring: not 0.05 < world.now - began < 0.4 and world.now - began < 0.7)
    monkeypatch.setattr(type(life.node.ring), "corosync_may_be_recovering", recovering)
    stop(world, life, WAYS_OUT["signal"], trackers(life.node), [0.45, 0, 0])
    assert world.now - began >= 0.7


def test_pacemaker_only_loses_its_connection(formed_world):
    """With sbd and no-quorum-policy=suicide the event would reset the host, which corosync's shutdown does not."""
    world = formed_world(3)
    life = world.lives[2]
    controller = LibraryTracker(life.node, "quorum")
    controller.read()
    member = type("Member", (), {"push": lambda self, event: None})()
    life.call(lambda: life.node.cpg.join(member, b"crmd\0", ROOT.pid))
    world.run(0.5)
    (told,) = stop(world, life, WAYS_OUT["signal"], [controller], [0])
    assert (controller.quorate, controller.is_connected) == (True, False)
    assert told < world.now
