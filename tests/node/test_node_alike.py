"""A lone message like the one before it goes a short way, and nothing shows which way it went."""

import select
import socket
from random import Random

import pytest

from lone_library import lone_library
from totemd.node import Node
from totemd.node.fast_path import ReceiveFastPath
from totemd.sim.run import run_seed
from totemd.sim.schedules.faults import PRESETS
from totemd.sim.trace import Trace
from totemd.totem.ordering.fast_messages import fast_path_capacity
from totemd.totem.ordering.fast_token import next_token

SHORT_WAY = ReceiveFastPath.take


@pytest.fixture
def taken(monkeypatch):
    """The datagrams, with their sources, that went the short way."""
    counted = []

    def take(self, datagram, source, now):
        known = SHORT_WAY(self, datagram, source, now)
        counted.extend([(datagram, source)] * known)
        return known

    monkeypatch.setattr(ReceiveFastPath, "take", take)
    return counted


@pytest.fixture
def taken_in_c(monkeypatch):
    """The same of those that the library has taken, which come to it by a socket."""
    counted = []
    receiver, sender, epoll = (
        socket.socket(type=socket.SOCK_DGRAM),
        socket.socket(type=socket.SOCK_DGRAM),
        select.epoll(),
    )
    receiver.bind(("127.0.0.1", 0))
    epoll.register(receiver.fileno(), select.EPOLLIN)

    def take(self, datagram, source, now):
        known = self.next_template()
        if known is None or known.source != source or isinstance(source, int):
            return SHORT_WAY(self, datagram, source, now)
        sender.sendto(datagram, receiver.getsockname())
        expected = known.datagram, 17, 45, known.data_at, "127.0.0.1", self._ring.core.ordering.aru + 1
        datagrams, _, left, _, _, _ = lone_library().take(
            epoll.fileno(), receiver.fileno(), 5.0, 0.0, *expected, 1, 1, b"", (), None
        )
        if left is not None:
            assert left == (datagram, "127.0.0.1", 0)
            return SHORT_WAY(self, datagram, source, now)
        self.record_delivered(known, datagrams, now)
        for data in known.data_of(datagram):
            body = known.datagram[known.body_at : known.data_at] + data
            self._cpg.receive_known(known.sender, known.head, body)
        counted.append((datagram, source))
        return True

    monkeypatch.setattr(ReceiveFastPath, "take", take)
    return counted


@pytest.fixture
def passed_in_c(monkeypatch):
    """The tokens that the library has passed on: the same as the node has."""
    counted, usual = [], Node.pass_plain_token
    tokens, messages, behind = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(3))
    for receiver in (tokens, messages, behind):
        receiver.bind(("127.0.0.1", 0))
    epoll = select.epoll()
    epoll.register(tokens.fileno(), select.EPOLLIN)

    def pass_plain_token(self, data, sender, now):
        core = self.ring.core
        token = next_token(core)
        if token is None or not fast_path_capacity(core):
            return usual(self, data, sender, now)
        behind.sendto(data, tokens.getsockname())
        way = tokens.fileno(), messages.fileno(), token.like, "127.0.0.1", token.me, token.fcc_max
        expected = bytes(100), 17, 45, 60, "127.0.0.1", core.ordering.aru + 1
        passed = lone_library().take(
            epoll.fileno(), messages.fileno(), 0.002, 0.0, *expected, 1, 1, b"", (), (*way, *behind.getsockname())
        )[-1]
        if passed is None:
            assert tokens.recv(2000) == data
            return usual(self, data, sender, now)
        assert usual(self, data, sender, now)
        assert behind.recv(2000) == passed[3] == core.ordering.token_copy[1]
        counted.append(data)
        return True

    monkeypatch.setattr(Node, "pass_plain_token", pass_plain_token)
    return counted


def test_the_c_fast_path_forwards_the_token_like_the_node(formed_world, passed_in_c):
    for seed in range(3):
        converse(formed_world(3, seed=seed), seed)
    assert len(passed_in_c) > 100


def converse(world, seed):
    """Programs that mostly send alike, and what comes in between."""
    random = Random(seed)
    for _ in range(250):
        node = random.choice((1, 1, 1, 2, 3))
        what = random.random()
        if what < 0.8:
            world.send(node, 64)
        elif what < 0.95:
            world.send(node, random.choice((30, 64, 3000)), count=random.randint(1, 4), safe=random.random() < 0.3)
        elif world.lives[node].process.wants_in:
            world.lives[node].process.part()
        else:
            world.lives[node].process.join()
        world.run(random.uniform(0.0002, 0.003))
    world.check()
    return world.history, [world.lives[node].node.stats() for node in (1, 2, 3)]


@pytest.mark.parametrize("way", ["taken", "taken_in_c"])
def test_message_fast_path_and_slow_path_give_the_same_state(formed_world, way, request, monkeypatch):
    taken = request.getfixturevalue(way)
    found = [converse(formed_world(3, seed=seed), seed) for seed in range(3)]
    assert len(taken) > 150
    monkeypatch.setattr(ReceiveFastPath, "take", lambda *_: False)
    assert [converse(formed_world(3, seed=seed), seed) for seed in range(3)] == found


@pytest.mark.slow
def test_fast_path_and_slow_path_agree_under_faults(taken_in_c, monkeypatch):
    def play():
        outcomes = [run_seed(seed, nodes=(2, 5), faults=PRESETS["all"], trace=Trace()) for seed in range(8)]
        return [(outcome.trace_digest, outcome.violations) for outcome in outcomes]

    found = play()
    assert taken_in_c
    monkeypatch.setattr(ReceiveFastPath, "take", lambda *_: False)
    assert play() == found


def test_a_node_that_is_not_receiving_also_skips_the_fast_path(formed_world, taken):
    world = formed_world(2)
    for _ in range(5):
        world.send(1, 64)
        world.run(0.005)
    node = world.lives[2].node
    datagram, source = taken[-1]
    heard = node.ring.core.ordering.aru
    following = datagram[:17] + (heard + 1).to_bytes(4, "little") + datagram[21:]
    node.gate.shut = True
    node.receive_datagrams([(following, source)], world.now)
    assert node.ring.core.ordering.aru == heard
    node.gate.shut = False
    node.receive_datagrams([(following, source)], world.now)
    assert node.ring.core.ordering.aru == heard + 1
