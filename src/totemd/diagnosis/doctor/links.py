"""The doctor's support for rings with several links: running its checks once per link, and reporting link quality."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from totemd.client.records import Node, Status
from totemd.config.model import Configuration, NodeEntry, TransportKind
from totemd.diagnosis.doctor.report import ok
from totemd.diagnosis.finding import Finding
from totemd.knet.link import MTU_MIN
from totemd.naming import node_name


def each_link(
    configuration: Configuration, status: Status | None
) -> Iterator[tuple[int, Configuration, Status | None]]:
    """Yield (link number, configuration, status) for each link, so that the links can be checked one by one.

    The configuration is reduced to the link's addresses and port. The status lists only the members that are reachable
    over the link.
    """
    transport = configuration.transport
    knet = transport.knet
    links = transport.links if knet is None else knet.links
    if not links:
        yield 0, configuration, status
    for link in links:
        nodes = tuple(_node_on_link(node, link.number) for node in configuration.nodes)
        local = _node_on_link(configuration.local, link.number)
        seen = None if status is None else _status_on_link(status, link.number)
        own_address = configuration.local.bind_addresses.get(link.number, local.address)
        here = replace(transport, local_address=own_address, port=link.port, ipv6=":" in local.address)
        there = replace(configuration, nodes=nodes, local=local, transport=here)
        if knet is not None:
            yield link.number, _as_udpu(there, link.mtu_bytes), seen
        else:
            # The join port is used only on the first link, so do not check it on the others.
            yield link.number, there if not link.number else replace(there, cluster_id=None), seen


def _as_udpu(configuration: Configuration, mtu_bytes: int) -> Configuration:
    """Return a copy of a single knet link's configuration, with the transport changed to udpu.

    This lets `totemctl doctor` reuse its udpu checks for knet. `mtu_bytes` is the link's configured MTU. For 0
    (automatic discovery), the minimum MTU is assumed.
    """
    transport = replace(configuration.transport, kind=TransportKind.UDPU, knet=None)
    netmtu_bytes = mtu_bytes or MTU_MIN[transport.ipv6]
    return replace(configuration, transport=transport, totem=replace(configuration.totem, netmtu_bytes=netmtu_bytes))


def _node_on_link(node: NodeEntry, number: int) -> NodeEntry:
    address = dict(node.links)[number]
    return replace(node, address=address, addresses=(address,))


def _status_on_link(status: Status, number: int) -> Status:
    members = tuple(
        member
        for member in status.members
        if member.local or any(link.up for link in member.links if link.number == number)
    )
    # Multicast uses the first working link, so the ring's age proves nothing about the other links.
    return replace(status, members=members, last_change=None if number else status.last_change)


def named(configuration: Configuration, number: int, findings: Iterable[Finding]) -> Iterator[Finding]:
    """Yield the doctor's findings for one link, with the link number if the ring has several links."""
    for finding in findings:
        if len(configuration.local.links) < 2:
            yield finding
        # Findings about clocks would be the same on every link, so keep only those of link 0.
        elif not number or finding.cause != "clock":
            yield replace(finding, facts={**finding.facts, "link": number, "of_several": True})


def check_links(nodes: Iterable[Node]) -> Iterator[Finding]:
    """Report the latency and packet loss of each link that is up."""
    # Loss is never flagged as a problem, because the daemon has no loss threshold either: a link is up as long as it
    # answers some pings. Links that are down are reported by the daemon's own warnings.
    ways = [(node, link) for node in nodes for link in node.links]
    for node, link in sorted(ways, key=lambda way: way[1].number):
        if not node.local and link.up and link.latency_ms is not None:
            name = node_name(node.nodeid, node.name)
            lost = "" if link.loss_percent is None else f", {link.loss_percent:.0f} % lost"
            yield ok("link", f"link {link.number} to {name} is up: {link.latency_ms:.1f} ms{lost}")
