"""The host prober checks on all links whether other hosts are up."""

import select
import socket
from contextlib import closing
from dataclasses import replace

import pytest
import trio
import trio.testing

from totemd.config import load
from totemd.config.model import TransportSettings
from totemd.daemon.net.host_prober import UNUSED_PORT_OFFSET, HostProber, endpoints_of
from totemd_lab.network.reservations import reserve_port

pytestmark = pytest.mark.realtime

FILE = """
totem {
  version: 2
  cluster_name: c
  transport: knet
  interface {
    linknumber: 1
    mcastport: 6000
  }
}
nodelist {
  node {
    name: a
    nodeid: 1
    ring0_addr: 127.0.0.1
    ring1_addr: 127.0.1.1
  }
  node {
    name: b
    nodeid: 2
    ring0_addr: 127.0.0.2
    ring1_addr: 127.0.1.2
  }
}
"""
CONFIGURATION = load(FILE, file="f", resolve=lambda name, version: [name], local_addresses=[], local_override="a")


def test_a_node_is_probed_on_each_knet_link() -> None:
    transport, other = CONFIGURATION.transport, CONFIGURATION.nodes[1]
    assert endpoints_of(other, transport) == [("127.0.0.2", 5405), ("127.0.1.2", 6000)]
    assert endpoints_of(replace(other, links=()), transport) == [("127.0.0.2", 5405)]
    assert endpoints_of(other, replace(transport, knet=None)) == [("127.0.0.2", 5405)]


@pytest.fixture
def transport() -> TransportSettings:
    return replace(CONFIGURATION.transport, port=reserve_port())


def test_an_answer_on_the_second_link_is_enough(transport: TransportSettings) -> None:
    """On the first link, a socket receives the probes and never replies."""
    answers: list[tuple[int, bool]] = []

    async def ask(machines: HostProber) -> None:
        with trio.fail_after(5):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(machines.watch)
                machines.ask({2: [("127.0.0.2", transport.port), ("127.0.1.2", transport.port)]}, {})
                while not answers:
                    await trio.sleep(0.01)
                nursery.cancel_scope.cancel()

    machines = HostProber(transport, lambda nodeid, has_daemon: answers.append((nodeid, has_daemon)))
    with closing(machines), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.2", transport.port + UNUSED_PORT_OFFSET))
        trio.run(ask, machines)
    assert answers == [(2, True)]


def test_unsolicited_datagrams_are_discarded(transport: TransportSettings) -> None:
    """Otherwise the socket would stay readable and the daemon would spin."""

    async def hear(machines: HostProber) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(machines.watch)
            machines.ask({2: [("127.0.0.2", transport.port)]}, {})
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
                for _ in range(3):
                    stranger.sendto(b"stray", machines._socket.getsockname())
            with trio.fail_after(5):
                while select.select([machines._socket], [], [], 0)[0]:
                    await trio.sleep(0.01)
            nursery.cancel_scope.cancel()

    with closing(HostProber(transport, lambda nodeid, has_daemon: None)) as machines:
        trio.run(hear, machines)


def test_probing_works_with_the_highest_port() -> None:
    with closing(HostProber(replace(CONFIGURATION.transport, port=65535), lambda *_: None)) as machines:
        machines.ask({2: [("127.0.0.2", 65535)]}, {})
        assert select.select([machines._socket], [], [], 5)[0], "the kernel's refusal"


def test_a_refused_tcp_connection_is_an_answer(transport: TransportSettings) -> None:
    prober = HostProber(transport, lambda *_: None)
    try:
        # The mock clock does not advance, so that load cannot cause a timeout.
        assert trio.run(prober.answers_tcp, "127.0.0.2", clock=trio.testing.MockClock())
    finally:
        prober.close()


def test_the_daemons_port_is_probed_first(transport: TransportSettings, monkeypatch: pytest.MonkeyPatch) -> None:
    """If a host's rate limit allows one reply, that of the unused port would pass a dead daemon for a hung one."""
    ports: list[int] = []
    with closing(HostProber(transport, lambda *_: None)) as prober:
        monkeypatch.setattr(prober, "send", lambda data, target: ports.append(target[1]))
        prober.ask({2: [("127.0.0.2", transport.port)]}, {2: b"probe"})
    assert ports == [transport.port, transport.port + UNUSED_PORT_OFFSET]
