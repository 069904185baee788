"""Lone messages by the library: what it takes and what it leaves, and that clients get the same as by the usual way."""

import os
import select
import socket
import subprocess
import sys
from collections import Counter
from random import Random
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lone_library import FLAGS, lone_library
from probes.qb_raw import join_request
from totemd.daemon.clients.qb_connection import MemoryChannel
from totemd.daemon.clients.qb_memory import PAGE_SIZE, SharedMemory
from totemd.daemon.fast_path import CFastPath
from totemd.daemon.net.segments import can_segment, coalesce, send_together
from totemd.ipc.libqb.ring import RingReader
from totemd.ipc.libqb.services import QB_SERVICES
from totemd.ipc.native.ports import Credentials
from totemd.sim.process import GROUP
from totemd.totem.effects import Unicast
from totemd.wire.groups import encode_group_packet
from totemd.wire.packets import DIRECT_LAP, pack_plain_token
from worlds.node_world import World

MESSAGE_MAX = 2 * PAGE_SIZE - 100
HOME = "127.0.0.1"
NUMBERS_AT, PAYLOAD_AT, HEAD_SIZE, DATA_SIZE = 17, 45, 65, 80
HEAD = bytes(range(PAYLOAD_AT))


def packed(seq, messages):
    """A datagram with these messages, each with the same head in front of it."""
    head = HEAD[:NUMBERS_AT] + seq.to_bytes(4, "little") + HEAD[NUMBERS_AT + 4 :]
    return head + encode_group_packet(0, 0, [bytes(HEAD_SIZE) + message for message in messages])


LIKE = packed(0, [bytes(DATA_SIZE)])
DATA_AT = len(LIKE) - DATA_SIZE
EXPECTED = LIKE, NUMBERS_AT, PAYLOAD_AT, DATA_AT, HOME


class Line:
    """Where datagrams come from, and the epoll that watches it."""

    def __init__(self):
        self.receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.receiver.bind((HOME, 0))
        self.receiver.setblocking(False)
        self.sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.epoll = select.epoll()
        self.epoll.register(self.receiver.fileno(), select.EPOLLIN)

    def send(self, data):
        self.sender.sendto(data, self.receiver.getsockname())


@pytest.fixture(scope="module")
def line():
    return Line()


@given(
    count=st.integers(1, 5),
    at=st.integers(0, 1000),
    flip=st.just(0) | st.integers(0, 255),
    longer=st.just(0) | st.integers(-len(LIKE), 3),
    seq=st.integers(0, (1 << 32) - 1),
)
def test_fast_path_takes_only_the_next_messages_in_sequence(line, count, at, flip, longer, seq):
    sent = bytearray(packed(seq, [bytes(DATA_SIZE)] * count))
    at %= len(sent)
    sent[at] ^= flip
    sent = bytes(sent) + bytes(longer) if longer > 0 else bytes(sent[: len(sent) + longer])
    line.send(sent)
    taken, ready, left, error, states, passed = lone_library().take(
        line.epoll.fileno(), line.receiver.fileno(), 5.0, 0.0, *EXPECTED, seq, 1, 1, b"", (), None
    )
    first = PAYLOAD_AT + 8 + 2 * count
    is_data = at >= first and (at - first) % (HEAD_SIZE + DATA_SIZE) >= HEAD_SIZE
    is_next = not longer and (not flip or is_data or NUMBERS_AT + 4 <= at < NUMBERS_AT + 8)
    assert (taken, left) == (([sent], None) if is_next else ([], (sent, HOME, 0)))
    assert (ready, error, states, passed) == ([], 0, [], None)


def test_fast_path_takes_a_batch_of_datagrams(line):
    """By the kernel in one piece, where it can, or one by one."""
    sent = [packed(seq, [bytes(DATA_SIZE)] * 3) for seq in range(50)]
    first = sent[:10] if can_segment(line.sender) else []
    coalesce(line.receiver)
    if first:
        send_together(line.sender, first, line.receiver.getsockname())
    for datagram in sent[len(first) :]:
        line.send(datagram)
    descriptors = line.epoll.fileno(), line.receiver.fileno()
    found = []
    while len(found) < len(sent):
        taken, ready, left, error, states, passed = lone_library().take(
            *descriptors, 5.0, 1.0, *EXPECTED, len(found), 10, 50, b"", (), None
        )
        assert taken
        assert (ready, left, error, states, passed) == ([], None, 0, [], None)
        found += taken
    assert found == sent


class Client:
    """A program in the group on a node of the virtual world, with real memory and a real stream."""

    def __init__(self, life, pid):
        self.stream, self.theirs = socket.socketpair()
        self.stream.setblocking(False)
        self.theirs.setblocking(False)
        self.memory = SharedMemory("cpg", Credentials(os.getpid(), os.geteuid(), os.getegid()), pid, MESSAGE_MAX)
        self.watched, self.unannounced = [], {}
        self.channel = MemoryChannel(
            self.stream, self.memory, MESSAGE_MAX, lambda *what: self.watched.append(what), self.unannounced
        )
        self.session = life.node.qb.open(QB_SERVICES["cpg"], Credentials(pid, 0, 0), self.channel)
        self.channel.session = self.session
        events = self.memory.events
        self.reader = RingReader(events._header, events._data, events._semaphore, events._size, MESSAGE_MAX)
        life.call(lambda: self.session.receive(join_request(GROUP, pid)))

    def heard(self):
        """Events, and the bytes that announced them."""
        for channel in self.unannounced:
            channel.announce()
        self.unannounced.clear()
        events = self.reader.take_many(1000)
        self.reader.release()
        return events, len(self.theirs.recv(1000)) if events else 0


class Group:
    """Node 2 of two, with its clients; messages of node 1 are made up here."""

    def __init__(self):
        self.world = World(2)
        self.world.start(1)
        self.world.start(2)
        assert self.world.run(10.0, self.world.settled)
        life = self.world.lives[2]
        life.process.part()
        self.node = life.node
        self.clients = [Client(life, pid) for pid in (7, 8)]
        self.world.run(0.5)
        for _ in range(5):
            self.world.send(1, 64)
            self.world.run(0.003)
        for client in self.clients:
            client.heard()
        self.line = Line()
        self.token_route = None
        self.transport = self._transport()
        self.way = CFastPath(self._take, self.node, self.transport, self.line.epoll, 0.0)

    def _take(self, *arguments):
        # It comes from here, and one at a time, so that nobody waits for more.
        *arguments, token = arguments
        token = token and (*token[:3], HOME, *token[4:])
        return lone_library().take(*arguments[:8], HOME, arguments[9], 1, *arguments[11:], token)

    def _transport(self):
        return SimpleNamespace(
            is_bare=True,
            data_descriptor=self.line.receiver.fileno(),
            receive_errors=Counter(),
            token_route=lambda sender, target: self.token_route,
            gone=b"",
        )

    def following(self, *messages):
        """A datagram with the next messages, and where it is from."""
        known = self.node.alike.next_template()
        number = (self.node.ring.core.ordering.aru + 1).to_bytes(4, "little")
        head = known.datagram[55 : known.data_at]
        packet = encode_group_packet(0, 0, [head + message for message in messages])
        return known.datagram[:17] + number + known.datagram[21:45] + packet, known.source

    def send(self, *messages):
        """By the library."""
        self.line.send(self.following(*messages)[0])
        assert self.way.wait(5.0, lambda: self.world.now) == []
        assert self.way.taken == 1


@pytest.fixture
def group():
    return Group()


def test_clients_get_the_same_events_on_fast_and_slow_path(group):
    random, sent, heard = Random(1), [], []
    size = group.node.alike.next_template().head.size
    for number in range(300):
        messages = [random.randbytes(size) for _ in range(random.choice((1, 1, 4)))]
        sent += messages
        if number % 3:
            group.send(*messages)
        else:
            group.node.receive_datagrams([group.following(*messages)], group.world.now)
        events = [client.heard() for client in group.clients]
        assert events[0] == events[1]
        heard += events[0][0]
        assert events[0][1] == len(messages)
    assert [event[-size:] for event in heard] == sent
    assert len({event[:-size] for event in heard}) == 1
    for client in group.clients:
        # Before came what the group's membership was.
        assert client.session.counters.sent == client.session.counters.dispatched > len(sent)
    assert group.node.ring.core.ordering.high_delivered == group.node.ring.core.ordering.aru


def without_semaphore(client):
    client.memory.events_semaphore.close()


def without_data(client):
    client.memory.events._data.descriptor = -1


def without_stream(client):
    client.theirs.close()


@pytest.mark.parametrize("spoil", [without_semaphore, without_data, without_stream])
def test_a_dead_client_is_detected_without_affecting_others(group, spoil):
    spoiled, whole = group.clients
    spoil(spoiled)
    data = bytes(group.node.alike.next_template().head.size)
    group.send(data, data)
    assert len(whole.heard()[0]) == 2
    assert spoiled.watched or spoiled.unannounced or spoiled.session.closing
    for channel in spoiled.unannounced:
        with pytest.raises(Exception, match=r"semaphore is gone|cannot be written"):
            channel.announce()


def test_fast_path_forwards_the_token_before_the_node_processes_it(group):
    """With a message that it counts; the node finds that what it would send has gone."""
    core, transport = group.node.ring.core, group.transport
    usual, before, behind = core.emit, Line(), Line()

    def emit(effect):
        if isinstance(effect, Unicast) and effect.data == transport.gone:
            transport.gone = b""
            return False
        return usual(effect)

    core.emit = emit
    group.line.epoll.register(before.receiver.fileno(), select.EPOLLIN)
    source, port = group.following(b"")[1], behind.receiver.getsockname()[1]
    group.token_route = before.receiver.fileno(), before.sender.fileno(), source, HOME, port
    seq, number, ring = core.ordering.aru + 1, core.ordering.my_token_seq + 1, core.membership.ring
    before.send(pack_plain_token(1, DIRECT_LAP, seq, number, seq - 1, 0, ring.rep, ring.seq, 0, 1, 0))
    group.line.send(group.following(bytes(group.node.alike.next_template().head.size))[0])
    assert group.way.wait(5.0, lambda: group.world.now + 3) == []
    assert (group.way.taken, core.ordering.aru, core.ordering.my_token_seq) == (2, seq, number)
    assert 2 < core.ordering.token_seen_at - group.world.now < 3
    assert behind.receiver.recv(100) == core.ordering.token_copy[1]


@pytest.mark.slow
def test_the_same_with_sanitizers():
    """What this file tests, with a library that notices each wrong access."""
    if FLAGS in os.environ:
        return
    asan = subprocess.run(["gcc", "-print-file-name=libasan.so"], capture_output=True, text=True, check=True).stdout
    environment = os.environ | {
        FLAGS: "-fsanitize=address,undefined -fno-sanitize-recover=all",
        "LD_PRELOAD": asan.strip(),
        "ASAN_OPTIONS": "detect_leaks=0",
    }
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "-p",
        "no:xdist",
        "--hypothesis-profile=quick",
        __file__,
    ]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
