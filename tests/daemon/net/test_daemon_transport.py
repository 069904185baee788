"""The ring's datagrams over real sockets on this machine's loopback."""

import errno
import os
import select
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace

import pytest

from descriptors import leaked_since, open_descriptors
from totemd.config import Configuration
from totemd.daemon.net import segments, sockets
from totemd.daemon.net import sender as outlet_module
from totemd.daemon.net.transport import BATCH_MAX, Transport
from totemd.daemon.syscalls import send_to_many
from totemd.errors import MachineError
from totemd.host.addresses import address_is_up
from totemd.ids import RingId
from totemd.node.links.arrival import Datagram
from totemd.wire.packets import OrfToken, PacketType, encode_orf_token
from totemd_lab.network.reservations import reserve_network, reserve_port
from totemd_lab.waiting import wait_until
from worlds.small_configuration import small_configuration

pytestmark = pytest.mark.realtime

WAIT_S = 5.0
NETWORK = reserve_network()
ADDRESSES = tuple(f"{NETWORK}.{number}" for number in (1, 2, 3))
GROUP = "239.255.79.9"
Refused = list[tuple[str, str]]


def has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as probe:
            probe.bind(("::1", 0))
    except OSError:
        return False
    return True


def has_all(seq: int) -> bool:
    return True


def lacks_some(seq: int) -> bool:
    return False


class Ends:
    """The transports of several nodes, and the sends that the kernel refused."""

    def __init__(self, opened: ExitStack) -> None:
        self._opened = opened
        self.refused: Refused = []
        self._epolls: dict[Transport, select.epoll] = {}

    def open(self, configuration: Configuration) -> Transport:
        with ExitStack() as opened:
            epoll = opened.enter_context(closing(select.epoll()))
            transport = Transport(configuration, lambda address, reason: self.refused.append((address, reason)), epoll)
            opened.enter_context(closing(transport))
            self._opened.push(opened.pop_all())
        self._epolls[transport] = epoll
        return transport

    def wait(self, transport: Transport) -> bool:
        """Wait for a datagram; return False on timeout."""
        return bool(self._epolls[transport].poll(WAIT_S))

    def receive(
        self, transport: Transport, count: int, has_all_up_to: Callable[[int], bool] = lacks_some
    ) -> list[Datagram]:
        """Wait for `count` datagrams."""
        found: list[Datagram] = []
        while len(found) < count:
            assert self.wait(transport), f"{len(found)} of {count} datagrams came"
            found += transport.receive(has_all_up_to)[0]
        return found


@pytest.fixture
def ends() -> Iterator[Ends]:
    with ExitStack() as opened:
        yield Ends(opened)


@pytest.fixture
def port() -> int:
    return reserve_port()


def configurations(port: int, transport: str, interface: str = "") -> list[Configuration]:
    lines = f"mcastport: {port}\n{interface}" + (f"\nmcastaddr: {GROUP}" if transport == "udp" else "")
    return [
        small_configuration(*ADDRESSES, local=address, transport=transport, interface=lines) for address in ADDRESSES
    ]


def silent(transport: Transport) -> bool:
    return transport.receive(lacks_some) == ([], True)


def intercept_gso(monkeypatch: pytest.MonkeyPatch, send: Callable[..., None]) -> None:
    """Fail every segmented `send_to_many`, so that `send` gets the retry for each target."""

    def unsegmented(sock: socket.socket, data: bytes, segment_size: int, targets: list[tuple[str, int]]) -> int:
        return 0 if segment_size else send_to_many(sock, data, 0, targets)

    monkeypatch.setattr(outlet_module, "send_to_many", unsegmented)
    monkeypatch.setattr(outlet_module, "send_together", send)


@pytest.mark.parametrize("count", [1, 5])
def test_failing_targets_do_not_affect_the_others(count: int) -> None:
    sent = [bytes([number]) * 10 for number in range(count)]
    lost: list[tuple[str, int]] = []
    with ExitStack() as stack:
        sender, *receivers = (stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(4))
        for receiver in receivers:
            receiver.bind((ADDRESSES[0], 0))
            receiver.settimeout(WAIT_S)
        outlet = outlet_module.SendSocket(sender, lambda target, reason, number: lost.extend([target] * number))
        good, bad = [receiver.getsockname() for receiver in receivers], (ADDRESSES[0], 0)
        outlet.send_to_all(sent, [bad, good[0], bad, bad, *good[1:], bad])
        outlet.send_to_all([b"end"], good)
        for receiver in receivers:
            assert [receiver.recv(100) for _ in range(count + 1)] == [*sent, b"end"]
    assert lost == [bad] * 4 * count


def test_deferred_messages_are_read_with_the_token(ends: Ends, port: int) -> None:
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, "udp"))
    first.broadcast(b"to all")
    assert ends.wait(second)
    assert second.has_token_socket
    second.wake_for_messages(False)
    assert not ends._epolls[second].poll(0)
    first.unicast(2, b"token")
    assert [data for data, _ in ends.receive(second, 2)] == [b"token", b"to all"]
    second.wake_for_messages(True)
    first.broadcast(b"to all")
    assert ends.wait(second)


@pytest.mark.parametrize("kind", list(PacketType))
def test_a_backlog_of_unicasts_is_read_in_one_batch(ends: Ends, port: int, kind: PacketType) -> None:
    """A daemon that gets few turns would otherwise never reach the token behind them."""
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, "udp"))
    sent = [bytes([0x70, 0xC0, 3, kind, number]) for number in range(5)]
    for data in sent:
        first.unicast(2, data)
    assert ends.wait(second)
    assert [data for data, _ in second.receive(lacks_some)[0]] == sent


@pytest.mark.parametrize("kind", ["udp", "udpu"])
def test_multicast_reaches_all_others_and_unicast_one(ends: Ends, port: int, kind: str) -> None:
    first, second, third = (ends.open(configuration) for configuration in configurations(port, kind))
    first.broadcast(b"to all")
    for other in (second, third):
        assert ends.receive(other, 1) == [(b"to all", ADDRESSES[0])]
    second.unicast(3, b"to one")
    assert ends.receive(third, 1) == [(b"to one", ADDRESSES[1])]
    second.unicast(9, b"to nobody")
    assert silent(second)
    assert ends.refused == []


def test_multicast_source_port_is_mcastport_minus_one(ends: Ends, port: int) -> None:
    """Firewall rules written for corosync expect this port (corosync.conf(5), mcastport)."""
    transport = ends.open(configurations(port, "udp")[0])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
        listener.settimeout(WAIT_S)
        listener.bind((ADDRESSES[1], port))
        transport.unicast(2, b"x")
        assert listener.recvfrom(10) == (b"x", (ADDRESSES[0], port - 1))


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no ::1")
def test_ipv6(ends: Ends, port: int) -> None:
    configuration = small_configuration("::1", transport="udpu", interface=f"mcastport: {port}")
    transport = ends.open(configuration)
    transport.unicast(1, b"six")
    assert ends.receive(transport, 1) == [(b"six", "::1")]


@pytest.mark.skipif(not has_ipv6(), reason="this machine has no ::1")
def test_ipv6_multicast_opens_and_sends(ends: Ends, port: int) -> None:
    configuration = small_configuration(
        "::1", transport="udp", totem="ip_version: ipv6", interface=f"mcastport: {port}"
    )
    transport = ends.open(configuration)
    with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sender:
        sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF, socket.if_nametoindex("lo"))
        sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 1)
        sender.bind(("::1", 0))
        try:
            sender.sendto(b"six", (configuration.transport.mcast_address, port))
        except OSError as error:
            pytest.skip(f"lo has no route for IPv6 multicast here: {error.strerror}")
    assert ends.receive(transport, 1) == [(b"six", "::1")]


def test_a_flood_is_read_in_bounded_batches(ends: Ends, port: int) -> None:
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, "udpu"))
    count = 2 * BATCH_MAX + 10
    for number in range(count):
        first.unicast(2, number.to_bytes(4, "big"))
    batch, exhausted = second.receive(lacks_some)
    assert (len(batch), exhausted) == (BATCH_MAX, False)
    rest = ends.receive(second, count - BATCH_MAX)
    assert [int.from_bytes(data, "big") for data, _ in batch + rest] == list(range(count))
    assert silent(second)


TOKEN = encode_orf_token(OrfToken(1, 0, 7, 3, 7, 0, RingId(1, 8), 0, 0, 0, ()))


def test_token_waits_for_messages_that_may_be_missing(ends: Ends, port: int) -> None:
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, "udp"))
    first.broadcast(b"message")
    first.unicast(2, TOKEN)
    ends.wait(second)
    datagrams, exhausted = second.receive(lacks_some)
    assert sorted(data for data, _ in datagrams) == [b"message", TOKEN]
    assert exhausted


def test_token_is_processed_first_if_no_message_is_missing(ends: Ends, port: int) -> None:
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, "udp"))
    first.broadcast(b"message")
    first.unicast(2, TOKEN)
    ends.wait(second)
    assert second.receive(has_all) == ([(TOKEN, ADDRESSES[0])], False)
    assert second.receive(has_all) == ([(b"message", ADDRESSES[0])], True)


def test_flood_of_tokens_does_not_keep_messages_out(ends: Ends, port: int) -> None:
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, "udp"))
    for _ in range(100):
        first.unicast(2, TOKEN)
    first.broadcast(b"message")
    assert (b"message", ADDRESSES[0]) in ends.receive(second, 1, has_all)


@pytest.mark.parametrize("kind", ["udp", "udpu"])
def test_port_belongs_to_one_daemon(ends: Ends, port: int, kind: str) -> None:
    """Two daemons on one port would receive each other's tokens."""
    configuration = configurations(port, kind)[0]
    ends.open(configuration)
    with pytest.raises(MachineError, match=f"{ADDRESSES[0]} port {port} .*already in use.*another daemon"):
        ends.open(configuration)


def test_address_of_another_machine(ends: Ends, port: int) -> None:
    configuration = small_configuration("198.51.100.1", transport="udpu", interface=f"mcastport: {port}")
    with pytest.raises(MachineError, match=r"198\.51\.100\.1 .*is the address assigned"):
        ends.open(configuration)
    assert not address_is_up(configuration.transport)
    assert address_is_up(configurations(port, "udpu")[0].transport)
    assert address_is_up(small_configuration("127.0.0.1").transport)


def test_address_is_assumed_up_if_the_kernel_query_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    def exhausted(*arguments: object) -> socket.socket:
        raise OSError(24, "Too many open files")

    settings = small_configuration("198.51.100.1").transport
    monkeypatch.setattr(socket, "socket", exhausted)
    assert address_is_up(settings)


def test_failed_start_leaves_no_descriptor(ends: Ends, port: int) -> None:
    configuration = configurations(port, "udp")[0]
    ends.open(configuration)
    before = open_descriptors()
    for _ in range(5):
        with pytest.raises(MachineError):
            ends.open(configuration)
    assert not leaked_since(before)


def test_send_errors_are_counted_and_reported(ends: Ends, port: int) -> None:
    transport = ends.open(configurations(port, "udpu")[0])
    transport.unicast(2, bytes(70_000))
    assert transport.send_errors == {"Message too long": 1}
    assert transport.statistics() == {"send_errors": {"Message too long": 1}, "receive_errors": {}}
    assert ends.refused == [(ADDRESSES[1], "Message too long")]
    # Sending to a UDP port without a listener is not an error.
    transport.unicast(2, b"x")
    assert silent(transport)


@pytest.mark.parametrize("kind", ["udp", "udpu"])
def test_reopened_transport_goes_on(ends: Ends, port: int, kind: str) -> None:
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, kind))
    before = open_descriptors()
    for _ in range(3):
        second.reopen()
    assert wait_until(lambda: len(open_descriptors()) <= len(before), 5)
    first.broadcast(b"to all")
    first.unicast(2, b"to one")
    assert {data for data, _ in ends.receive(second, 2)} == {b"to all", b"to one"}


@pytest.mark.parametrize(("kind", "matters"), [("udp", True), ("udpu", False)])
def test_an_address_moving_to_another_interface_affects_multicast(
    ends: Ends, port: int, kind: str, matters: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    transport = ends.open(configurations(port, kind)[0])
    assert not transport.has_moved
    monkeypatch.setattr(sockets, "interface_index", lambda address: 7)
    assert transport.has_moved is matters
    transport.reopen()
    assert not transport.has_moved


def test_transport_receives_nothing_until_reopen_succeeds(ends: Ends, port: int) -> None:
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, "udpu"))
    here = configurations(port, "udpu")[1]
    away = replace(here, transport=replace(here.transport, local_address="198.51.100.1"))
    second.configure(away)
    with pytest.raises(MachineError):
        second.reopen()
    first.unicast(2, b"lost")
    second.unicast(1, b"lost too")
    assert second.receive(lacks_some)[0] == []
    assert len(ends.refused) == 1
    second.configure(here)
    second.reopen()
    first.unicast(2, b"found")
    assert ends.receive(second, 1) == [(b"found", ADDRESSES[0])]


def test_new_nodelist_is_sent_to(ends: Ends, port: int) -> None:
    old, other, _ = configurations(port, "udpu")
    first, second = ends.open(old), ends.open(other)
    first.configure(replace(old, nodes=old.nodes[:1]))
    first.broadcast(b"to none")
    first.configure(old)
    first.broadcast(b"to all")
    assert ends.receive(second, 1) == [(b"to all", ADDRESSES[0])]


def packets(count: int) -> list[bytes]:
    """Return the packets of one token visit: `count` full ones and a short one."""
    head = bytes((0, 0, 0, PacketType.MCAST))
    return [head + number.to_bytes(4, "big") + bytes(1464) for number in range(count)] + [head + b"last"]


@pytest.mark.parametrize("kind", ["udp", "udpu"])
def test_batched_multicasts_arrive_unchanged(ends: Ends, port: int, kind: str) -> None:
    first, second, third = (ends.open(configuration) for configuration in configurations(port, kind))
    sent = packets(100)
    for data in sent:
        first.broadcast(data, more=True)
    first.flush()
    for other in (second, third):
        assert ends.receive(other, len(sent)) == [(data, ADDRESSES[0]) for data in sent]
    assert first.send_errors == {}


def test_multicasts_leave_before_the_token(ends: Ends, port: int) -> None:
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, "udpu"))
    first.broadcast(b"waits", more=True)
    first.unicast(2, b"token")
    assert [data for data, _ in ends.receive(second, 2)] == [b"waits", b"token"]


@pytest.mark.parametrize("kind", ["udp", "udpu"])
@pytest.mark.parametrize("number", [errno.EIO, errno.EINVAL, errno.EMSGSIZE, errno.EOPNOTSUPP])
def test_gso_is_disabled_permanently_once_rejected(
    ends: Ends, port: int, kind: str, number: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[int] = []

    def refuse(sock: socket.socket, run: list[bytes], target: tuple[str, int]) -> None:
        asked.append(len(run))
        raise OSError(number, os.strerror(number))

    intercept_gso(monkeypatch, refuse)
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, kind))
    for _ in range(2):
        sent = packets(10)
        for data in sent:
            first.broadcast(data, more=True)
        first.flush()
        assert [data for data, _ in ends.receive(second, len(sent))] == sent
        # The first batch tries each target once, and the second tries none.
        assert len(asked) == (1 if kind == "udp" else len(ADDRESSES) - 1)
    assert first.send_errors == {}


def test_one_oversized_datagram_does_not_disable_gso(ends: Ends, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel segments nothing that would have to be fragmented as well."""
    together: list[int] = []
    send = segments.send_together

    def segment(sock: socket.socket, run: list[bytes], target: tuple[str, int]) -> None:
        if len(run[0]) > 1472:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        together.append(len(run[0]))
        send(sock, run, target)

    intercept_gso(monkeypatch, segment)
    first, second, _ = (ends.open(configuration) for configuration in configurations(port, "udp"))
    for size in (1400, 1500, 1472, 1500, 1400):
        for _ in range(3):
            first.broadcast(bytes(size), more=True)
        first.flush()
        assert [len(data) for data, _ in ends.receive(second, 3)] == [size] * 3
    assert together == [1400, 1472, 1400]


@pytest.mark.parametrize("kind", ["udp", "udpu"])
def test_traffic_class(ends: Ends, port: int, kind: str) -> None:
    configuration = small_configuration(
        ADDRESSES[0], transport=kind, totem="ip_dscp: 46", interface=f"mcastport: {port}"
    )
    sender = ends.open(configuration)._sockets.sender
    assert sender.getsockopt(socket.IPPROTO_IP, socket.IP_TOS) == 46 << 2
    assert sender.getsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY) == 6


def test_lost_datagrams_are_counted_each(ends: Ends, port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(sock: socket.socket, run: list[bytes], target: tuple[str, int]) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    intercept_gso(monkeypatch, refuse)
    first = ends.open(configurations(port, "udp")[0])
    for data in packets(10):
        first.broadcast(data, more=True)
    first.flush()
    assert first.send_errors == {"Operation not permitted": 11}
    assert [reason for _, reason in ends.refused] == ["Operation not permitted"]
