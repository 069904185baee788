"""Chooses a joining host's IP address for each additional link of a cluster with redundant networks."""

from collections.abc import Sequence
from ipaddress import ip_address, ip_interface
from typing import Final

from totemd.errors import OperatorError, printable
from totemd.managed.editing.nodelist import Links
from totemd.managed.join.probe import ProbeOrder

_SHOWN_MAX: Final = 4


def choose_links(order: ProbeOrder, given: Sequence[str], machine: Sequence[tuple[str, int]]) -> Links:
    """Choose a joining host's address on each of the cluster's links other than link 0.

    `given` holds the addresses that the operator specified, in link order. `machine` lists the host's addresses with
    their prefix lengths. For a link without a given address, the host must have exactly one address in that link's
    subnet; otherwise OperatorError is raised.
    """
    networks = (order, *order.further)
    if len(given) > len(order.further):
        raise OperatorError(f"--link: {len(given) + 1} addresses given, but {_describe_links(networks, machine)}")
    found = [(further.link, address) for further, address in zip(order.further, given, strict=False)]
    for further in order.further[len(given) :]:
        members = {member.address for member in further.members}
        own = [address for address, prefix in machine if _shares_subnet(address, prefix, members)]
        if len(own) != 1:
            raise OperatorError(
                f"cannot choose an address: this host has {len(own)} addresses in the members' subnet of link "
                f"{further.link}, expected exactly one; give --link ADDRESS once per link, in link order: "
                f"{_describe_links(networks, machine)}"
            )
        found.append((further.link, own[0]))
    return tuple(found)


def _shares_subnet(address: str, prefix: int, members: set[str]) -> bool:
    subnet = ip_interface(f"{address}/{prefix}").network
    if subnet.is_loopback or subnet.is_link_local or address in members:
        return False
    return any(ip_address(member) in subnet for member in members)


def _describe_links(networks: Sequence[ProbeOrder], machine: Sequence[tuple[str, int]]) -> str:
    lines = [f"the cluster has {len(networks)} link{'s' * (len(networks) > 1)}"]
    for order in networks:
        members = [f"{printable(member.name)} {member.address}" for member in order.members]
        more = f" and {len(members) - _SHOWN_MAX} more" if len(members) > _SHOWN_MAX else ""
        lines.append(f"  link {order.link}: {', '.join(members[:_SHOWN_MAX])}{more}")
    lines.append(f"this host has {', '.join(address for address, _ in machine)}")
    return "\n".join(lines)
