"""Notices changes of the host's interfaces and addresses."""

import errno
import socket
from contextlib import suppress
from typing import Final

from totemd.host import netlink

IFF_UP: Final = 1
LOOPBACK_INDEX: Final = 1

RTMGRP_LINK: Final = 1
RTMGRP_IPV4_IFADDR: Final = 0x10
RTMGRP_IPV6_IFADDR: Final = 0x100
_RTMGRP_ROUTES_AND_RULES: Final = 0x40 | 0x80 | 0x400 | 0x40000
_RT_TABLE_COMPAT: Final = 252
_FLOATING_FLAGS: Final = netlink.IFA_F_NODAD | netlink.IFA_F_DEPRECATED

_RELEVANT: Final = (
    (netlink.BPF_LOAD_16, 0, 0, 4),
    # Drop new routes and rules, and deleted routes unless their table is above 255, as those of floating addresses are.
    (netlink.BPF_IF_EQUAL, 11, 0, socket.htons(netlink.RTM_NEWROUTE)),
    (netlink.BPF_IF_EQUAL, 10, 0, socket.htons(netlink.RTM_NEWRULE)),
    (netlink.BPF_IF_EQUAL, 0, 2, socket.htons(netlink.RTM_DELROUTE)),
    (netlink.BPF_LOAD_8, 0, 0, 20),
    (netlink.BPF_IF_EQUAL, 6, 7, _RT_TABLE_COMPAT),
    # Drop the renewals of floating addresses: IPv4 by sequence number, IPv6 by prefix length and flags.
    (netlink.BPF_IF_EQUAL, 0, 5, socket.htons(netlink.RTM_NEWADDR)),
    (netlink.BPF_LOAD_32, 0, 0, 8),
    (netlink.BPF_IF_EQUAL, 4, 0, socket.htonl(netlink.SEQUENCE)),
    (netlink.BPF_LOAD_16, 0, 0, 17),
    (netlink.BPF_AND, 0, 0, 0xFF00 | _FLOATING_FLAGS),
    (netlink.BPF_IF_EQUAL, 1, 0, 128 << 8 | _FLOATING_FLAGS),
    netlink.BPF_ACCEPT,
    netlink.BPF_DROP,
)

NOTICES_MAX: Final = 1000
"""Maximum number of netlink notifications about interface changes that are read at once. The rest stay queued."""


class AddressMonitor:
    """A netlink socket that becomes readable when an interface or address is added, changed or removed."""

    def __init__(self, *, routing: bool = False) -> None:
        """Subscribe; with `routing`, also to the deletion of routing rules and their routes. Raises OSError."""
        groups = RTMGRP_LINK | RTMGRP_IPV4_IFADDR | RTMGRP_IPV6_IFADDR | (_RTMGRP_ROUTES_AND_RULES if routing else 0)
        kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        self._socket = socket.socket(socket.AF_NETLINK, kind, socket.NETLINK_ROUTE)
        try:
            # The filter only saves work.
            with suppress(OSError):
                netlink.attach_filter(self._socket, _RELEVANT)
            self._socket.bind((0, groups))
        except OSError:
            self.close()
            raise

    def fileno(self) -> int:
        return self._socket.fileno()

    def forget(self) -> bool:
        """Discard the queued notifications, and return whether there were any. They only signal to query again."""
        for count in range(NOTICES_MAX):
            try:
                self._socket.recv(1)
            except OSError as error:
                # ENOBUFS means that the notification queue overflowed, which also signals a change.
                if error.errno != errno.ENOBUFS:
                    return count > 0
        return True

    def close(self) -> None:
        self._socket.close()
