"""A ring on several networks, for checks that know one: each network as if it was the only one. And how well the
daemon's own links work."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace

from totemd.cli import render
from totemd.client.records import Status
from totemd.config.model import Configuration, NodeEntry, TransportKind
from totemd.diagnosis.doctor.report import Finding, ok
from totemd.knet.link import MTU_MIN


def each_link(
    configuration: Configuration, status: Status | None
) -> Iterator[tuple[int, Configuration, Status | None]]:
    """The number of each link, the configuration with the addresses and the port there, and the ring as far as it is
    reached over it."""
    transport = configuration.transport
    knet = transport.knet
    links = transport.links if knet is None else knet.links
    if not links:
        yield 0, configuration, status
    for link in links:
        nodes = tuple(_on(node, link.number) for node in configuration.nodes)
        local = _on(configuration.local, link.number)
        seen = None if status is None else _seen(status, link.number)
        own_address = configuration.local.bind_addresses.get(link.number, local.address)
        here = replace(transport, local_address=own_address, port=link.port, ipv6=":" in local.address)
        there = replace(configuration, nodes=nodes, local=local, transport=here)
        if knet is not None:
            yield link.number, _as_udpu(there, link.mtu_bytes), seen
        else:
            # Who joins knocks at the first address.
            yield link.number, there if not link.number else replace(there, cluster_id=None), seen


def _as_udpu(configuration: Configuration, mtu_bytes: int) -> Configuration:
    """A link of knet uses one port, for datagrams to one node each. How much it carries is found out by knet itself, if
    the file does not say it."""
    transport = replace(configuration.transport, kind=TransportKind.UDPU, knet=None)
    netmtu_bytes = mtu_bytes or MTU_MIN[transport.ipv6]
    return replace(configuration, transport=transport, totem=replace(configuration.totem, netmtu_bytes=netmtu_bytes))


def _on(node: NodeEntry, number: int) -> NodeEntry:
    address = dict(node.links)[number]
    return replace(node, address=address, addresses=(address,))


def _seen(status: Status, number: int) -> Status:
    members = tuple(
        member
        for member in status.members
        if member.local or any(link.up for link in member.links if link.number == number)
    )
    # What is for all goes over the first link that works: how old the ring is says nothing of the others.
    return replace(status, members=members, last_change=None if number else status.last_change)


def named(configuration: Configuration, number: int, findings: Iterable[Finding]) -> Iterator[Finding]:
    """The findings about a link, which say so if there are several."""
    for finding in findings:
        if len(configuration.local.links) < 2:
            yield finding
        elif not number or finding.check != "clock":
            remedy = finding.remedy.replace("ring0_addr", f"ring{number}_addr")
            yield replace(finding, text=f"link {number}: {finding.text}", remedy=remedy)


def check_links(networks: Mapping[int, Iterable[render.Way]]) -> Iterator[Finding]:
    """How well the links work that are up; the daemon's own warnings name those that are not.

    To the daemon a link is up, however much it loses, until no ping is answered for a while. It has no limit for
    losses, so none is made up here: people judge the figures.
    """
    for number, there in networks.items():
        for node, link in there:
            if node.local or not link.up or link.latency_ms is None:
                continue
            name = render.node_label(node.nodeid, {node.nodeid: node.name or node.address})
            lost = "" if link.loss_percent is None else f", {render.loss_text(link.loss_percent)} lost"
            yield ok("link", f"link {number} to {name} is up: {render.latency_text(link.latency_ms)}{lost}")
