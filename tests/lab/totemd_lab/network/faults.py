"""Network fault injection with nftables rules in a node's own namespace."""

from collections.abc import Iterable

from totemd_lab.namespaces import NamespaceNode
from totemd_lab.places import run

TABLE = """\
table inet lab
delete table inet lab
table inet lab {{
    chain input {{
        type filter hook input priority 0
        {rule}
    }}
}}
"""


def drop_multicasts(node: NamespaceNode, percent: int) -> None:
    """Drop a random percentage of the node's inbound UDP multicasts."""
    _install(node, f"ip daddr 224.0.0.0/4 meta l4proto udp {_chance(percent)}counter drop")


def drop_messages(node: NamespaceNode) -> None:
    """Drop all inbound messages of an unencrypted ring, including unicast retransmissions. Tokens still pass."""
    _install(node, "meta l4proto udp @th,88,8 1 counter drop")


def lose_multicasts_on(node: NamespaceNode, interface: str) -> None:
    """Drop all inbound UDP multicasts on this interface."""
    _install(node, f'iifname "{interface}" ip daddr 224.0.0.0/4 meta l4proto udp counter drop')


def lose(node: NamespaceNode, percent: int) -> None:
    """Drop a random percentage of the node's inbound UDP datagrams."""
    _install(node, f"meta l4proto udp {_chance(percent)}counter drop")


def drop_everything_from(node: NamespaceNode, addresses: Iterable[str]) -> None:
    """Cut the node off from these peers (one direction)."""
    _install(node, f"ip saddr {{ {', '.join(addresses)} }} counter drop")


def partition(one: Iterable[NamespaceNode], other: Iterable[NamespaceNode]) -> None:
    """Cut the network in two: nothing passes between the sides."""
    one, other = list(one), list(other)
    for side, far in ((one, other), (other, one)):
        for node in side:
            drop_everything_from(node, [peer.address for peer in far])


def silence(node: NamespaceNode) -> None:
    """Drop all of the node's traffic but keep the carrier up, as in a bond failover or a paused guest.

    Without carrier, the kernel would flush its neighbour cache and retry resolution only once a second.
    """
    _install(node, "drop\n    }\n    chain output {\n        type filter hook output priority 0\n        drop")


def reject(node: NamespaceNode, port: int) -> None:
    """Install a firewall that rejects the ring's port inbound (ICMP port unreachable) and drops it outbound."""
    output = f"chain output {{\n        type filter hook output priority 0\n        udp dport {port} drop"
    _install(node, f"udp dport {port} counter reject\n    }}\n    {output}")


def dropped_packets(node: NamespaceNode) -> int:
    """How many packets the node's rule has dropped so far."""
    words = run(node.place, ["nft", "list", "table", "inet", "lab"]).stdout.split()
    return int(words[words.index("packets") + 1])


def heal(node: NamespaceNode) -> None:
    """Remove the node's rule, if it has one."""
    run(node.place, ["nft", "-f", "-"], text_in="table inet lab\ndelete table inet lab\n")


def _chance(percent: int) -> str:
    return f"numgen random mod 100 < {percent} " if percent < 100 else ""


def _install(node: NamespaceNode, rule: str) -> None:
    run(node.place, ["nft", "-f", "-"], text_in=TABLE.format(rule=rule))
