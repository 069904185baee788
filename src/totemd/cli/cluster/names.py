"""`totemctl cluster mcast-addr`: the multicast addresses derived from cluster names, and collisions between them."""

import sys
from argparse import Namespace
from pathlib import Path

from totemd.cli.cluster.files import read_leniently
from totemd.config.addresses import multicast_address
from totemd.config.parser import value_of
from totemd.presentation.terminal.command import print_json


def mcast_addr(arguments: Namespace) -> int:
    """Run `totemctl cluster mcast-addr`, which prints the multicast address derived from each cluster name.

    Return exit status 1 if another name yields the same address as the first.
    """
    others = list(dict.fromkeys(arguments.others))
    own = value_of(read_leniently(Path(arguments.config)), "totem", "cluster_name")
    if own is not None and own not in (arguments.name, *others) and _collide(own, arguments.name):
        others.append(own)
    found = [(name, *_addresses(name)) for name in (arguments.name, *others)]
    collisions = [name for name in others if name != arguments.name and _collide(name, arguments.name)]
    if arguments.json:
        keys = ("name", "ipv4", "ipv6")
        clusters = [dict(zip(keys, cluster, strict=True)) for cluster in found]
        print_json({"clusters": clusters, "collisions": collisions})
    else:
        for name, ipv4, ipv6 in found:
            print(f"{name}: {ipv4}  {ipv6}" if len(found) > 1 else f"{ipv4}\n{ipv6}")
    for name in collisions:
        print(
            f"totemctl: the clusters {arguments.name!r} and {name!r} have the same multicast address, so they "
            "would receive each other's packets on a shared network. Rename one cluster, or set mcastaddr in its "
            "configuration",
            file=sys.stderr,
        )
    return 1 if collisions else 0


def _addresses(name: str) -> tuple[str, str]:
    return multicast_address(name), multicast_address(name, ipv6=True)


def _collide(one: str, other: str) -> bool:
    return bool(set(_addresses(one)) & set(_addresses(other)))
