"""Asks firewalld and ufw about the cluster's ports. Their rules can be changed only through their own commands."""

import os
import re
import shutil
import subprocess
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

from totemd.config.model import TransportKind, TransportSettings
from totemd.firewall.advice import Ports, firewalld_command, ufw_command
from totemd.firewall.traffic import MIGRATION, Traffic, open_ports
from totemd.record import record

MANAGED_CHAINS: Final = ("inet firewalld ", "ip filter INPUT", "ip6 filter INPUT")
"""How the names of the chains begin that they write."""
TIMEOUT_S: Final = 10.0


@record
class Manager:
    """An active firewall."""

    name: str
    command: str
    """Opens the ports; empty if its rules are there already."""


def ring_ports(transport: TransportSettings, join_ports: tuple[int, ...] = ()) -> list[Ports]:
    """Return the ports that the cluster's own firewall would open."""
    return [Ports(*span) for span in open_ports(Traffic((transport.port,), join_ports))]


def migration_ports() -> list[Ports]:
    """Return the ports of live migration, if this host can run virtual machines."""
    programs = (f"qemu-system-{os.uname().machine}", "/usr/libexec/qemu-kvm")
    return [MIGRATION] if any(map(shutil.which, programs)) else []


def needs_igmp(transport: TransportSettings) -> bool:
    """A switch that snoops stops forwarding multicast to a host that ignores its queries."""
    return transport.kind is TransportKind.UDP and not transport.ipv6


def managers(ranges: Sequence[Ports], interface: str, peers: Collection[str], *, igmp: bool) -> Iterator[Manager]:
    """Yield the active firewalls, with what they need to admit `peers` and other hosts on `interface`."""
    active_zones = _ask("firewall-cmd", "--get-active-zones")
    if active_zones is not None:
        commands = []
        for zone in _zones(active_zones, interface, peers):
            settings = _ask("firewall-cmd", f"--zone={zone}", "--list-all") or ""
            has_rules = {ports.for_firewalld for ports in ranges} <= set(settings.split())
            is_open = has_rules and (not igmp or "igmp" in settings)
            if not (is_open or "target: ACCEPT" in settings):
                commands.append(firewalld_command(ranges, zone, igmp=igmp))
        yield Manager("firewalld", " && ".join(commands))
    status = _ask("ufw", "status") or ""
    if status.startswith("Status: active"):
        first_rules = re.split(r" (?:DENY|REJECT) ", status)[0]
        allowed = set(re.findall(r"(?m)^(\S+) +ALLOW +Anywhere", first_rules))
        is_open = {ports.for_ufw for ports in ranges} <= allowed and (not igmp or "igmp" in first_rules)
        yield Manager("ufw", "" if is_open else ufw_command(ranges, igmp=igmp))


def _ask(*words: str) -> str | None:
    # ufw answers only root, and firewalld would ask other users for a password.
    if os.geteuid():
        return None
    environment = os.environ | {"LC_ALL": "C", "LANGUAGE": "C"}
    try:
        done = subprocess.run(words, capture_output=True, timeout=TIMEOUT_S, check=True, env=environment)
    except OSError, subprocess.SubprocessError:
        return None
    return done.stdout.decode(errors="replace")


def _zones(active_zones: str, interface: str, peers: Collection[str]) -> list[str]:
    """Return the zones into which the cluster's packets fall. "" is the default zone."""
    by_interface = ""
    by_peer = {}
    for zone, bindings in re.findall(r"(?m)^(\S+).*\n((?: .*\n?)*)", active_zones):
        for binding in bindings.split():
            if binding == interface:
                by_interface = zone
            for peer in peers:
                with suppress(ValueError):
                    if ip_address(peer) in ip_network(binding, strict=False):
                        by_peer[peer] = zone
    return sorted({by_peer.get(peer, by_interface) for peer in peers} or {by_interface})
