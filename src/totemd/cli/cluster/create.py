"""`totemctl cluster create`: write the identity, key and configuration of a new cluster with this host as its node."""

import os
import secrets
import socket
import time
from argparse import Namespace
from ipaddress import ip_interface
from itertools import combinations
from typing import Final

from totemd.admin import replica_setup
from totemd.admin.addresses import own_addresses
from totemd.cli.cluster.files import NodeFiles, default_node_name, given_addresses
from totemd.cli.cluster.unattended.existing_node import report_existing_node
from totemd.config.addresses import multicast_address
from totemd.config.knet import DEFAULT_PORT
from totemd.host import container
from totemd.host.core_files import disable_core_dumps
from totemd.managed.editing.nodelist import ListedNode, check_cluster_name, new_cluster
from totemd.managed.identity import new_identity
from totemd.naming import name_and_id
from totemd.presentation.terminal.command import print_result
lazy from totemd.host.addresses import machine_subnets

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
    addresses = own_addresses(given_addresses(arguments))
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
    with container.setting_up(files.config):
        files.write_new_cluster(text, identity)
        warnings += filter(None, [replica_setup.begin(files.config, node_state=files.state_dir)])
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
        f"The cluster {arguments.name} has one node: {name_and_id(arguments.node_id, name)} at {', '.join(addresses)}.",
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


def _subnet_warnings(addresses: list[str]) -> list[str]:
    """Return a warning for each link address that shares a subnet with another, as those links may fail together."""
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
