"""`totemctl cluster create`: write the identity, key and configuration of a new cluster with this host as its node."""

import os
import secrets
import socket
import time
from argparse import Namespace
from ipaddress import ip_address, ip_interface
from itertools import combinations
from typing import Final

from totemd.cli.cluster import files_copy
from totemd.cli.cluster.files import NodeFiles, default_node_name, given_addresses
from totemd.cli.command import CommandError, say
from totemd.config.addresses import is_loopback, multicast_address, needs_zone, numeric
from totemd.config.knet import DEFAULT_PORT
from totemd.host.core_files import keep_memory_secret
from totemd.limits import LINKS_MAX
from totemd.managed.identity import new_identity
from totemd.managed.nodelist_text import ListedNode, check_cluster_name, new_cluster

LISTEN_S: Final = 1.0
"""How long to listen on the multicast address. A live ring sends there several times a second."""


def create(arguments: Namespace) -> int:
    keep_memory_secret()
    files = NodeFiles.of(arguments)
    check_cluster_name(arguments.name)
    if not arguments.dry_run:
        files.check_unused("create")
    addresses = _own_addresses(arguments)
    address = addresses[0]
    name = arguments.node_name or default_node_name()
    identity = new_identity(os.urandom)
    text = new_cluster(
        name=arguments.name,
        cluster_id=secrets.token_bytes(16),
        node=ListedNode(
            arguments.node_id,
            name,
            address,
            identity.uuid,
            identity.public_key,
            arguments.votes,
            links=tuple(enumerate(addresses))[1:],
        ),
        transport=arguments.transport,
        mcast_address=arguments.mcast_addr,
        mcast_port=arguments.mcast_port,
        token_ms=arguments.token_ms,
        keyfile=files.keyfile_setting,
    )
    files.check_text(text, str(arguments.node_id))
    if arguments.dry_run:
        say(arguments, text.rstrip("\n"), dry_run=True, configuration=text)
        return 0
    warnings = _subnet_warnings(addresses) + _multicast_warnings(arguments, address)
    files.write_new_cluster(text, identity)
    warnings += filter(None, [files_copy.begin(files.config)])
    facts = {
        "cluster_name": arguments.name,
        "nodeid": arguments.node_id,
        "name": name,
        "address": address,
        "links": addresses,
        "files": [str(file) for file in (files.config, files.key, files.identity)],
        "warnings": warnings,
    }
    say(arguments, _report(arguments, files, name, addresses, warnings), **facts)
    return 0


def _report(arguments: Namespace, files: NodeFiles, name: str, addresses: list[str], warnings: list[str]) -> str:
    copy_hint = files_copy.start_hint(files.config)
    lines = [f"warning: {warning}" for warning in warnings]
    lines += [
        f"The cluster {arguments.name} has one node: {arguments.node_id}, {name}, {', '.join(addresses)}.",
        f"  {files.config}  its configuration, which is the same on all nodes",
        f"  {files.key}  its key, which nobody else may see",
        f"  {files.identity}  who this node is",
        "Next:",
        f"  {files.start_hint()}",
        *([f"  {copy_hint:<28} keeps the cluster's files, beside the daemon"] if copy_hint else []),
        "  totemctl cluster status      has it quorum?",
        "  totemctl cluster invite      prints a ticket for the next node",
    ]
    return "\n".join(lines)


def _own_addresses(arguments: Namespace) -> list[str]:
    """Return this host's address on each network. Raise CommandError if the given addresses are unusable."""
    given = given_addresses(arguments)
    if len(given) > LINKS_MAX:
        raise CommandError(f"{len(given)} addresses are given; a cluster has up to {LINKS_MAX} networks")
    found = [_own_address(address) for address in given] or [_own_address(None)]
    for address in found:
        if found.count(address) > 1:
            raise CommandError(f"{address} is given twice; each network needs an address of its own")
        if (":" in address) != (":" in found[0]):
            raise CommandError(f"{found[0]} and {address} are of different IP versions; all networks need the same")
    return found


def _own_address(given: str | None) -> str:
    """Return this host's ring address: `given`, or else the only candidate. Raise CommandError otherwise."""
    from totemd.host.addresses import machine_addresses

    own = machine_addresses()
    if given is not None:
        parsed = numeric(given)
        if parsed is None:
            raise CommandError(f'"{given}" is no IP address')
        if needs_zone(given):
            raise CommandError(
                f"{given} is a link-local address, over which no node could join; choose a routable or unique local "
                "(fd00::/8) address"
            )
        if str(parsed) not in own and not parsed.is_loopback:
            raise CommandError(f"no interface has the address {given}; this machine has {', '.join(own)}")
        return str(parsed)
    usable = [address for address in own if not is_loopback(address) and not ip_address(address).is_link_local]
    found = [address for address in _resolved_hostname() if address in usable] or usable
    if len(found) == 1:
        return found[0]
    if not found:
        raise CommandError("this machine has no address but the loopback one; give it one, or say --address A")
    raise CommandError(
        f"this machine has several addresses: {', '.join(found)}; choose the one that the other nodes shall use with "
        "--address A"
    )


def _resolved_hostname() -> list[str]:
    try:
        found = socket.getaddrinfo(socket.gethostname(), None, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):
        return []
    return list(dict.fromkeys(str(entry[4][0]).partition("%")[0] for entry in found))


def _subnet_warnings(addresses: list[str]) -> list[str]:
    """Return warnings about addresses in the same subnet, which are likely to fail together."""
    from totemd.host.addresses import machine_subnets

    subnets = {address: ip_interface(f"{address}/{prefix}").network for address, prefix in machine_subnets()}
    found = {}
    for one, other in combinations(filter(subnets.__contains__, addresses), 2):
        if subnets[one] == subnets[other]:
            found[other] = (
                f"{one} and {other} are in one subnet, {subnets[one]}: if that is one network, both fail with it"
            )
    return list(found.values())


def _multicast_warnings(arguments: Namespace, address: str) -> list[str]:
    """Return warnings if the multicast address is prone to collisions or is already in use."""
    if arguments.transport != "udp":
        return []
    ipv6 = ":" in address
    group = arguments.mcast_addr or multicast_address(arguments.name, ipv6=ipv6)
    port = arguments.mcast_port or DEFAULT_PORT
    found = []
    if arguments.mcast_addr is None:
        found += _name_warnings(arguments.name, group, ipv6)
    if heard := _heard(group, port, address):
        found.append(
            f"somebody ({heard}) sends to {group} port {port} already. If this machine is to belong to that cluster: "
            "totemctl cluster join --replace, with a ticket of it. If not, better choose --mcast-addr or --mcast-port "
            "before you start the daemon"
        )
    return found


def _name_warnings(name: str, group: str, ipv6: bool) -> list[str]:
    if ipv6:
        return []
    # The name is hashed to 16 bits, and hashes whose low byte is 0x00 or 0xFF share one IPv4 address.
    last = int(multicast_address(name, ipv6=True).rpartition(":")[2] or "0", 16) & 0xFF
    if last not in (0, 0xFF):
        return []
    text = f"twice as many names as usual have the multicast address {group} of the name {name}; if there are other "
    return [text + "clusters in this network, compare them with totemctl cluster mcast-addr"]


def _heard(group: str, port: int, address: str) -> str:
    """Return the address of another sender to the multicast group, or "" if none is heard or listening fails."""
    if ":" in group:
        return ""
    deadline = time.monotonic() + LISTEN_S
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listening:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            membership = socket.inet_aton(group) + socket.inet_aton(address)
            listening.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
            listening.bind((group, port))
            while (left := deadline - time.monotonic()) > 0:
                listening.settimeout(left)
                _, (sender, _) = listening.recvfrom(65536)
                if sender != address:
                    return str(sender)
    except OSError:
        pass
    return ""
