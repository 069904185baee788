"""Chooses the ring addresses of a new cluster's first node."""

import socket
from collections.abc import Sequence
from ipaddress import ip_address

from totemd.admin.errors import CommandError
from totemd.config.addresses import is_loopback, needs_zone, numeric
from totemd.host import addresses
from totemd.limits import LINKS_MAX


def own_addresses(given: Sequence[str]) -> list[str]:
    """Return this host's address for each link of the new cluster. Raise CommandError if an address is unusable."""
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
    own = addresses.machine_addresses()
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
    except OSError, UnicodeError:
        return []
    return list(dict.fromkeys(str(entry[4][0]).partition("%")[0] for entry in found))
