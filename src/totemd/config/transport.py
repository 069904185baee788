"""Reads the transport, multicast address, port and TTL from corosync.conf's `totem` and `totem.interface`."""

from collections.abc import Mapping

from totemd.config.addresses import may_be_network_of, multicast_address, numeric, without_zone
from totemd.config.document import Document, Table
from totemd.config.knet import DEFAULT_PORT, read_knet
from totemd.config.model import LinkSettings, NodeEntry, TransportKind, TransportSettings
from totemd.limits import NET_MTU_DEFAULT

BROADCAST_ADDRESS = "255.255.255.255"

PORT_MAX = 65535
PORTS_PER_LINK = 2
PING_INTERVAL_S = 0.5
"""Interval between pings on each redundant udp or udpu link."""
PING_TIMEOUT_S = 1.5
"""Time without a ping reply after which a redundant udp or udpu link counts as down."""


def check_version(document: Document) -> None:
    """Raise ConfigError if `totem.version` is missing. The schema checks its value."""
    totem = document.table("totem")
    if "version" not in totem.values:
        raise totem.error("version", 'missing; add the required line "version: 2" to section totem')


def transport_kind(document: Document) -> TransportKind:
    """Return the configured transport: udp, udpu or knet. Raise ConfigError if the file is just the example
    corosync.conf that a distribution installs.
    """
    word = document.table("totem").text("transport")
    if document.nodes and is_example_configuration(document):
        text = (
            "no cluster is configured: this looks like a package's sample file, because its only node has a "
            "loopback address; write the cluster's configuration, or remove this file"
        )
        raise document.table("nodelist").error("", text)
    return TransportKind(word or "knet")


def is_example_configuration(document: Document) -> bool:
    """Return whether the file is a placeholder corosync.conf, like the one that Debian installs.

    A placeholder lists either no nodes, or a single node with a loopback address.
    """
    addresses = [numeric(table.text("ring0_addr") or "") for table in document.nodes]
    alone = len(addresses) < 2 and all(address is not None and address.is_loopback for address in addresses)
    chosen = {"transport", "cluster_id"} & document.table("totem").values.keys()
    return alone and not chosen and not any(path.startswith("totem.interface.") for path in document.tables)


def read_transport(
    document: Document, kind: TransportKind, local: NodeEntry, times: Mapping[str, int]
) -> TransportSettings:
    """Read the network settings, and raise ConfigError if they are invalid. `times` holds the effective totem
    timeouts by name, in ms.
    """
    if kind is TransportKind.KNET:
        return _read_knet(document, local, times)
    _check_links(document)
    interface = document.table("totem.interface.0")
    ipv6 = ":" in local.address
    broadcast = interface.flag("broadcast") and kind is TransportKind.UDP
    if kind is TransportKind.UDPU:
        _check_udpu(document, interface)
    port = interface.number("mcastport")
    if port == 0:
        raise interface.error("mcastport", "invalid port 0; give a port from 1 to 65535, or leave it out for 5405")
    ttl = interface.number("ttl")
    _check_bind_address(document, interface, local)
    return TransportSettings(
        kind=kind,
        local_address=_first_bind_address(local),
        ipv6=ipv6,
        port=DEFAULT_PORT if port is None else port,
        mcast_address=_multicast_address(document, interface, broadcast, ipv6) if kind is TransportKind.UDP else None,
        broadcast=broadcast,
        ttl=1 if ttl is None else ttl,
        block_unlisted_ips=document.table("totem").flag("block_unlisted_ips", True),
        dscp=document.table("totem").number("ip_dscp") or 0,
        links=() if len(local.links) < 2 else _links(interface, port or DEFAULT_PORT, local),
    )


def _first_bind_address(local: NodeEntry) -> str:
    return next(iter(local.bind_addresses.values()), local.address)


def link_port(port: int, number: int) -> int:
    """Return the UDP port of the redundant udp or udpu link `number`, given the `port` of link 0."""
    # Links are two ports apart, because transport udp needs two ports per link.
    return port + PORTS_PER_LINK * number


def _links(interface: Table, port: int, local: NodeEntry) -> tuple[LinkSettings, ...]:
    last = local.links[-1][0]
    if link_port(port, last) > PORT_MAX:
        most = PORT_MAX - PORTS_PER_LINK * last
        raise interface.error(
            "mcastport",
            f"port {port} is too high: link {last} would get a port above {PORT_MAX}; use at most {most}",
        )
    return tuple(_link(port, number) for number, _ in local.links)


def _link(port: int, number: int) -> LinkSettings:
    return LinkSettings(
        number=number,
        port=link_port(port, number),
        ping_interval_s=PING_INTERVAL_S,
        ping_timeout_s=PING_TIMEOUT_S,
        mtu_bytes=NET_MTU_DEFAULT,
    )


def _read_knet(document: Document, local: NodeEntry, times: Mapping[str, int]) -> TransportSettings:
    totem = document.table("totem")
    if "cluster_id" in totem.values:
        text = "a managed cluster (one with cluster_id) cannot use knet; set transport to udp or udpu"
        raise totem.error("transport", text)
    knet = read_knet(document, local, times)
    return TransportSettings(
        kind=TransportKind.KNET,
        local_address=_first_bind_address(local),
        ipv6=":" in local.address,
        port=knet.links[0].port,
        mcast_address=None,
        broadcast=False,
        ttl=1,
        block_unlisted_ips=totem.flag("block_unlisted_ips", True),
        dscp=totem.number("ip_dscp") or 0,
        knet=knet,
    )


def _check_links(document: Document) -> None:
    for path, table in document.tables.items():
        if path.startswith("totem.interface.") and path != "totem.interface.0" and "linknumber" in table.values:
            number = table.number("linknumber")
            raise table.error("linknumber", f"found link {number}, but transports udp and udpu support only link 0")


def _check_udpu(document: Document, interface: Table) -> None:
    ttl = interface.number("ttl")
    if ttl not in (None, 1):
        raise interface.error("ttl", f"a ttl of {ttl} is supported with transport udp only; remove this setting")
    for key in ("mcastaddr", "broadcast"):
        if key in interface.values and interface.text(key) != "no":
            document.warn(interface.warning(key, "ignored: transport udpu uses unicast only; remove this setting"))


def _check_bind_address(document: Document, interface: Table, local: NodeEntry) -> None:
    given = interface.text("bindnetaddr")
    if given is not None and not may_be_network_of(given, local.address):
        text = f'found "{given}", which does not match this node\'s ring0_addr {local.address}; ring0_addr is used'
        document.warn(interface.warning("bindnetaddr", text))


def _multicast_address(document: Document, interface: Table, broadcast: bool, ipv6: bool) -> str:
    given = interface.text("mcastaddr")
    if broadcast:
        if ipv6:
            raise interface.error("broadcast", "IPv6 has no broadcast; remove this setting to use multicast")
        if given is not None:
            document.warn(
                interface.warning("mcastaddr", "ignored: broadcast is set; remove either broadcast or mcastaddr")
            )
        return BROADCAST_ADDRESS
    if given is None:
        totem = document.table("totem")
        name = totem.octets("cluster_name")
        if not name:
            text = (
                "the cluster name is missing, so no multicast address can be derived from it; set cluster_name or "
                "totem.interface.mcastaddr"
            )
            raise totem.error("cluster_name", text)
        return multicast_address(name, ipv6=ipv6)
    address = numeric(given)
    if address is None or not address.is_multicast:
        allowed = "ff00::/8" if ipv6 else "224.0.0.0 to 239.255.255.255"
        raise interface.error("mcastaddr", f'found "{given}", which is not a multicast address; allowed are {allowed}')
    if (address.version == 6) != ipv6:
        family = "IPv6" if ipv6 else "IPv4"
        raise interface.error(
            "mcastaddr", f'found "{given}", but the nodes have {family} addresses; use an {family} multicast address'
        )
    return without_zone(str(address))
