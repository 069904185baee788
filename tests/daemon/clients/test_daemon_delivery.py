"""Clients of libcpg and of the native socket get the same messages in the same order, however those were packed."""

import os
import socket
from contextlib import ExitStack, contextmanager
from itertools import product
from random import Random
from struct import Struct
from types import SimpleNamespace

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from markers import examples, slow
from probes.qb_raw import join_request
from totemd.daemon.clients.qb_dispatcher import QbDispatcher
from totemd.daemon.clients.qb_memory import SharedFile, SharedMemory
from totemd.ipc.libqb.cpg_messages import SMALL, CpgEvent
from totemd.ipc.libqb.ring import RingReader
from totemd.ipc.libqb.services import QB_SERVICES
from totemd.ipc.native.ports import Credentials
from totemd.ipc.native.subscriptions import JOINED_BYTES_MAX
from worlds.ipc_world import HELLO, Client
from worlds.node_world import World
from worlds.service_cluster import Recorder

pytestmark = pytest.mark.realtime

MESSAGE_MAX = 1 << 20
NODES, GROUPS, PIDS = (1, 2, 3), (b"g", b"g" * 128), (7, 70000)
SENDERS = [*product(GROUPS, NODES, PIDS)]
DELIVERED = Struct("=i4xi4x8xI4x128sI4xI4xI4x")


class LibcpgClient:
    """A group member with real shared memory and a real stream socket."""

    def __init__(self, life, dispatcher, group, pid, stack):
        stream, self.socket = map(stack.enter_context, socket.socketpair())
        stream.setblocking(False)
        self.socket.setblocking(False)
        memory = SharedMemory("cpg", Credentials(os.getpid(), os.geteuid(), os.getegid()), pid, MESSAGE_MAX)
        stack.callback(memory.close)
        channel = dispatcher.open_channel(QB_SERVICES["cpg"], stream, memory, MESSAGE_MAX, lambda *_: None)
        self.session = channel.session = life.node.qb.open(QB_SERVICES["cpg"], Credentials(pid, 0, 0), channel)
        self.events = events = memory.events
        self.header = SharedFile(os.open(f"{memory.paths[2]}-header", os.O_RDWR))
        stack.callback(os.close, self.header.descriptor)
        self._reader = RingReader(self.header, events._data, events._semaphore, events._size, MESSAGE_MAX)
        self._count = 0
        life.call(lambda: self.session.receive(join_request(group, pid)))

    def messages(self):
        found = []
        while events := self._reader.take_many(1000):
            self._reader.release()
            self._count += len(events)
            assert len(self.socket.recv(len(events))) == len(events)
            for event in events:
                ident, total, length, name, size, nodeid, pid = DELIVERED.unpack_from(event)
                if ident == CpgEvent.DELIVERED:
                    assert total == len(event) == DELIVERED.size + size
                    found.append(((name[:length], nodeid, pid), bytes(event[DELIVERED.size :])))
        with pytest.raises(BlockingIOError):
            self.socket.recv(1)
        assert self.session.counters.dispatched == self.session.counters.sent == self._count
        return found


class NativeClient(Client):
    """A member of all groups."""

    def __init__(self, life):
        super().__init__(SimpleNamespace(services=life.node.api))
        self.send(HELLO)
        life.call(lambda: [self.ask("cpg_join", group=group) for group in GROUPS])

    def messages(self):
        events = [frame["data"] for frame in self.take() if frame.get("event") == "deliver"]
        return [((event["group"], event["nodeid"], event["pid"]), event["data"]) for event in events]


class DeliveryWorld:
    """Simulated nodes with a native client each. Node 2 also has two libcpg clients in each group."""

    def __init__(self, stack, totem=()):
        self.world = world = World(len(NODES), totem=totem)
        for nodeid in NODES:
            world.start(nodeid)
        assert world.run(10.0, world.settled)
        self._endpoints = {sender: self._join(*sender) for sender in SENDERS}
        self._dispatcher = QbDispatcher(world.lives[2].node, None, None, None, None)
        self.native = [NativeClient(world.lives[nodeid]) for nodeid in NODES]
        self.libcpg = {
            group: [LibcpgClient(world.lives[2], self._dispatcher, group, pid, stack) for pid in (8, 9)]
            for group in GROUPS
        }
        self.settle()

    def _join(self, group, nodeid, pid):
        life, endpoint = self.world.lives[nodeid], Recorder()
        life.call(lambda: life.node.cpg.join(endpoint, group, pid))
        return endpoint

    def send(self, nodeid, messages):
        """Queue (sender, data) pairs in one step, so that they share packets."""
        life = self.world.lives[nodeid]
        life.call(lambda: [life.node.cpg.multicast(self._endpoints[sender], data) for sender, data in messages])

    def settle(self):
        self.world.run(0.3)
        self._dispatcher.announce()


@contextmanager
def running(totem=()):
    with ExitStack() as stack:
        yield DeliveryWorld(stack, totem)


EDGES = [edge + offset for edge in (1, 255, SMALL, JOINED_BYTES_MAX, 65535) for offset in (-1, 0, 1)]
sizes = st.integers(0, 64) | st.integers(0, 2 * SMALL) | st.integers(0, JOINED_BYTES_MAX + 1000)
burst = st.lists(st.tuples(st.sampled_from(GROUPS), st.sampled_from(PIDS), sizes), min_size=1, max_size=8)


@pytest.mark.parametrize("netmtu", ["1500", *slow("60000")])
@settings(max_examples=examples(15))
@given(bursts=st.lists(st.tuples(st.sampled_from(NODES), burst, st.floats(0, 0.003)), min_size=3, max_size=7))
@example(bursts=[(nodeid, [(b"g", 7, size) for size in EDGES], 0) for nodeid in NODES])
@example(bursts=[(nodeid, [*product(GROUPS, PIDS, (5, 5, 6))] * 10, 0) for nodeid in NODES])
def test_all_clients_get_the_same_messages_in_order(netmtu, bursts):
    random, sent = Random(0), {nodeid: [] for nodeid in NODES}
    with running([("netmtu", netmtu)]) as cluster:
        for nodeid, shapes, pause_s in bursts:
            messages = [((group, nodeid, pid), random.randbytes(size)) for group, pid, size in shapes]
            sent[nodeid] += messages
            cluster.send(nodeid, messages)
            cluster.world.run(pause_s)
        cluster.settle()
        order, *others = (client.messages() for client in cluster.native)
        assert others == [order, order]
        assert {nodeid: [one for one in order if one[0][1] == nodeid] for nodeid in NODES} == sent
        for group, clients in cluster.libcpg.items():
            for client in clients:
                assert client.messages() == [one for one in order if one[0][0] == group]


@pytest.mark.parametrize("name", ["quorum", "votequorum"])
def test_an_event_of_quorum_keeps_its_place_among_messages(name):
    notified = []
    dispatcher = QbDispatcher(SimpleNamespace(qb=SimpleNamespace(with_work={})), None, None, None, None)

    def channel(name, number, stack):
        memory = SharedMemory(name, Credentials(os.getpid(), os.geteuid(), os.getegid()), number, MESSAGE_MAX)
        stack.callback(memory.close)
        stream = SimpleNamespace(send=lambda data: notified.append((name, len(data))) or len(data))
        return dispatcher.open_channel(QB_SERVICES[name], stream, memory, MESSAGE_MAX, None)

    with ExitStack() as stack:
        cpg, quorum = channel("cpg", 1, stack), channel(name, 2, stack)
        for one in (cpg, cpg, quorum, cpg):
            assert one.put_event(bytes(24))
        dispatcher.announce()
    assert notified == [("cpg", 2), (name, 1), ("cpg", 1)]


def without_semaphore(client):
    client.events._semaphore.close()


def with_truncated_header(client):
    os.ftruncate(client.header.descriptor, 0)


def without_data(client):
    client.events._data.descriptor = -1


def without_stream(client):
    client.socket.close()


@pytest.mark.parametrize("damage", [without_semaphore, with_truncated_header, without_data, without_stream])
def test_a_broken_client_is_disconnected_without_affecting_others(damage):
    with running() as cluster:
        broken, healthy = cluster.libcpg[b"g"]
        damage(broken)
        messages = [((b"g", 1, 7), data) for data in (b"first", b"second")]
        cluster.send(1, messages)
        cluster.settle()
        assert broken.session.closing is not None
        assert healthy.messages() == messages
