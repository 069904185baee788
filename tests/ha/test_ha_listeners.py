"""Whether a service listens on its floating addresses, compared with what the kernel does with a client."""

import os
import socket
from contextlib import ExitStack, suppress
from socket import IPPROTO_TCP, IPPROTO_UDP

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.ha.core.model.definitions import Resources
from totemd.ha.runner.audits import reachability
from totemd.ha.runner.audits.reachability import Bound, bound_sockets
from totemd.ha.runner.hazards import listeners
from totemd.ha.runner.hazards.listeners import Listeners, Server, Sight, judge, look_at
from totemd.host.address_monitor import LOOPBACK_INDEX
from totemd.record import replace

IP = "192.0.2.10"
IP6 = "2001:db8::10"
EPHEMERAL = range(32768, 61000)
SSH = Bound("0.0.0.0", 22, 99)
LOCAL = Bound("127.0.0.1", 6379, 1)


def server_of(*addresses, **resources):
    return Server(Resources(("a.service",), addresses or (f"{IP}/24",), **resources), ("a.service",))


def has_ipv6():
    with suppress(OSError), socket.create_server(("::1", 0), family=socket.AF_INET6):
        return True
    return False


def free_port(kind):
    """Return a port that nobody has on any address, so that the client meets no stranger."""
    with socket.socket(socket.AF_INET6, kind) as probe:
        probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        probe.bind(("::", 0))
        return probe.getsockname()[1]


def is_served(ip, listening):
    """Ask the kernel, through loopback."""
    family = socket.AF_INET6 if ":" in ip else socket.AF_INET
    with socket.socket(family, listening.type) as client, suppress(ConnectionRefusedError):
        client.settimeout(5)
        client.connect((ip, listening.getsockname()[1]))
        if listening.type == socket.SOCK_DGRAM:
            # The refusal of the first datagram fails the second.
            client.send(b"1")
            client.send(b"2")
        return True
    return False


@pytest.mark.skipif(not has_ipv6(), reason="needs IPv6 on loopback")
@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
@pytest.mark.parametrize(
    ("address", "is_v6_only"),
    [("127.0.0.1", 0), ("127.0.0.2", 0), ("0.0.0.0", 0), ("::", 0), ("::", 1), ("::1", 0), ("::ffff:127.0.0.2", 0)],
)
def test_the_verdict_is_what_a_client_finds(kind, address, is_v6_only):
    server = server_of("127.0.0.2/8", "::1/128")
    port = free_port(kind)
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind) as listening:
        if ":" in address:
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, is_v6_only)
        listening.bind((address, port))
        if kind == socket.SOCK_STREAM:
            listening.listen()
        inode = os.fstat(listening.fileno()).st_ino
        sockets = [one for protocol in (IPPROTO_TCP, IPPROTO_UDP) for one in bound_sockets(protocol)]
        sockets = [one for one in sockets if one.inode == inode]
        sight = look_at(server, {"a.service": {os.getpid()}}, sockets, is_thorough=True)
        refusing = {f"not-listening:{ip}" for ip in ("127.0.0.2", "::1") if not is_served(ip, listening)}
        assert {condition.id for condition in judge(server, sight, sockets, range(0))} == refusing


def test_a_thorough_look_finds_a_late_descriptor():
    with ExitStack() as stack:
        for _ in range(300):
            stack.enter_context(open(os.devnull))
        listening = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        sockets = [Bound("127.0.0.1", 80, os.fstat(listening.fileno()).st_ino)]
        pids = {"a.service": {os.getpid()}}
        assert not look_at(server_of(), pids, sockets, is_thorough=False).own
        assert look_at(server_of(), pids, sockets, is_thorough=True).own == tuple(sockets)


def test_the_ports_of_a_socket_unit_count_without_a_process():
    server = Server(server_of().resources, ("a.socket",), socket_ports=frozenset({6379}))
    assert look_at(server, {}, [LOCAL, SSH], is_thorough=False).own == (LOCAL,)


@pytest.mark.parametrize(
    ("own", "others", "check", "blind_spot", "expected"),
    [
        ([], [], "", "", None),
        ([LOCAL], [], "tcp://127.0.0.1:6379", "", "not-listening"),
        ([Bound("192.0.2.1", 80, 1)], [], "", "", "not-listening"),
        ([Bound("0.0.0.0", 80, 1, interface=1)], [], "", "", "not-listening"),
        ([Bound("0.0.0.0", 80, 1, interface=2)], [], "", "", None),
        ([LOCAL, Bound("0.0.0.0", 40000, 2)], [], "", "", None),
        ([LOCAL, Bound("0.0.0.0", 53, 2, IPPROTO_UDP)], [], "", "", None),
        ([LOCAL, Bound("0.0.0.0", 40000, 2, IPPROTO_UDP)], [], "", "", "unverified"),
        ([Bound("0.0.0.0", 40000, 2, IPPROTO_UDP)], [], "", "", None),
        ([Bound("224.0.0.251", 5353, 2, IPPROTO_UDP)], [], "", "", None),
        # A proxy, a time server, and the kernel's forwarding
        ([LOCAL], [Bound(IP, 443, 2)], "", "", None),
        ([LOCAL], [Bound(IP, 123, 2, IPPROTO_UDP)], "", "", "not-listening"),
        ([LOCAL], [], f"tcp://{IP}:6379", "", None),
        # A web server on every node, which the service does not name
        ([LOCAL], [Bound("0.0.0.0", 443, 2)], "tcp://127.0.0.1:6379", "", "unverified"),
        ([LOCAL], [Bound("127.0.0.1", 443, 2)], "", "", "not-listening"),
        ([], [Bound("0.0.0.0", 443, 2)], "", "", None),
        # docker
        ([], [], "", "it escapes", "unverified"),
        ([], [Bound("0.0.0.0", 80, 2)], "http://localhost/", "it escapes", None),
        ([], [Bound("127.0.0.1", 80, 2)], "http://localhost/", "it escapes", "unverified"),
    ],
)
def test_kinds_of_service(own, others, check, blind_spot, expected):
    found = judge(server_of(check=check), Sight(tuple(own), (), blind_spot), [*own, *others, SSH], EPHEMERAL)
    assert [(one.kind, one.harms_clients) for one in found] == [(expected, expected == "not-listening")] * bool(
        expected
    )


@pytest.mark.parametrize(("other", "kind"), [("198.51.100.10", "unverified"), (IP6, "not-listening")])
def test_a_router_that_serves_one_of_its_networks_raises_no_alarm(other, kind):
    dns = Bound(IP, 53, 1, IPPROTO_UDP)
    found = judge(server_of(f"{IP}/24", f"{other}/24"), Sight((dns,)), [dns, SSH], EPHEMERAL)
    assert [one.id for one in found] == [f"{kind}:{other}"]


@pytest.mark.parametrize(
    ("published", "passes"),
    [
        ([("0.0.0.0", 8080), ("::", 8080)], True),
        ([("0.0.0.0", 8080), ("127.0.0.1", 6379)], False),
        ([("::", 8080)], False),
        ([], False),
    ],
)
@pytest.mark.parametrize("uses_docker", [True, False])
def test_a_container_passes_if_every_port_that_docker_publishes_is_open(published, passes, uses_docker):
    server = replace(server_of(), handing_over="a.service", uses_docker=uses_docker)
    with socket.socket() as held:
        sockets = [SSH, *(Bound(*place, os.fstat(held.fileno()).st_ino) for place in published)]
        sight = look_at(server, {"docker.service": {os.getpid()}}, sockets, is_thorough=True)
    found = [one.kind for one in judge(server, sight, sockets, EPHEMERAL)]
    assert found == ([] if passes and uses_docker else ["unverified"])


SOCKETS = st.lists(
    st.builds(
        Bound,
        st.sampled_from(["127.0.0.1", "::1", "0.0.0.0", "::", IP, IP6, "192.0.2.1"]),
        st.sampled_from([53, 80, 40000]),
        st.integers(1, 9),
        st.sampled_from([IPPROTO_TCP, IPPROTO_UDP]),
        interface=st.sampled_from([0, LOOPBACK_INDEX, 2]),
    ),
    max_size=3,
)


@given(SOCKETS, SOCKETS, st.sampled_from(["", "it escapes"]))
def test_an_alarm_needs_a_full_view_in_which_no_socket_could_serve(own, of_helpers, blind_spot):
    sight = Sight(tuple(own), tuple(of_helpers), blind_spot)
    found = judge(server_of(f"{IP}/24", f"{IP6}/64"), sight, [*own, *of_helpers, SSH], EPHEMERAL)
    for condition in (one for one in found if one.harms_clients):
        wildcard = "::" if condition.subject == IP6 else "0.0.0.0"
        assert own
        assert not blind_spot
        # A socket that is bound to the loopback interface cannot serve, whatever its address.
        assert all(one.interface == LOOPBACK_INDEX for one in own if one.address in (condition.subject, wildcard))


def show(patch, sockets):
    """Give the host these sockets. Those with an inode below 4 are the service's. Return a list of the searches."""
    searches = []

    def look(server, _pids, sockets, is_thorough):
        searches.append(server)
        return Sight(tuple(bound for bound in sockets if bound.inode < 4))

    patch.setattr(reachability, "bound_sockets", lambda protocol: [one for one in sockets if one.protocol == protocol])
    patch.setattr(listeners.cgroups, "find", lambda _units: {})
    patch.setattr(listeners, "look_at", look)
    return searches


def test_only_the_service_that_has_lost_its_socket_is_searched_again(monkeypatch):
    servers = {"a": server_of(f"{IP}/24"), "b": server_of(f"{IP6}/64")}
    of_a = Bound(IP, 80, 1)
    of_b = Bound(IP6, 80, 2)
    source = Listeners()
    for sockets, searched in (([of_a, of_b], "ab"), ([of_a, of_b, SSH], ""), ([of_a, of_b], ""), ([of_a], "b")):
        searches = show(monkeypatch, sockets)
        source._find(servers)
        assert set(searches) == {servers[name] for name in searched}


@given(SOCKETS, st.lists(SOCKETS, max_size=4), st.sampled_from([(f"{IP}/24",), (f"{IP}/24", f"{IP6}/64")]))
def test_what_is_remembered_changes_no_finding(constant, history, addresses):
    servers = {"a": server_of(*addresses)}
    source = Listeners()
    for sockets in history:
        with pytest.MonkeyPatch.context() as patch:
            show(patch, [*constant, *sockets])
            assert source._find(servers).get("a", []) == Listeners()._find(servers)["a"]
