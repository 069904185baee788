"""What is done to a node's network: nftables rules inside its own namespace."""

from collections.abc import Iterable

from totemd_lab.nodes import Node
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


def drop_multicasts(node: Node, percent: int) -> None:
    """Let a random share of the UDP multicasts that reach the node vanish."""
    _install(node, f"ip daddr 224.0.0.0/4 meta l4proto udp {_chance(percent)}counter drop")


def drop_messages(node: Node) -> None:
    """Let no message of an open ring get to the node, nor one that is sent again to it alone; tokens do."""
    _install(node, "meta l4proto udp @th,88,8 1 counter drop")


def lose_multicasts_on(node: Node, interface: str) -> None:
    """Let no UDP multicast get to the node by that interface."""
    _install(node, f'iifname "{interface}" ip daddr 224.0.0.0/4 meta l4proto udp counter drop')


def lose(node: Node, percent: int) -> None:
    """Let a random share of all UDP datagrams that reach the node vanish."""
    _install(node, f"meta l4proto udp {_chance(percent)}counter drop")


def drop_everything_from(node: Node, addresses: Iterable[str]) -> None:
    """Cut the node off from these peers (one direction)."""
    _install(node, f"ip saddr {{ {', '.join(addresses)} }} counter drop")


def partition(one: Iterable[Node], other: Iterable[Node]) -> None:
    """Cut the network in two: nothing passes between the sides."""
    one, other = list(one), list(other)
    for side, far in ((one, other), (other, one)):
        for node in side:
            drop_everything_from(node, [peer.member.address for peer in far])


def silence(node: Node) -> None:
    """Let nothing get to the node or from it, while its interface keeps its carrier: as when a bond changes over, or a
    guest stands still. (Without carrier the kernel forgets its neighbours, and asks for them once a second only.)"""
    _install(node, "drop\n    }\n    chain output {\n        type filter hook output priority 0\n        drop")


def reject(node: Node, port: int) -> None:
    """Install a firewall that rejects the ring's port inbound (ICMP port unreachable) and drops it outbound."""
    output = f"chain output {{\n        type filter hook output priority 0\n        udp dport {port} drop"
    _install(node, f"udp dport {port} counter reject\n    }}\n    {output}")


def dropped_packets(node: Node) -> int:
    """How many packets the node's rule has dropped so far."""
    words = run(node.place, ["nft", "list", "table", "inet", "lab"]).stdout.split()
    return int(words[words.index("packets") + 1])


def heal(node: Node) -> None:
    """Remove the node's rule, if it has one."""
    run(node.place, ["nft", "-f", "-"], text_in="table inet lab\ndelete table inet lab\n")


def _chance(percent: int) -> str:
    return f"numgen random mod 100 < {percent} " if percent < 100 else ""


def _install(node: Node, rule: str) -> None:
    run(node.place, ["nft", "-f", "-"], text_in=TABLE.format(rule=rule))
