"""The commands that open ports in a host's own firewall. Rules for firewalld and ufw apply at once, and last."""

from collections.abc import Sequence
from shlex import quote
from typing import NamedTuple


class Ports(NamedTuple):
    protocol: str
    first: int
    last: int

    def span(self, separator: str) -> str:
        return str(self.first) if self.first == self.last else f"{self.first}{separator}{self.last}"

    @property
    def for_firewalld(self) -> str:
        return f"{self.span('-')}/{self.protocol}"

    @property
    def for_ufw(self) -> str:
        return f"{self.span(':')}/{self.protocol}"


def firewalld_command(ranges: Sequence[Ports], zone: str = "", *, igmp: bool = False) -> str:
    in_zone = f"--zone={quote(zone)} " if zone else ""
    # firewall-cmd refuses ports and protocols in one call.
    changes = []
    if ranges:
        changes.append(" ".join(f"--add-port={ports.for_firewalld}" for ports in ranges))
    if igmp:
        changes.append("--add-protocol=igmp")
    # A reload would discard the administrator's other runtime rules.
    calls = (f"firewall-cmd {in_zone}{change} && firewall-cmd --permanent {in_zone}{change}" for change in changes)
    return " && ".join(calls)


def ufw_command(ranges: Sequence[Ports], *, igmp: bool = False) -> str:
    rules = [ports.for_ufw for ports in ranges]
    if igmp:
        rules.append("to 224.0.0.0/4 proto igmp")
    # The first rule that matches decides.
    return " && ".join(f"ufw prepend allow {rule}" for rule in rules)


def nft_command(ranges: Sequence[Ports], chain: str, *, igmp: bool = False) -> str:
    rules = [f"{ports.protocol} dport {ports.span('-')}" for ports in ranges]
    if igmp:
        rules.append("meta l4proto igmp")
    return " && ".join(f"nft insert rule {chain} {rule} accept" for rule in rules)


def how_to_open(protocol: str, *numbers: int) -> str:
    """Return the commands for another host, whose kind of firewall is not known."""
    return how_to_open_ranges([Ports(protocol, number, number) for number in numbers])


def how_to_open_ranges(ranges: Sequence[Ports], *, igmp: bool = False) -> str:
    firewalld = firewalld_command(ranges, igmp=igmp)
    return f"firewalld's default zone: `{firewalld}`; ufw: `{ufw_command(ranges, igmp=igmp)}`"
