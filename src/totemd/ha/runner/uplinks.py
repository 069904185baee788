"""Finds out whether a cable connects an interface to the clients (OWN-40).

The interface's own carrier does not tell: a guest's port keeps a bridge up, and a bond may not monitor its ports.
"""

import os
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from enum import IntEnum
from functools import cached_property
from math import inf
from typing import Final

from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.warning_kinds import NO_UPLINK
from totemd.ha.runner.interfaces import Link
from totemd.host import netlink

FLAPS_MIN: Final = 3
"""So many losses in a row are flapping. A link that is plugged in may bounce once."""
STEADY_S: Final = 8.0
"""A carrier that lasts this long ends the row. It is below `retreat.WAIT_S`, so that a short burst moves nothing."""

_HARDWARE: Final = ("", "dsa", "ipoib")
_BUNDLES: Final = ("bond", "team")
_STACKED: Final = ("vlan", "macvlan", "macvtap", "ipvlan", "ipvtap", "macsec")
_DEAD_ENDS: Final = ("tun", "dummy", "netkit")


class Uplink(IntEnum):
    """Where an interface leads. A bridge has the highest value among its ports."""

    NONE = 0
    """Only to this host and its guests, by design."""
    LOST = 1
    """To cables, of which none has a carrier."""
    UNKNOWN = 2
    """To something that hides its cables, such as a tunnel or Open vSwitch."""
    CONNECTED = 3


def own_namespaces() -> set[int]:
    """Return the ids of the network namespaces of this host's processes, and of the named ones. Raises OSError."""
    paths = [f"/proc/{name}/ns/net" for name in os.listdir("/proc") if name.isdecimal()]
    with suppress(FileNotFoundError):
        paths += [f"/run/netns/{name}" for name in os.listdir("/run/netns")]
    ids: dict[int, int] = {}
    for path in paths:
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
            inode = os.stat(path).st_ino
            if inode not in ids:
                ids[inode] = netlink.namespace_id(path)
    return set(ids.values())


class Wiring:
    """How the host's interfaces are connected at one moment."""

    def __init__(self, links: Collection[Link], namespaces: Callable[[], set[int]] = own_namespaces) -> None:
        self._links = {link.index: link for link in links}
        self._find_namespaces = namespaces
        self._uplinks: dict[int, Uplink] = {}
        self._ports: dict[int, list[Link]] = defaultdict(list)
        # Telling where a veth leads is costly, and needless beside a cable that works.
        for link in sorted(links, key=lambda link: link.kind == "veth"):
            self._ports[link.master].append(link)

    @cached_property
    def _namespaces(self) -> set[int]:
        return self._find_namespaces()

    def uplink_of(self, link: Link) -> Uplink:
        """Return where an interface leads. Raises OSError."""
        if link.index not in self._uplinks:
            self._uplinks[link.index] = self._follow(link, ())
        return self._uplinks[link.index]

    def _follow(self, link: Link, path: tuple[int, ...]) -> Uplink:
        if link.index in path:
            return Uplink.NONE
        uplink = self._behind(link, (*path, link.index))
        if uplink is Uplink.NONE or (link.is_up and link.has_carrier):
            return uplink
        return Uplink.LOST

    def _behind(self, link: Link, path: tuple[int, ...]) -> Uplink:
        """Return where an interface leads while it has a carrier."""
        if link.kind == "bridge":
            return self._best(self._real_ports(link), path)
        if link.kind in _BUNDLES:
            return max(Uplink.LOST, self._best(iter(self._ports[link.index]), path))
        if link.kind in _HARDWARE:
            return Uplink.CONNECTED
        if link.kind in _DEAD_ENDS:
            return Uplink.NONE
        if link.kind not in (*_STACKED, "veth"):
            return Uplink.UNKNOWN
        if link.far_namespace is not None:
            # This host is a container, and the carrier is all that it sees of its cable.
            return Uplink.CONNECTED
        following = self._links.get(link.parent)
        if following is not None and link.kind == "veth":
            path = (*path, following.index)
            following = self._links.get(following.master)
        if following is None:
            return Uplink.NONE
        return self._follow(following, path)

    def _real_ports(self, bridge: Link) -> Iterator[Link]:
        for port in self._ports[bridge.index]:
            leaves_namespace = port.kind == "veth" and port.far_namespace is not None
            if not (leaves_namespace and port.far_namespace in self._namespaces):
                yield port

    def _best(self, ports: Iterator[Link], path: tuple[int, ...]) -> Uplink:
        best = Uplink.NONE
        for port in ports:
            best = max(best, self._follow(port, path))
            if best is Uplink.CONNECTED:
                break
        return best


class Flaps:
    """Tells whether an uplink keeps coming and going."""

    def __init__(self) -> None:
        self._losses = 0
        self._is_lost = False
        self.steady_at = inf
        """When the losses so far are forgotten."""

    @property
    def is_flapping(self) -> bool:
        return self._losses >= FLAPS_MIN

    def expire(self, now: float) -> None:
        if now >= self.steady_at:
            self._losses = 0
            self.steady_at = inf

    def update(self, now: float, *, is_lost: bool) -> None:
        if is_lost and not self._is_lost:
            self._losses += 1
            self.steady_at = inf
        elif self._is_lost and not is_lost:
            self.steady_at = now + STEADY_S
        self._is_lost = is_lost


def flapping(ip: str, *, is_owner: bool) -> Condition:
    """Return the condition of an address whose uplink flaps."""
    evidence = f"the carrier keeps coming and going, so clients cannot rely on {ip} there"
    return Condition(NO_UPLINK, ip, evidence, Effect.LEAVES, harms_clients=is_owner)


def no_uplink(ip: str, link: Link, *, is_owner: bool) -> Condition:
    """Return the condition of an address whose interface has the uplink LOST."""
    evidence = f"no cable below {link.name} has a carrier, so clients cannot reach {ip} there"
    return Condition(NO_UPLINK, ip, evidence, Effect.LEAVES, harms_clients=is_owner)
