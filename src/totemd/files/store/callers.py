"""Identifies the peer of a local connection by user and group names, which are the same on all nodes."""

import grp
import os
import pwd
import socket
import struct
from contextlib import suppress
from typing import Final

import trio

from totemd.files.core.operations import GROUPS_MAX, NAME_MAX
from totemd.files.core.rights import ROOT_CALLER, Caller

_PEER: Final = struct.Struct("3i")


def peer_credentials(connection: socket.socket | trio.socket.SocketType) -> tuple[int, int]:
    """Return the uid and gid of a local connection's peer, as reported by the kernel."""
    _, uid, gid = _PEER.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size))
    return uid, gid


def is_privileged(uid: int) -> bool:
    """Return whether `uid` bypasses permission checks: true for root and for the user that totemd-files runs as."""
    # The user of totemd-files can read the database anyway. The FUSE mount runs as that user, to act on behalf of
    # others.
    return uid in (0, os.geteuid())


def caller_with(uid: int, gid: int) -> Caller:
    """Resolve a uid and gid to a user name and group names. This may block for long, for example with LDAP."""
    # Owners are stored by name, so a uid without a name on this host owns nothing.
    if is_privileged(uid):
        return ROOT_CALLER
    nobody = Caller(f"uid {uid}", (f"gid {gid}",))
    try:
        user = pwd.getpwuid(uid).pw_name
        first = grp.getgrgid(gid).gr_name
    except KeyError:
        return nobody
    if user == ROOT_CALLER.user or len(user) > NAME_MAX:
        # The user is called root without being root, or the name is too long for an operation.
        return nobody
    others = set()
    for number in os.getgrouplist(user, gid):
        with suppress(KeyError):
            others.add(grp.getgrgid(number).gr_name)
    if len(first) > NAME_MAX:
        first = nobody.groups[0]
    return Caller(user, (first, *sorted(name for name in others - {first} if len(name) <= NAME_MAX))[:GROUPS_MAX])
