"""Puts one floating address into the kernel, in a form that cannot affect the host's own traffic.

- It is a /32 or /128 without a prefix route, so no other address or route depends on it.
- It is not chosen as a source: with IPv6 it is deprecated, and with IPv4 it follows the host's own address.
- The route to a foreign subnet is in a table of its own.
- Its lifetime is short, so the kernel removes it if the renewals stop.
"""

import errno
import os
from ipaddress import ip_interface
from itertools import count
from math import inf
from typing import Final

from totemd.ha.host_files import update
from totemd.ha.runner.address_removal import (
    EXPIRY_DELAY_S,
    Marker,
    lifetime_s,
    marked,
    marker_path,
    read_marker,
    renewal,
    subnet,
    withdraw,
)
from totemd.ha.runner.interfaces import Interfaces, Link, Unusable
from totemd.host import netlink
from totemd.host.clock import SLOWEST_RATE, clock
from totemd.host.netlink import U32

FOREVER: Final = 0xFFFFFFFF
FIRST_TABLE: Final = 540_500_000
# Priorities of routing rules.
BEFORE_MAIN: Final = 32765
AFTER_MAIN: Final = 32768

_CREATE_OR_REPLACE: Final = netlink.NLM_F_CREATE | netlink.NLM_F_REPLACE
_RTPROT_STATIC: Final = 4
_RT_SCOPE_LINK: Final = 253
_RTN_UNICAST: Final = 1
_FR_ACT_TO_TBL: Final = 1


class Lifetime:
    """Decides when to renew an address, and for how long. The kernel counts lifetimes on a slewed clock."""

    def __init__(self) -> None:
        self.seconds = 0
        self.ends = self.due = -inf
        self.early = -inf
        """From this time on, the renewal may share the wake-up of another address."""

    def renew(self, deadline: float, now: float) -> None:
        if deadline == inf:
            self.seconds, self.ends = FOREVER, inf
        else:
            self.seconds = lifetime_s(deadline, now)
            self.ends = now + self.seconds / SLOWEST_RATE
        interval_s = (self.ends - now) * SLOWEST_RATE / (2 if self.seconds > 1 else 3)
        self.early, self.due = now + interval_s / 2, now + interval_s

    def fits(self, deadline: float, now: float) -> bool:
        if deadline == inf:
            return self.ends == inf
        return self.ends <= max(now + 1 / SLOWEST_RATE, deadline - EXPIRY_DELAY_S)


class FloatingAddress:
    """Failures raise OSError."""

    def __init__(self, text: str, interface: str) -> None:
        address = ip_interface(text)
        self.ip, self.packed, self._prefix = str(address.ip), address.ip.packed, address.network.prefixlen
        self._interface = interface
        self.link: Link | None = None
        """The interface on which this process keeps the address now."""
        self.lifetime = Lifetime()
        self._last_link: Link | None = None
        self._was_numbered = False
        self._renewal = 0, b""

    def claim(self, view: Interfaces) -> None:
        """Prepare for `place`. What an earlier runner has left is adopted if it has the right form."""
        self.release()
        link, _ = view.choose(self.packed, self._interface)
        view.require_removable(link, self.packed)
        marker = read_marker(self.ip)
        if marker is None or marker.prefix != self._prefix:
            self._withdraw()
            self._mark(0)

    def release(self) -> None:
        """Stop maintaining the address."""
        self.link = self._last_link = None
        self._was_numbered = False

    def place(self, view: Interfaces, deadline: float) -> bool:
        """Make the kernel's state match the host's configuration. Return whether the neighbours need to be told."""
        before, marker = self.link, read_marker(self.ip)
        if marker is None:
            self.link = None
            raise Unusable(f"{self.ip} was removed to stop the service")
        index = view.floating.get(self.packed)
        try:
            link, is_foreign = self._choose(view)
        except Unusable:
            if before or index:
                self._withdraw()
            raise
        needs_table = is_foreign and self._prefix < 8 * len(self.packed)
        if index not in (None, link.index) or self.packed in view.leading or (marker.table and not needs_table):
            self._withdraw()
        if needs_table != bool(marker.table):
            marker = self._mark(_free_table() if needs_table else 0)
        is_missing = self.link is None or index is None
        self.link = self._last_link = link
        self._was_numbered = view.is_numbered(link.index, self.packed)
        self._renewal = 0, b""
        requests = [self.renewal(deadline, clock())] if is_missing else []
        if marker.table:
            requests += self._routing(link, marker.table)
        for error in netlink.change(requests):
            if error not in (0, errno.EEXIST):
                raise Unusable(f"cannot add {self.ip}: {os.strerror(error)}")
        view.floating[self.packed] = link.index
        link.require_carrier()
        return is_missing or link != before

    def _choose(self, view: Interfaces) -> tuple[Link, bool]:
        try:
            link, is_foreign = view.choose(self.packed, self._interface)
            if not link.is_up:
                link.require_carrier()
            if self._was_numbered and not view.is_numbered(link.index, self.packed):
                raise Unusable(f"network interface {link.name} has lost its own address")
        except Unusable:
            # Name the cause: network managers remove the addresses of an interface that is down.
            if self._last_link and self._last_link.index in view.links:
                view.links[self._last_link.index].require_carrier()
            raise
        return link, is_foreign

    def _mark(self, table: int) -> Marker:
        update(marker_path(self.ip), f"{self._prefix} {table}\n")
        return Marker(self._prefix, table)

    def _withdraw(self) -> None:
        self.link = None
        marker = read_marker(self.ip)
        if marker and not withdraw({self.packed: marker}):
            raise Unusable(f"cannot remove the earlier assignment of {self.ip}")

    def renewal(self, deadline: float, now: float) -> bytes:
        """Return the netlink request that adds the address or sets its lifetime."""
        assert self.link is not None
        self.lifetime.renew(deadline, now)
        seconds = self.lifetime.seconds
        if self._renewal[0] != seconds:
            self._renewal = seconds, renewal(self.link.index, self.packed, seconds)
        return self._renewal[1]

    def _routing(self, link: Link, table: int) -> list[bytes]:
        """Return requests that route to the subnet: packets from this address, and packets with no other route."""
        family, destination = netlink.family(self.packed), {netlink.RTA_DST: subnet(self.packed, self._prefix)}
        common = netlink.pack({netlink.RTA_TABLE: U32.pack(table), **destination})
        route = netlink.ROUTE.pack(family, self._prefix, 0, 0, 0, _RTPROT_STATIC, _RT_SCOPE_LINK, _RTN_UNICAST)
        route += netlink.pack({netlink.RTA_OIF: U32.pack(link.index), netlink.RTA_PREFSRC: self.packed})
        replies = netlink.ROUTE.pack(family, self._prefix, 8 * len(self.packed), 0, 0, 0, 0, _FR_ACT_TO_TBL)
        replies += netlink.pack({netlink.RTA_PRIORITY: U32.pack(BEFORE_MAIN), netlink.RTA_SRC: self.packed})
        unroutable = netlink.ROUTE.pack(family, self._prefix, 0, 0, 0, 0, 0, _FR_ACT_TO_TBL)
        unroutable += netlink.pack({netlink.RTA_PRIORITY: U32.pack(AFTER_MAIN)})
        return [
            netlink.request(netlink.RTM_NEWROUTE, route + common, _CREATE_OR_REPLACE),
            netlink.request(netlink.RTM_NEWRULE, replies + common, netlink.NLM_F_CREATE | netlink.NLM_F_EXCL),
            netlink.request(netlink.RTM_NEWRULE, unroutable + common, netlink.NLM_F_CREATE | netlink.NLM_F_EXCL),
        ]


def _free_table() -> int:
    used = {marker.table for marker in map(read_marker, marked()) if marker}
    return next(table for table in count(FIRST_TABLE) if table not in used)
