"""The nodelist: each node's addresses and id, and identification of the local node."""

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import cast

from totemd.config.addresses import (
    IpVersion,
    choose,
    is_local,
    is_loopback,
    needs_zone,
    nodeid_of,
    numeric,
    same_address,
    without_zone,
)
from totemd.config.document import Document, Table
from totemd.config.identity import read_ident, read_public_key
from totemd.config.model import NodeEntry
from totemd.config.schema import link_number
from totemd.errors import AddressAway, ConfigError
from totemd.ids import NodeId
from totemd.limits import LINKS_MAX

type Resolve = Callable[[str, str], list[str]]
"""Type of a host name resolver: takes (name, ip_version) and returns IP addresses. It raises OSError or LookupError
if the name has none.
"""

NODEID_MAX = 65535
"""The highest node id with knet, whose datagrams have a 16-bit field for it."""

_SHOWN_MAX = 16


def ip_version_of(document: Document) -> IpVersion:
    """Return `totem.ip_version`, or the transport's default."""
    totem = document.table("totem")
    default = "ipv4" if totem.text("transport") == "udp" else "ipv6-4"
    return cast(IpVersion, totem.text("ip_version") or default)


def read_nodes(document: Document, resolve: Resolve) -> tuple[NodeEntry, ...]:
    """Return the nodes in file order. Raise ConfigError if the nodelist is unusable."""
    if not document.nodes:
        where = document.tables.get("nodelist", Table(document.file, "nodelist"))
        raise where.error("", "no nodes are listed; add them: nodelist { node { ring0_addr: ... nodeid: ... } ... }")
    ip_version = ip_version_of(document)
    read = _read_knet_node if document.is_knet else _read_node
    nodes = tuple(read(document, position, ip_version, resolve) for position in range(len(document.nodes)))
    if not document.is_knet:
        _check_families(document, nodes)
    _check_same_links(document, nodes)
    _check_distinct(document, nodes)
    _check_loopback(document, nodes)
    return nodes


def _read_node(document: Document, position: int, ip_version: IpVersion, resolve: Resolve) -> NodeEntry:
    table = document.nodes[position]
    if "cluster_id" in document.table("totem").values:
        return _read_managed_node(document, position, ip_version, resolve)
    _check_links(document, table)
    written = table.text("ring0_addr")
    if not written:
        raise table.error("ring0_addr", "the node's address is missing; give an IP address or a resolvable host name")
    address = _resolved(table, "ring0_addr", written, ip_version, resolve)
    nodeid = table.number("nodeid")
    if not nodeid:
        nodeid = _derived_nodeid(document, table, address)
    return _entry(table, position, nodeid, (written,), ((0, address),))


def _read_managed_node(document: Document, position: int, ip_version: IpVersion, resolve: Resolve) -> NodeEntry:
    """Read one `node` section of a cluster that is managed with `totemctl cluster`."""
    # In such a cluster, nodes may have several links even with udp and udpu.
    table = document.nodes[position]
    if not table.text("ring0_addr"):
        raise table.error("ring0_addr", "the node's address is missing; give an IP address or a resolvable host name")
    written, links = _addresses(table, ip_version, resolve)
    return _entry(
        table, position, table.number("nodeid") or _derived_nodeid(document, table, links[0][1]), written, links
    )


def _read_knet_node(document: Document, position: int, ip_version: IpVersion, resolve: Resolve) -> NodeEntry:
    table = document.nodes[position]
    written, links = _addresses(table, ip_version, resolve)
    if not links:
        raise table.error("ring0_addr", "the node's address is missing; give an IP address or a resolvable host name")
    nodeid = table.number("nodeid")
    if not nodeid:
        raise table.error(
            "nodeid", f"the node id is missing; transport knet needs a nodeid for each node, from 1 to {NODEID_MAX}"
        )
    if nodeid > NODEID_MAX:
        raise table.error(
            "nodeid", f"nodeid {nodeid} is too large: transport knet needs a nodeid from 1 to {NODEID_MAX}"
        )
    return _entry(table, position, nodeid, written, links)


def _addresses(
    table: Table, ip_version: IpVersion, resolve: Resolve
) -> tuple[tuple[str, ...], tuple[tuple[int, str], ...]]:
    """Read and resolve a node's ringX_addr settings.

    Return the values as written in the file, and the resolved (link number, IP address) pairs. Both tuples are ordered
    by link number.
    """
    numbers = sorted(number for key in table.values if (number := link_number(key)) is not None and table.text(key))
    written = tuple(table.text(f"ring{number}_addr") or "" for number in numbers)
    if numbers and numbers[-1] >= LINKS_MAX:
        text = f"invalid link number: a cluster has up to {LINKS_MAX} links, 0 to {LINKS_MAX - 1}"
        raise table.error(f"ring{numbers[-1]}_addr", text)
    links = tuple(
        (number, _resolved(table, f"ring{number}_addr", text, ip_version, resolve))
        for number, text in zip(numbers, written, strict=True)
    )
    return written, links


def _entry(
    table: Table, position: int, nodeid: NodeId, written: tuple[str, ...], links: tuple[tuple[int, str], ...]
) -> NodeEntry:
    votes = table.number("quorum_votes")
    return NodeEntry(
        position=position,
        nodeid=nodeid,
        name=table.text("name") or None,
        addresses=written,
        address=links[0][1],
        links=links,
        zones=tuple(
            (number, text.partition("%")[2])
            for (number, address), text in zip(links, written, strict=True)
            if "%" in text and needs_zone(address)
        ),
        quorum_votes=1 if votes is None else votes,
        uuid=read_ident(table, "uuid"),
        public_key=read_public_key(table),
        votes_later=votes == 0 and table.number("joining_votes") is not None,
        replaced_in=table.number("replaced_in") or 0,
    )


def _check_links(document: Document, table: Table) -> None:
    for key in table.values:
        if link_number(key):
            transport = document.table("totem").text("transport")
            if "ring0_addr" in table.values:
                raise table.error(
                    key, f"transport {transport} supports only one link, number 0; remove {key} and keep ring0_addr"
                )
            raise table.error(
                key, f"transport {transport} supports only one link, number 0; rename {key} to ring0_addr"
            )


def _resolved(table: Table, key: str, written: str, ip_version: IpVersion, resolve: Resolve) -> str:
    literal = numeric(written)
    if literal is not None:
        if choose([written], ip_version) is None:
            other = "ipv6" if literal.version == 6 else "ipv4"
            raise table.error(
                key,
                f"{written} is an IPv{literal.version} address, but totem.ip_version is {ip_version}; "
                f"write ip_version: {other} in section totem or use another address",
            )
        address = str(literal)
    else:
        address = _look_up_name(table, key, written, ip_version, resolve)
    parsed = numeric(address)
    if parsed is None or parsed.is_unspecified or parsed.is_multicast or address == "255.255.255.255":
        raise table.error(key, f"{address} is not the address of a single host; give the node's own address")
    return without_zone(address)


def _look_up_name(table: Table, key: str, name: str, ip_version: IpVersion, resolve: Resolve) -> str:
    node = table.text("name") or f"at line {table.line}"
    try:
        found = resolve(name, ip_version)
    except (OSError, LookupError, ValueError) as error:
        raise table.error(
            key,
            f'node {node}: the name "{name}" does not resolve ({error}); correct it, add it to /etc/hosts or DNS, '
            "or give a numeric address",
        ) from None
    address = choose(found, ip_version)
    if address is None:
        addresses = f"only {shown(found)}" if found else "no address"
        raise table.error(
            key,
            f'node {node}: the name "{name}" resolves to {addresses}, but needs an address matching '
            f"totem.ip_version {ip_version}; change ip_version or give a numeric address",
        )
    return address


def _derived_nodeid(document: Document, table: Table, address: str) -> NodeId:
    try:
        return nodeid_of(address, document.table("totem").flag("clear_node_high_bit"))
    except ValueError:
        raise table.error(
            "nodeid", f"the node id is missing, and cannot be derived from the IPv6 address {address}"
        ) from None


def _check_families(document: Document, nodes: Sequence[NodeEntry]) -> None:
    first = nodes[0]
    for node, table in zip(nodes, document.nodes, strict=True):
        if (":" in node.address) != (":" in first.address):
            raise table.error(
                "ring0_addr",
                f"{node.address} and {first.address} (node {describe(first)}) are of different IP versions; all nodes "
                "must use the same IP version: set totem.ip_version to ipv4 or ipv6, or give numeric addresses",
            )


def _check_same_links(document: Document, nodes: Sequence[NodeEntry]) -> None:
    """Check that all nodes have the same links, and that each link uses a single address family."""
    first = nodes[0]
    numbers = [number for number, _ in first.links]
    for node, table in zip(nodes, document.nodes, strict=True):
        found = [number for number, _ in node.links]
        if found != numbers:
            differing = min(set(found) ^ set(numbers))
            has, lacks = (node, first) if differing in found else (first, node)
            key = f"ring{differing}_addr"
            raise table.error(
                key if key in table.values else "",
                f"node {has.name or has.nodeid} has {key}, but node {lacks.name or lacks.nodeid} does not; "
                "every node needs an address on each link",
            )
        if len(found) > 1 and not node.name:
            raise table.error("name", "the node's name is missing; with more than one link every node needs a name")
        for (number, address), (_, other) in zip(node.links, first.links, strict=True):
            if (":" in address) != (":" in other):
                raise table.error(
                    f"ring{number}_addr",
                    f"{address} and {other} (node {first.name or first.nodeid}) are of different IP versions; "
                    "all nodes must use the same IP version on a link: give numeric addresses",
                )


def _check_distinct(document: Document, nodes: Sequence[NodeEntry]) -> None:
    by_id: dict[NodeId, Table] = {}
    by_address: dict[tuple[int, str], Table] = {}
    by_name: dict[str, Table] = {}
    for node, table in zip(nodes, document.nodes, strict=True):
        if node.nodeid in by_id:
            line = by_id[node.nodeid].line_of("nodeid")
            raise table.error("nodeid", f"{node.nodeid} is also the id of the node at line {line}; ids must differ")
        for number, address in node.links:
            key = f"ring{number}_addr"
            if (number, address) in by_address:
                line = by_address[number, address].line_of(key)
                text = f"{address} is also the address of the node at line {line}; addresses must differ"
                raise table.error(key, text)
            by_address[number, address] = table
        if node.name in by_name:
            line = by_name[node.name].line_of("name")
            document.warn(table.warning("name", f'"{node.name}" is also the name of the node at line {line}'))
        by_id[node.nodeid] = table
        if node.name:
            by_name[node.name] = table


def _check_loopback(document: Document, nodes: Sequence[NodeEntry]) -> None:
    """Reject a mix of loopback and other addresses, as when /etc/hosts maps a node's name to 127.0.1.1."""
    if len({is_loopback(node.address) for node in nodes}) < 2:
        return
    for node, table in zip(nodes, document.nodes, strict=True):
        if is_loopback(node.address):
            raise table.error(
                "ring0_addr",
                f'"{node.addresses[0]}" is the loopback address {node.address}, which the other nodes cannot reach; '
                "correct /etc/hosts or give the address of a network interface",
            )


def find_local(
    document: Document,
    nodes: Sequence[NodeEntry],
    local_addresses: Collection[str],
    hostname: str,
    override: str | None,
) -> NodeEntry:
    """Return the nodelist entry of the local node. `override` is the value of the --node option, if given.

    Raise ConfigError if the node cannot be identified. Raise AddressAway if the node is identified but no local
    interface has its address.
    """
    # Without --node, take the node that has one of this host's addresses. If several or none do, the host name decides.
    if override is not None:
        chosen = _by_node_option(document, nodes, override)
    else:
        chosen = _by_address(document, nodes, local_addresses, hostname)
    if not _is_here(chosen, local_addresses):
        option_or_hostname = "--node" if override is not None else f"the host name {hostname}"
        error = document.nodes[chosen.position].error(
            "ring0_addr",
            f"{option_or_hostname} selects node {describe(chosen)}, but no interface has the address "
            f"{chosen.address}; this host has {shown(local_addresses)}",
        )
        raise AddressAway(error, chosen.address)
    return chosen


def _is_here(node: NodeEntry, local_addresses: Collection[str]) -> bool:
    """Return whether this host has at least one of the node's addresses."""
    # One is enough, because the interfaces of the other links may come up later.
    return any(is_local(address, local_addresses) for _, address in node.links)


def _by_address(
    document: Document, nodes: Sequence[NodeEntry], local_addresses: Collection[str], hostname: str
) -> NodeEntry:
    candidates = [node for node in nodes if _is_here(node, local_addresses)]
    named = _by_hostname(nodes, hostname)
    if len(candidates) == 1:
        if named and candidates[0] not in named:
            document.warn(
                document.nodes[candidates[0].position].warning(
                    "ring0_addr",
                    f'this host has the address in this entry, but its host name "{hostname}" matches node '
                    f"{describe(named[0])}; totemd identifies the local node by the address and ignores the host name",
                )
            )
        return candidates[0]
    fitting = [node for node in candidates or nodes if node in named]
    if len(fitting) == 1:
        return fitting[0]
    nodelist = document.table("nodelist")
    if candidates:
        raise nodelist.error(
            "",
            f"{len(candidates)} nodes have an address of this host ({shown(map(describe, candidates))}); "
            "select the local node with --node NAME, NODEID or ADDRESS",
        )
    raise nodelist.error(
        "",
        f"this host is not in the nodelist: it has the addresses {shown(local_addresses)} "
        f'and the name "{hostname}"; '
        f"the nodelist has {shown(map(describe, nodes))}. Add a node for this host or correct its ring0_addr",
    )


def _by_node_option(document: Document, nodes: Sequence[NodeEntry], override: str) -> NodeEntry:
    fits: tuple[Callable[[NodeEntry], bool], ...] = (
        lambda node: node.name == override,
        lambda node: str(node.nodeid) == override,
        lambda node: override in node.addresses or any(same_address(address, override) for _, address in node.links),
    )
    for fit in fits:
        found = [node for node in nodes if fit(node)]
        if len(found) == 1:
            return found[0]
    raise ConfigError(
        f'--node "{override}" is not in the nodelist, which has {shown(map(describe, nodes))}',
        file=document.file,
        key="nodelist",
    )


def _by_hostname(nodes: Sequence[NodeEntry], hostname: str) -> list[NodeEntry]:
    """Return the nodes whose names best match the host name (corosync.conf(5)).

    Try the full host name, then the host name without its domain, then both names without their domains.
    """
    if not hostname:
        return []
    host = hostname.lower()
    short = host.split(".")[0]
    names = [(node, (node.name or node.addresses[0]).lower()) for node in nodes]
    named = [(node, name) for node, name in names if numeric(name) is None]
    return (
        [node for node, name in named if name == host]
        or [node for node, name in named if name == short]
        or [node for node, name in named if name.split(".")[0] == short]
    )


def describe(node: NodeEntry) -> str:
    """Format a node for messages, as its name or id and its address."""
    return f"{node.name or node.nodeid} ({node.address})"


def address_advice(node: NodeEntry, link: int = 0) -> str:
    """Return a hint for the operator on how to change the address of `node` on `link` in a managed cluster."""
    # A name from a hand-written file may contain characters that a shell would interpret.
    name = node.name if node.name and re.fullmatch(r"\w[\w.-]*", node.name) else node.nodeid
    option = f" --link {link}" if link else ""
    return (
        f"if the address has changed, run this on a running node: totemctl node set {name}{option} "
        "--address NEW_ADDRESS (if the cluster has no quorum, add --without-quorum and run it on every node)"
    )


def shown(items: Iterable[str]) -> str:
    """Format a list for messages, truncating it if it is long."""
    words = sorted(items, key=lambda word: (len(word), word))
    rest = f" and {len(words) - _SHOWN_MAX} more" if len(words) > _SHOWN_MAX else ""
    return (", ".join(words[:_SHOWN_MAX]) or "none") + rest
