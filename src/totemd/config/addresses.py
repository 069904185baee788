"""IP address helpers for the configuration: deriving multicast addresses and node ids, and recognizing local
addresses. They do no DNS lookups.
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Literal

from totemd.config.encoding import octets
from totemd.ids import NodeId

type IpVersion = Literal["ipv4", "ipv6", "ipv4-6", "ipv6-4"]
"""The values of `totem.ip_version`. "ipv4-6" and "ipv6-4" allow both address families, and prefer the one named
first.
"""

type Address = IPv4Address | IPv6Address


def multicast_address(cluster_name: str | bytes, link: int = 0, ipv6: bool = False) -> str:
    """Derive a cluster's multicast address from its name, for when mcastaddr is unset.

    Different names can yield the same address.
    """
    # The address depends only on 16 bits computed from the name's last bytes. For IPv4, the low bytes 00 and ff also
    # give the same address (protocol/, chapter "Packets").
    folded = 0
    for byte in cluster_name if isinstance(cluster_name, bytes) else octets(cluster_name):
        folded = 2 * folded + (byte - 256 if byte > 127 else byte)  # corosync's chars are signed
    identity = (folded + link) & 0xFFFF
    if ipv6:
        return str(ip_address(f"ff15::{identity:x}"))
    return f"239.192.{identity >> 8}.{identity % 255}"


def numeric(text: str) -> Address | None:
    """Parse `text` as a numeric address. Return None if it is a name or empty."""
    try:
        return ip_address(text)
    except ValueError:
        return None


def without_zone(address: str) -> str:
    """Return `address` without its IPv6 zone suffix: fe80::1 for fe80::1%eth0."""
    return address.partition("%")[0]


def needs_zone(address: str) -> bool:
    """Return whether `address` is an IPv6 link-local one, which is unique only together with an interface."""
    parsed = numeric(address) if ":" in address else None
    return parsed is not None and parsed.is_link_local


def is_loopback(address: str) -> bool:
    """Return whether the numeric `address` is a loopback address."""
    return ip_address(address).is_loopback


def same_address(one: str, other: str) -> bool:
    """Return whether two numeric addresses are equal, regardless of notation and IPv6 zone."""
    first, second = numeric(one), numeric(other)
    return first is not None and second is not None and _identity(first) == _identity(second)


def is_local(address: str, local_addresses: Iterable[str]) -> bool:
    """Return whether `address` belongs to this host. All loopback addresses do: Linux accepts all of 127.0.0.0/8."""
    return is_loopback(address) or any(same_address(address, local) for local in local_addresses)


def _identity(address: Address) -> tuple[int, int]:
    return address.version, int(address)


def choose(addresses: Iterable[str], ip_version: IpVersion) -> str | None:
    """Choose one of a host name's resolved addresses according to totem.ip_version; None if none is suitable."""
    # Take the first address of the preferred family, but a loopback address only if there is no other. Debian's
    # installer maps the host name to 127.0.1.1 in /etc/hosts, and that entry stays when the real address is added.
    families = {"ipv4": (4,), "ipv6": (6,), "ipv4-6": (4, 6), "ipv6-4": (6, 4)}[ip_version]
    found = [address for address in map(numeric, addresses) if address is not None and address.version in families]
    found.sort(key=lambda address: (address.is_loopback, families.index(address.version)))
    return str(found[0]) if found else None


def nodeid_of(address: str, clear_high_bit: bool) -> NodeId:
    """Derive a node id from an IPv4 address, read as a big-endian number.

    With `clear_high_bit`, the top bit is cleared so that the id fits in a signed 32-bit integer. Raise ValueError for
    IPv6, for which corosync requires an explicit id.
    """
    parsed = ip_address(address)
    if parsed.version != 4:
        raise ValueError("a node id cannot be derived from an IPv6 address")
    return int(parsed) & 0x7FFFFFFF if clear_high_bit else int(parsed)


def may_be_network_of(network: str, address: str) -> bool:
    """Return whether the bindnetaddr value `network` matches the IP `address`.

    They match if they are equal, or if applying some netmask to `address` gives `network`.
    """
    base, own = numeric(network), numeric(address)
    if base is None or own is None or base.version != own.version:
        return False
    number = int(base)
    trailing_zeros = (number & -number).bit_length() - 1 if number else base.max_prefixlen
    return int(base) == int(own) or own in ip_network((number, base.max_prefixlen - trailing_zeros))
