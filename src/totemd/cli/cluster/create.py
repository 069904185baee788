"""`totemctl cluster create`: write the identity, key and configuration of a new cluster with this host as its node."""

import os
import secrets
import socket
import time
from argparse import Namespace
from ipaddress import ip_address, ip_interface
from itertools import combinations
from typing import Final

from totemd.cli.cluster import replica_setup
from totemd.cli.cluster.files import NodeFiles, default_node_name, given_addresses
from totemd.cli.cluster.unattended.existing_node import report_existing_node
from totemd.cli.command import CommandError, print_result
from totemd.config.addresses import is_loopback, multicast_address, needs_zone, numeric
from totemd.config.knet import DEFAULT_PORT
from totemd.host.core_files import disable_core_dumps
from totemd.limits import LINKS_MAX
from totemd.managed.editing.nodelist import ListedNode, check_cluster_name, new_cluster
from totemd.managed.identity import new_identity

# A short time is enough, because a running ring sends several packets per second.
LISTEN_S: Final = 1.0
"""How long `totemctl cluster create` listens to find out whether another cluster uses its multicast address."""


def create(arguments: Namespace) -> int:
    disable_core_dumps()
    files = NodeFiles.of(arguments)
    if arguments.if_needed and report_existing_node(arguments, files, arguments.name):
        return 0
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
        print_result(arguments, text.rstrip("\n"), dry_run=True, configuration=text, changed=False)
        return 0
    warnings = _subnet_warnings(addresses) + _multicast_warnings(arguments, address)
    files.write_new_cluster(text, identity)
    warnings += filter(None, [replica_setup.begin(files.config)])
    facts = {
        "cluster_name": arguments.name,
        "nodeid": arguments.node_id,
        "name": name,
        "address": address,
        "links": addresses,
        "files": [str(file) for file in (files.config, files.key, files.identity)],
        "warnings": warnings,
    }
    print_result(arguments, _report(arguments, files, name, addresses, warnings), **facts, changed=True)
    return 0


def _report(arguments: Namespace, files: NodeFiles, name: str, addresses: list[str], warnings: list[str]) -> str:
    start_command = replica_setup.start_hint(files.config)
    lines = [f"warning: {warning}" for warning in warnings]
    lines += [
        f"The cluster {arguments.name} has one node: {name} (id {arguments.node_id}) at {', '.join(addresses)}.",
        f"  {files.config}  the configuration, identical on all nodes",
        f"  {files.key}  the cluster key; keep it secret",
        f"  {files.identity}  this node's identity",
        "Next:",
        f"  {files.start_hint()}",
        *([f"  {start_command:<28} starts this node's replica of the shared files"] if start_command else []),
        "  totemctl cluster status      shows whether the cluster has quorum",
        "  totemctl cluster invite      prints a ticket for the next node",
    ]
    return "\n".join(lines)


def _own_addresses(arguments: Namespace) -> list[str]:
    """Return this host's address for each link of the new cluster. Raise CommandError if an address is unusable."""
    given = given_addresses(arguments)
    if len(given) > LINKS_MAX:
        raise CommandError(f"{len(given)} addresses given, but a cluster has at most {LINKS_MAX} links")
    found = [_own_address(address) for address in given] or [_own_address(None)]
    for address in found:
        if found.count(address) > 1:
            raise CommandError(f"{address} is given twice; each link needs its own address")
        if (":" in address) != (":" in found[0]):
            raise CommandError(
                f"{found[0]} and {address} have different IP versions; all links must use the same IP version"
            )
    return found


def _own_address(given: str | None) -> str:
    """Return this host's ring address for the new cluster: the address `given` by the user, or else a detected one.

    Raise CommandError if the given address is unusable, or if detection does not find exactly one candidate.
    """
    from totemd.host.addresses import machine_addresses

    own = machine_addresses()
    if given is not None:
        parsed = numeric(given)
        if parsed is None:
            raise CommandError(f'"{given}" is not an IP address')
        if needs_zone(given):
            raise CommandError(
                f"{given} is a link-local address, which new nodes cannot use to join; choose a routable or unique "
                "local (fd00::/8) address"
            )
        if str(parsed) not in own and not parsed.is_loopback:
            raise CommandError(f"no interface has the address {given}; this host has {', '.join(own)}")
        return str(parsed)
    usable = [address for address in own if not is_loopback(address) and not ip_address(address).is_link_local]
    found = [address for address in _resolved_hostname() if address in usable] or usable
    if len(found) == 1:
        return found[0]
    if not found:
        raise CommandError(
            "this host has only a loopback address; assign a network address to an interface, "
            "or specify an address with --address A"
        )
    raise CommandError(
        f"this host has several addresses: {', '.join(found)}; use --address A to choose the one that other nodes "
        "should use"
    )


def _resolved_hostname() -> list[str]:
    try:
        found = socket.getaddrinfo(socket.gethostname(), None, type=socket.SOCK_DGRAM)
    except (OSError, UnicodeError):
        return []
    return list(dict.fromkeys(str(entry[4][0]).partition("%")[0] for entry in found))


def _subnet_warnings(addresses: list[str]) -> list[str]:
    """Return a warning for each link address that shares a subnet with another, as those links may fail together."""
    from totemd.host.addresses import machine_subnets

    subnets = {address: ip_interface(f"{address}/{prefix}").network for address, prefix in machine_subnets()}
    found = {}
    for one, other in combinations(filter(subnets.__contains__, addresses), 2):
        if subnets[one] == subnets[other]:
            found[other] = (
                f"{one} and {other} are in the same subnet, {subnets[one]}: if they share a network, both links fail "
                "together"
            )
    return list(found.values())


def _multicast_warnings(arguments: Namespace, address: str) -> list[str]:
    """Return warnings if another cluster uses the new cluster's multicast address, or is likely to pick the same
    one.
    """
    if arguments.transport != "udp":
        return []
    ipv6 = ":" in address
    group = arguments.mcast_addr or multicast_address(arguments.name, ipv6=ipv6)
    port = arguments.mcast_port or DEFAULT_PORT
    found = []
    if arguments.mcast_addr is None:
        found += _name_warnings(arguments.name, group, ipv6)
    if heard := _other_sender(group, port, address):
        found.append(
            f"another host ({heard}) is already sending to {group} port {port}. To join that cluster, get a ticket "
            "from it and run totemctl cluster join --replace. Otherwise choose another --mcast-addr or --mcast-port "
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
    text = (
        f"the cluster name {name} maps to the multicast address {group}, which is shared by twice as many names as "
        "most addresses. Check that no other cluster on this network uses that address: `totemctl cluster mcast-addr`"
    )
    return [text]


def _other_sender(group: str, port: int, address: str) -> str:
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
