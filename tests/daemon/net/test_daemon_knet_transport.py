"""The knet transport's sockets, with a stub for the node's links."""

import select
import socket
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from totemd.config import load
from totemd.config.model import Configuration
from totemd.daemon.net.knet_transport import KnetTransport
from totemd.errors import MachineError
from totemd.knet.link import Link
from totemd_lab.network.reservations import reserve_port
from worlds.small_configuration import small_configuration

pytestmark = pytest.mark.realtime


@pytest.fixture
def other() -> Iterator[socket.socket]:
    """The other node's socket."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as opened:
        opened.bind(("127.0.0.2", reserve_port()))
        opened.settimeout(0.2)
        yield opened


def test_queued_packets_are_sent_once_despite_knet_control_traffic(other: socket.socket) -> None:
    interface = f"mcastport: {other.getsockname()[1]}"
    configuration = small_configuration("127.0.0.1", "127.0.0.2", interface=interface, transport="knet")
    assert configuration.transport.knet is not None
    link = Link(2, 0, "127.0.0.2", configuration.transport.knet.links[0], 0.0)
    with closing(select.epoll()) as epoll, closing(KnetTransport(configuration, epoll)) as transport:

        def wrap(data: bytes, nodeid: int | None, now: float) -> list[bytes]:
            # Flush, as sending a due ping does.
            transport.flush()
            return [data]

        knet = SimpleNamespace(others=lambda: [SimpleNamespace(nodeid=2)], ways=lambda nodeid: [link])
        links: Any = SimpleNamespace(wrap=wrap, knet=knet, interface_carries=lambda *arguments: None)
        transport.use_links(links, lambda: 0.0)
        transport.broadcast(b"first", more=True)
        transport.broadcast(b"second", more=True)
        transport.flush()
        assert [other.recv(100), other.recv(100)] == [b"first", b"second"]
        with pytest.raises(TimeoutError):
            other.recv(100)


def on_two_links(first_port: int, second_port: int) -> Configuration:
    """Nodes 1 and 2, at 127.0.0.1 and .2, and for link 1 at 127.0.0.3 and .4."""
    ports = "".join(
        f"interface {{\nlinknumber: {number}\nmcastport: {port}\n}}\n"
        for number, port in enumerate((first_port, second_port))
    )
    nodes = "".join(
        f"node {{\nnodeid: {nodeid}\nname: n{nodeid}\n"
        f"ring0_addr: 127.0.0.{nodeid}\nring1_addr: 127.0.0.{nodeid + 2}\n}}\n"
        for nodeid in (1, 2)
    )
    text = f"totem {{\nversion: 2\ncluster_name: sea\ntransport: knet\n{ports}}}\nnodelist {{\n{nodes}}}\n"
    own = ["127.0.0.1", "127.0.0.3"]
    return load(text, file="corosync.conf", resolve=lambda name, version: [], local_addresses=own, local_override="n1")


@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.0.3"])
def test_wake_ups_can_be_turned_off_on_every_link(other: socket.socket, address: str) -> None:
    ports = {"127.0.0.1": reserve_port(), "127.0.0.3": reserve_port()}
    with closing(select.epoll()) as epoll, closing(KnetTransport(on_two_links(*ports.values()), epoll)) as transport:
        other.sendto(b"message", (address, ports[address]))
        ((descriptor, _),) = epoll.poll(5)
        assert transport.carries_messages(descriptor)
        for wake in (False, True):
            transport.wake_for_messages(wake)
            assert bool(epoll.poll(0)) == wake
        # The crash notifier holds such a duplicate.
        with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_DGRAM):
            transport.close()
            assert not epoll.poll(0)


@pytest.fixture
def taken() -> Iterator[socket.socket]:
    """An unrelated socket that occupies link 1's port."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as opened:
        opened.bind(("127.0.0.3", reserve_port()))
        yield opened


def test_a_port_in_use_is_named_and_the_other_ports_are_released(taken: socket.socket) -> None:
    port = taken.getsockname()[1]
    configuration = on_two_links(reserve_port(), port)
    with closing(select.epoll()) as epoll:
        for _ in range(2):
            with pytest.raises(MachineError, match=f"cannot open link 1 on 127.0.0.3 port {port}: .* in use"):
                KnetTransport(configuration, epoll)


def test_a_link_that_fails_to_open_on_reload_is_skipped_and_retried(taken: socket.socket) -> None:
    port = taken.getsockname()[1]
    both = on_two_links(reserve_port(), port)
    knet = both.transport.knet
    assert knet is not None
    first = replace(both, transport=replace(both.transport, knet=replace(knet, links=knet.links[:1])))
    ways = [Link(2, link.number, f"127.0.0.{2 + 2 * link.number}", link, 0.0) for link in knet.links]
    refused = {}
    links: Any = SimpleNamespace(
        wrap=lambda data, nodeid, now: [data],
        knet=SimpleNamespace(others=lambda: [SimpleNamespace(nodeid=2)], ways=lambda nodeid: ways),
        interface_carries=lambda *arguments: None,
        cannot_open=refused.__setitem__,
    )
    with closing(select.epoll()) as epoll, closing(KnetTransport(first, epoll)) as transport:
        transport.use_links(links, lambda: 0.0)
        transport.configure(both)
        assert refused.keys() == {1}
        transport.broadcast(b"all")
        transport.unicast(2, b"one")
        assert [way.counts.sent["data"] for way in ways] == [2, 0]
        taken.close()
        transport.link_changed()
        transport.broadcast(b"all")
        assert [way.counts.sent["data"] for way in ways] == [3, 1]
