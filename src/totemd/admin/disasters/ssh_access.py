"""Keeps a restored firewall from shutting out the administrator, who may now be in another subnet."""

import socket
import struct
from collections.abc import Collection, Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from totemd.firewall.regions import Algebra, TooComplex, box
from totemd.firewall.ruleset import TABLE, Compiled
from totemd.firewall.traffic import ssh_match
from totemd.firewall.verdicts import ADDRESS, CLIENT, PORT, judge
from totemd.host import netlink
from totemd.record import record

type Address = IPv4Address | IPv6Address

HEADING: Final = "# Added by totemctl cluster restore. Delete these rules once those above admit your ssh connection."

_ESTABLISHED: Final = 1
_QUERY: Final = struct.Struct("=BB2xI48x")
_SOCKET: Final = struct.Struct("!4xH2x16s16s")


@record
class Login:
    """A connection to this host's sshd."""

    client: Address
    server: Address
    port: int


def logins(ports: Collection[int]) -> list[Login]:
    """Return the connections to these ports. sudo hides which is the caller's. Raises OSError."""
    found = []
    for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
        query = _QUERY.pack(family, socket.IPPROTO_TCP, 1 << _ESTABLISHED)
        for body in netlink.dump(netlink.SOCK_DIAG_BY_FAMILY, query, protocol=netlink.SOCK_DIAG):
            port, server, client = _SOCKET.unpack_from(body)
            found.append(Login(_unmapped(client[:size]), _unmapped(server[:size]), port))
    return [login for login in found if login.port in ports]


def _unmapped(packed: bytes) -> Address:
    address = ip_address(packed)
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def missing_rules(compiled: Compiled, present: Iterable[Login], *, is_same_site: bool) -> list[str]:
    """Return the rules without which the ruleset may shut out the administrator. `present` are the logins."""
    # Loopback always passes.
    present = [login for login in present if login.port in compiled.filtered_ssh_ports and not login.client.is_loopback]
    if not present and not is_same_site:
        # Nothing tells from where the administrator will come. ssh then stays as open as it is on this fresh host.
        closed = [port for port in compiled.filtered_ssh_ports if not _admits(compiled, port)]
        return [f"{ssh_match(port, is_input=True)} accept" for port in closed]
    rules = set()
    for login in present:
        # At a new site, the hosts that join later have addresses that the ruleset may not know.
        if not _admits(compiled, login.port, login.client, login.server if is_same_site else None):
            family = "ip" if login.client.version == 4 else "ip6"
            rules.add(f"{family} saddr {login.client} {ssh_match(login.port, is_input=True)} accept")
    return sorted(rules)


def _admits(compiled: Compiled, port: int, client: Address | None = None, server: Address | None = None) -> bool:
    """Return whether such a connection certainly succeeds. None stands for every address."""
    values = {PORT: port, CLIENT: client, ADDRESS: server}
    place = box({coordinate: (int(value), int(value)) for coordinate, value in values.items() if value is not None})
    sets = Algebra()
    try:
        verdicts = [judge(compiled.table, version) for version in ((4, 6) if client is None else (client.version,))]
        return all(sets.both(place, one.admitted) and not sets.both(place, one.refused) for one in verdicts)
    except TooComplex:
        return False


def amended(ruleset: bytes, compiled: Compiled, rules: Collection[str]) -> bytes:
    """Return the ruleset with `rules` at the start of each input chain."""
    chains = [chain["name"] for chain in compiled.written["chain"] if chain.get("hook") == "input"]
    lines = [f"insert rule {TABLE} {chain} {rule}" for chain in chains for rule in rules]
    return ruleset + "\n".join(["", HEADING, *lines, ""]).encode()
