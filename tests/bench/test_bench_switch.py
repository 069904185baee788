"""The benchmark's switch, between sockets in three namespaces."""

import ctypes
import socket
import struct
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest

from totemd.daemon.net.segments import UDP_SEGMENT
from totemd_bench.plan import IDEAL, Network
from totemd_bench.stage import switch_command
from totemd_bench.switch import Switch
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.places import LabError, Namespace
from totemd_lab.scarcity import Capacity, slow_port

pytestmark = [pytest.mark.root, pytest.mark.corosync]

PORT = 5405
GROUP = "239.255.78.1"
SO_RCVBUFFORCE = 33


@pytest.fixture
def lab(tmp_path: Path) -> Iterator[NamespaceCluster]:
    with NamespaceCluster(tmp_path, "TTT") as lab:
        yield lab


@pytest.fixture
def switch(lab: NamespaceCluster, tmp_path: Path) -> Switch:
    return lab.hold(closing(Switch(lab, switch_command(tmp_path, real_time=True))))


@pytest.fixture
def hosts(lab: NamespaceCluster) -> Iterator[list[socket.socket]]:
    with ExitStack() as stack, ThreadPoolExecutor(1) as thread:
        addresses = [member.address for member in lab.members]
        yield [
            stack.enter_context(host)
            for host in thread.map(enter_and_bind, [node.place for node in lab.nodes], addresses)
        ]


def enter_and_bind(place: Namespace, address: str) -> socket.socket:
    with open(f"/proc/{place.pid}/ns/net") as namespace:
        assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
    host = socket.socket(type=socket.SOCK_DGRAM)
    host.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 24)
    host.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(address))
    host.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 0)
    host.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + socket.inet_aton(address))
    host.bind(("", PORT))
    host.settimeout(0.5)
    return host


def drain(host: socket.socket) -> list[bytes]:
    received = []
    with suppress(TimeoutError):
        for _ in range(10_000):
            received.append(host.recv(65536))
    return received


def test_the_delay_changes_under_open_sockets(
    lab: NamespaceCluster, switch: Switch, hosts: list[socket.socket]
) -> None:
    for delay_ms in (20, 5, 0, 10):
        switch.set_network(Network(delay_ms))
        times_ms = []
        for number in range(10):
            began = time.monotonic()
            hosts[2].sendto(bytes([number]), (lab.members[0].address, PORT))
            assert hosts[0].recv(10) == bytes([number])
            times_ms.append((time.monotonic() - began) * 1000)
        assert delay_ms <= min(times_ms) < delay_ms + 4


@pytest.mark.parametrize(("per_send", "loss_percent"), [(1, 20), (20, 20), (20, 0)])
def test_each_receiver_loses_its_own_datagrams(
    switch: Switch, hosts: list[socket.socket], per_send: int, loss_percent: int
) -> None:
    switch.set_network(Network(1, loss_percent))
    sent = [number.to_bytes(2) * (100 if number % 20 == 19 else 700) for number in range(2000)]
    offload = [(socket.SOL_UDP, UDP_SEGMENT, struct.pack("H", 1400))]
    for first in range(0, len(sent), per_send):
        hosts[0].sendmsg(sent[first : first + per_send], offload, 0, (GROUP, PORT))
    own, one, other = map(drain, hosts)
    found = switch.set_network(IDEAL)

    assert (own, found["switch_dropped"]) == ([], 0)
    for received in (one, other):
        assert received == sorted(set(received) & set(sent))
    # Two receivers, like two consecutive datagrams, are independent.
    both = pytest.approx(len(sent) * (1 - loss_percent / 100) ** 2, abs=7 * loss_percent + 1)
    numbers = {int.from_bytes(datagram[:2]) for datagram in one}
    assert len(set(one) & set(other)) == both
    assert sum(number + 1 in numbers for number in numbers) == both
    # The hosts also send a few IGMP and ICMPv6 frames.
    assert 0 <= found["switch_lost"] - (2 * len(sent) - len(one) - len(other)) < 40


def test_a_switch_that_exits_is_an_error(lab: NamespaceCluster) -> None:
    with (
        closing(Switch(lab, ["sh", "-c", "read line"])) as switch,
        pytest.raises(LabError, match="exited"),
    ):
        switch.set_network(Network(1))


@pytest.mark.parametrize("network", [IDEAL, Network(1)], ids=["bridge", "switch"])
@pytest.mark.parametrize(("capacity", "per_send"), [(Capacity(4, 64), 1), (Capacity(20, 1024), 20)])
def test_a_slow_port_fills_its_queue_and_drops_the_rest(lab, switch, hosts, network, capacity, per_send) -> None:
    switch.set_network(network)
    frame_bytes = 1400 + 42
    fit = capacity.queue_kib * 1024 // frame_bytes
    offload = [(socket.SOL_UDP, UDP_SEGMENT, struct.pack("H", 1400))]
    # A real switch's queue never holds the sender back, however small the socket's buffer is.
    hosts[0].setblocking(False)
    sends = range(0, 4 * fit, per_send)
    with slow_port(lab, lab.node(2), capacity) as port:
        began = time.monotonic()
        for _ in sends:
            hosts[0].sendmsg([bytes(1400)] * per_send, offload, 0, (lab.node(2).address, PORT))
        for _ in range(fit):
            hosts[1].recv(65536)
        took_s = time.monotonic() - began
        received = fit + len(drain(hosts[1]))
        traffic = port.inbound.traffic()
    assert took_s > 0.9 * capacity.queue_kib * 1024 / capacity.bytes_per_s
    assert received < 3 * fit
    # The hosts also send a few IGMP and ICMPv6 frames.
    assert traffic.sent_bytes == pytest.approx(received * frame_bytes, abs=4000)
    assert traffic.dropped_frames == pytest.approx(len(sends) * per_send - received, abs=20)
    assert switch.set_network(IDEAL).get("switch_dropped", 0) == 0


def test_a_slow_port_also_limits_what_its_node_sends(lab, hosts) -> None:
    with slow_port(lab, lab.node(1), Capacity(2, 64)) as port:
        began = time.monotonic()
        for _ in range(40):
            hosts[0].sendto(bytes(1400), (GROUP, PORT))
        for _ in range(40):
            hosts[2].recv(65536)
        assert time.monotonic() - began > 0.2
        assert port.outbound.traffic().sent_bytes >= 40 * 1400
