"""The traffic that passes whatever the ruleset says."""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, collapse_addresses, ip_address, ip_network
from typing import Final

from totemd.config.knet import DEFAULT_PORT
from totemd.config.model import JOIN_PORT_DEFAULT
from totemd.config.transport import PORT_MAX, link_port
from totemd.firewall.advice import Ports
from totemd.limits import LINKS_MAX, WITNESS_PORT_DEFAULT
from totemd.ownership.migration import MIGRATION_PORTS
from totemd.record import record

# Offsets from the ring's port, of the probes of hosts and of the doctor's test. Their modules are slow to import.
PROBE_OFFSET: Final = 7
DOCTOR_OFFSET: Final = 10

QNETD_PORT: Final = 5403
MIGRATION: Final = Ports("tcp", MIGRATION_PORTS[0], MIGRATION_PORTS[-1])

# These rules keep no state, so a flushed connection tracking table does not affect them.
_NOT_OPENING: Final = "tcp flags & (syn | ack) != syn"
_BOTH_WAYS: Final = (
    "meta l4proto igmp",
    "icmp type { destination-unreachable, time-exceeded, parameter-problem }",
    # Errors, MLD and neighbour discovery.
    "icmpv6 type { 1-4, 130-136, 143 }",
    # IPv6 is filtered before reassembly, and only the first fragment has ports.
    "frag frag-off != 0",
    # A node's address may come from DHCP.
    "meta nfproto ipv4 udp sport { 67, 68 } udp dport { 67, 68 }",
    "meta nfproto ipv6 udp sport { 546, 547 } udp dport { 546, 547 }",
)


@record
class Traffic:
    """The ports and addresses that a node needs."""

    ring_ports: tuple[int, ...] = ()
    join_ports: tuple[int, ...] = ()
    witness_ports: tuple[int, ...] = ()
    peers: tuple[str, ...] = ()
    needs_dns: bool = False
    ssh_ports: tuple[int, ...] = (22,)
    migration_networks: tuple[str, ...] = ()


def traffic_of(configurations: list[Mapping[str, object]], ssh_ports: tuple[int, ...]) -> Traffic:
    """Return what a node needs to run with any of `configurations`, which map cmap keys to values."""
    ring, join, witness, peers, needs_dns = set[int](), set[int](), {WITNESS_PORT_DEFAULT}, set[str](), False
    for keys in configurations:
        ports = {key: value for key, value in keys.items() if isinstance(value, int) and 0 < value <= PORT_MAX}
        ring |= {port for key, port in ports.items() if re.fullmatch(r"totem\.interface\.\d+\.mcastport", key)}
        if "totem.interface.0.mcastport" not in ports or keys.get("totem.transport", "knet") == "knet":
            ring.add(DEFAULT_PORT)
        join.add(ports.get("totem.join_port", JOIN_PORT_DEFAULT))
        witness.add(ports.get("quorum.witness.port", WITNESS_PORT_DEFAULT))
        if keys.get("quorum.device.model") == "net":
            # The keys of corosync-qdevice are all text.
            text = str(keys.get("quorum.device.net.port"))
            witness.add(int(text) if re.fullmatch("[1-9][0-9]{0,4}", text) and int(text) <= PORT_MAX else QNETD_PORT)
        for key, value in keys.items():
            is_peer = re.fullmatch(r"nodelist\.node\.\d+\.ring\d_addr", key)
            if is_peer and (address := _numeric(value)):
                peers.add(address)
            elif is_peer or (key in ("quorum.witness.address", "quorum.device.net.host") and not _numeric(value)):
                needs_dns = True
    ring_ports, join_ports, witness_ports = (tuple(sorted(each)) for each in (ring, join, witness))
    return Traffic(ring_ports, join_ports, witness_ports, tuple(sorted(peers)), needs_dns, ssh_ports)


def _numeric(address: object) -> str:
    with suppress(ValueError):
        return str(ip_address(str(address).partition("%")[0]))
    return ""


def matches(traffic: Traffic, *, is_input: bool) -> Iterator[str]:
    """Yield nft's matches for the cluster's packets in one direction."""
    yield "iif lo" if is_input else "oif lo"
    yield from _BOTH_WAYS
    # Any address may use these ports: a new node, link or address sends before this node's nodelist has it.
    for protocol, first, last in open_ports(traffic):
        if protocol == "udp":
            yield f"udp dport {first}-{last}"
        else:
            yield from (f"tcp dport {first}", f"tcp sport {first} {_NOT_OPENING}")
    for port in traffic.witness_ports:
        yield f"tcp sport {port} {_NOT_OPENING}" if is_input else f"tcp dport {port}"
    for family, icmp in (("ip", "icmp"), ("ip6", "icmpv6")):
        if addresses := ", ".join(each for each in traffic.peers if (":" in each) == (family == "ip6")):
            peer = f"{family} {'saddr' if is_input else 'daddr'} {{ {addresses} }}"
            # The daemons also probe each other between ephemeral ports.
            yield from (f"{peer} meta l4proto udp", f"{peer} {icmp} type {{ echo-request, echo-reply }}")
    yield from _migration_matches(traffic, is_input=is_input)
    if traffic.needs_dns:
        yield "meta l4proto { tcp, udp } " + ("th sport 53 ct direction reply" if is_input else "th dport 53")


def _migration_matches(traffic: Traffic, *, is_input: bool) -> Iterator[str]:
    ports = MIGRATION.span("-")
    networks = [ip_network(text) for text in (*traffic.peers, *traffic.migration_networks)]
    # nft refuses a set whose elements overlap.
    by_family = {
        "ip": collapse_addresses(network for network in networks if isinstance(network, IPv4Network)),
        "ip6": collapse_addresses(network for network in networks if isinstance(network, IPv6Network)),
    }
    for family, collapsed in by_family.items():
        if elements := ", ".join(map(str, collapsed)):
            peer = f"{family} {'saddr' if is_input else 'daddr'} {{ {elements} }}"
            yield f"{peer} tcp dport {ports}"
            yield f"{peer} tcp sport {ports} {_NOT_OPENING}"


def open_ports(traffic: Traffic) -> Iterator[tuple[str, int, int]]:
    """Yield the protocol, and the first and last port, of each range on which the node listens for the cluster."""
    for port in traffic.ring_ports:
        yield "udp", max(port - 1, 1), min(link_port(port, LINKS_MAX - 1) + DOCTOR_OFFSET, PORT_MAX)
    for port in (*traffic.join_ports, *map(_probe_port, traffic.ring_ports)):
        yield "tcp", port, port


def _probe_port(port: int) -> int:
    return port + PROBE_OFFSET if port + PROBE_OFFSET <= PORT_MAX else port - PROBE_OFFSET


def ssh_match(port: int, *, is_input: bool) -> str:
    """Return nft's match for the packets to or from this host's sshd."""
    return f"tcp dport {port}" if is_input else f"tcp sport {port} {_NOT_OPENING}"
